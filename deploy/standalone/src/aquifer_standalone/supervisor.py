"""Starts child processes in the order of their dependencies and stops them in the reverse order."""

import asyncio
import fcntl
import graphlib
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from typing import Self

import structlog
from aquifer_core.errors import InvalidConfigurationError, PreconditionError

from aquifer_standalone.ports import release_all
from aquifer_standalone.process import ChildProcess, ProcessStatus
from aquifer_standalone.spec import ProcessSpec

logger = structlog.get_logger(__name__)

_LOCK_FILE = "supervisor.lock"


class Supervisor:
    """Owns a set of child processes; an async context manager that leaves nothing running.

    A process starts when its dependencies are ready; independent processes start and stop
    concurrently. One data folder has one supervisor at a time. Logs go to `data_dir`/logs.
    """

    def __init__(self, specs: Iterable[ProcessSpec], *, data_dir: Path) -> None:
        self.data_dir = data_dir
        self._children: dict[str, ChildProcess] = {}
        for spec in specs:
            self._children[spec.name] = self._new_child(spec)
        self._dependencies = _dependencies(self._children)
        self._lock_handle: int | None = None

    def child(self, name: str) -> ChildProcess:
        """Return the process of that name."""
        return self._children[name]

    def status(self) -> list[ProcessStatus]:
        """Describe every process, in the order given."""
        return [child.status() for child in self._children.values()]

    async def start(self) -> None:
        """Start everything and return once everything is ready; on failure nothing is left running.

        Raises:
            ProcessFailedError: a process did not become ready.
            InvalidConfigurationError: another supervisor runs on the data folder.
        """
        self._lock()
        try:
            await _in_order(self._dependencies, lambda name: self._children[name].start())
        except BaseException as error:
            await self.stop()
            if isinstance(error, ExceptionGroup):
                raise error.exceptions[0] from error
            raise
        logger.info("suite_ready", processes=len(self._children))

    async def stop(self) -> None:
        """Stop everything, dependents before what they depend on; idempotent."""
        children = self._children
        dependents = {name: self._dependents(name) for name in children}
        try:
            await _in_order(dependents, lambda name: children[name].stop())
        finally:
            for child in children.values():
                release_all(child.spec.ports)
            self._unlock()

    async def add(self, spec: ProcessSpec) -> None:
        """Start one more process and return once it is ready; on failure it is not kept.

        Raises:
            PreconditionError: the supervisor is not started.
            InvalidConfigurationError: its name is taken, or it depends on an unknown process.
            ProcessFailedError: it did not become ready.
        """
        if self._lock_handle is None:
            raise PreconditionError(f"start the other processes before adding {spec.name}")
        self._set_children(self._children | {spec.name: self._new_child(spec)})
        try:
            await self._children[spec.name].start()
        except BaseException:
            await self.remove(spec.name)
            raise

    async def remove(self, name: str) -> None:
        """Stop a process and forget it; its log stays.

        Raises:
            PreconditionError: another process depends on it.
        """
        if dependents := self._dependents(name):
            raise PreconditionError(f"remove {', '.join(sorted(dependents))} before {name}")
        child = self._children[name]
        await child.stop()
        release_all(child.spec.ports)
        self._set_children({key: other for key, other in self._children.items() if key != name})

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.stop()

    def _new_child(self, spec: ProcessSpec) -> ChildProcess:
        if spec.name in self._children:
            raise InvalidConfigurationError(f"two processes are named {spec.name}")
        return ChildProcess(spec, log_dir=self.data_dir / "logs")

    def _set_children(self, children: dict[str, ChildProcess]) -> None:
        self._dependencies, self._children = _dependencies(children), children

    def _dependents(self, name: str) -> set[str]:
        return {other for other, needs in self._dependencies.items() if name in needs}

    def _lock(self) -> None:
        """Takes the data folder's lock file and writes this process's id into it, or raises if it is held."""
        if self._lock_handle is not None:
            raise RuntimeError("this supervisor is already started")
        self.data_dir.mkdir(parents=True, exist_ok=True)
        handle = os.open(self.data_dir / _LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(handle)
            raise InvalidConfigurationError(
                f"another supervisor runs on {self.data_dir}; stop it or choose another data folder"
            ) from None
        os.ftruncate(handle, 0)
        os.write(handle, str(os.getpid()).encode())
        self._lock_handle = handle

    def _unlock(self) -> None:
        if self._lock_handle is not None:
            os.close(self._lock_handle)
            self._lock_handle = None


def supervisor_pid(data_dir: Path) -> int | None:
    """The pid of the folder's supervisor, ready or not; None if there is none."""
    try:
        handle = os.open(data_dir / _LOCK_FILE, os.O_RDONLY)
    except FileNotFoundError:
        return None
    # A running supervisor holds the lock, so getting the lock means that no supervisor runs.
    try:
        fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        # The file is empty for a moment, between the supervisor's locking it and writing its pid.
        pid = int(os.read(handle, 32) or 0)
        return pid or None
    finally:
        os.close(handle)
    return None


def _dependencies(children: Mapping[str, ChildProcess]) -> dict[str, set[str]]:
    """Returns the processes that each process depends on, or raises an error for an unknown name or a cycle."""
    graph = {name: set(child.spec.depends_on) for name, child in children.items()}
    all_dependencies: set[str] = set().union(*graph.values())
    if unknown := all_dependencies - graph.keys():
        raise InvalidConfigurationError(f"unknown processes: {', '.join(sorted(unknown))}")
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        raise InvalidConfigurationError(f"circular process dependency: {error.args[1]}") from error
    return graph


async def _in_order(graph: Mapping[str, set[str]], act: Callable[[str], Awaitable[None]]) -> None:
    """Run `act` on every node of `graph` after it succeeded on all the node's predecessors."""
    done = {name: asyncio.Event() for name in graph}

    async def act_on(name: str) -> None:
        for predecessor in graph[name]:
            await done[predecessor].wait()
        await act(name)
        done[name].set()

    async with asyncio.TaskGroup() as group:
        for name in graph:
            group.create_task(act_on(name))
