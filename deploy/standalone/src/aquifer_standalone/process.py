"""Starts, restarts and stops one supervised child process."""

import asyncio
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from signal import Signals
from typing import Self

import structlog
from aquifer_rpc.process.paths import exists

from aquifer_standalone.life import ProcessFailedError, ProcessRun
from aquifer_standalone.spec import ProcessSpec

logger = structlog.get_logger(__name__)

_MAX_START_ATTEMPTS = 3
_LOG_TAIL_BYTES = 4_000


class ProcessState(StrEnum):
    """Lifecycle state of a child process."""

    STOPPED = "stopped"
    STARTING = "starting"
    READY = "ready"
    BACKING_OFF = "backing off"
    STOPPING = "stopping"


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessStatus:
    """A snapshot of one child process's state."""

    name: str
    state: ProcessState
    pid: int | None
    restarts: int
    log_file: Path


class ChildProcess:
    """Owns one process from `start` to `stop`; an async context manager.

    Must be started from a thread that lives as long as the process should: the kernel ties a child to the thread that
    made it.
    """

    def __init__(self, spec: ProcessSpec, *, log_dir: Path) -> None:
        self.spec = spec
        self.log_file = log_dir / f"{spec.name}.log"
        self._state = ProcessState.STOPPED
        self.restarts = 0
        self._run: ProcessRun | None = None  # The latest run, which may have ended.
        self._task: asyncio.Task[None] | None = None  # Runs and restarts the process until `stop`.
        self._ready = asyncio.Event()  # Set while the current run is ready.
        # The next three describe the runs since the last `start`: whether any run became ready, how
        # many runs have ended, and the error of the last run that failed to start.
        self._was_ready = False
        self._ended_runs = 0
        self._last_error: Exception | None = None

    @property
    def pid(self) -> int | None:
        """The process id while the process runs."""
        return self._run.pid if self._run is not None else None

    @property
    def state(self) -> ProcessState:
        """The lifecycle state. A process that is ready has a `pid`."""
        # The exit code arrives a few turns of the event loop before `_keep_running` resumes.
        if self._state is ProcessState.READY and self.pid is None:
            return ProcessState.BACKING_OFF
        return self._state

    def status(self) -> ProcessStatus:
        """Describe the process as it is now."""
        return ProcessStatus(
            name=self.spec.name,
            state=self.state,
            pid=self.pid,
            restarts=self.restarts,
            log_file=self.log_file,
        )

    async def start(self) -> None:
        """Start the process and return once it is ready.

        Raises:
            ProcessFailedError: it was not ready within `ready_timeout_s`, or kept exiting before it was.
        """
        if self._task is not None:
            raise RuntimeError(f"{self.spec.name} is already started")
        self._was_ready, self._ended_runs, self._last_error = False, 0, None
        self._task = asyncio.create_task(self._keep_running(), name=f"runs of {self.spec.name}")
        # Wait until the process is ready, `_keep_running` gives up, or the time runs out. The check
        # of `_ready` below reports the last two cases.
        waiting = asyncio.create_task(self._ready.wait())
        try:
            async with asyncio.timeout(self.spec.ready_timeout_s):
                await asyncio.wait({self._task, waiting}, return_when=asyncio.FIRST_COMPLETED)
        except TimeoutError:
            pass
        except asyncio.CancelledError:
            await self.stop()
            raise
        finally:
            waiting.cancel()
        if not self._ready.is_set():
            why = self._failure()
            await self.stop()
            raise ProcessFailedError(why) from self._last_error

    async def wait_ready(self, timeout_s: float) -> None:
        """Wait until the process is ready, for example after a crash.

        Raises:
            ProcessFailedError: it was not ready in time.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._ready.wait()
        except TimeoutError:
            raise ProcessFailedError(self._failure()) from self._last_error

    async def stop(self) -> None:
        """Send the stop signal, then SIGKILL after the grace period; idempotent."""
        task, self._task = self._task, None
        if task is None:
            return
        self._state = ProcessState.STOPPING
        task.cancel()
        await asyncio.wait({task})
        self._state = ProcessState.STOPPED
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error

    async def kill(self) -> None:
        """Send SIGKILL; the process stays down until `start`."""
        self.signal(Signals.SIGKILL)
        await self.stop()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.stop()

    def signal(self, number: Signals) -> None:
        """Send a signal to the running process, for example to crash it; nothing happens when it does not run."""
        if self._run is not None:
            self._run.signal(number)

    async def _keep_running(self) -> None:
        """Runs the process again after each exit, with an exponential backoff, until this task is cancelled.

        It gives up only if the process has never been ready in `_MAX_START_ATTEMPTS` runs.
        """
        loop = asyncio.get_running_loop()
        policy = self.spec.restart
        delay_s = policy.initial_s
        while True:
            started_s = loop.time()
            try:
                await self._run_once()
            except Exception as error:
                self._last_error = error
                logger.warning("process_start_failed", process=self.spec.name, error=str(error))
            self._ended_runs += 1
            if not self._was_ready and self._ended_runs >= _MAX_START_ATTEMPTS:
                return
            # After a run that lasted long enough, the backoff starts over.
            if loop.time() - started_s >= policy.reset_after_s:
                delay_s = policy.initial_s
            self._state = ProcessState.BACKING_OFF
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, policy.max_s)
            self.restarts += 1

    async def _run_once(self) -> None:
        """Spawns the process, marks it as ready once its check passes, and returns when it has exited."""
        self._state = ProcessState.STARTING
        name = self.spec.name
        if self.spec.prepare is not None:
            await self.spec.prepare()
        self._run = run = await ProcessRun.spawn(self.spec, self.log_file)
        try:
            took_s = await run.until_ready()
            self._was_ready = True
            self._state = ProcessState.READY
            self._ready.set()
            logger.info("process_ready", process=name, pid=run.pid, took_s=round(took_s, 3))
            exit_code = await run.until_exit()
            logger.warning(
                "process_exited", process=name, exit_code=exit_code, log=str(self.log_file)
            )
        finally:
            self._ready.clear()
            await run.end()

    def _failure(self) -> str:
        why = f": {self._last_error}" if self._last_error is not None else ""
        return f"{self.spec.name} is not ready{why}\n{self.log_file}:\n{self._log_tail()}"

    def _log_tail(self) -> str:
        if not exists(self.log_file):
            return "(no log)"
        with self.log_file.open("rb") as log:
            log.seek(max(0, self.log_file.stat().st_size - _LOG_TAIL_BYTES))
            return log.read().decode(errors="replace")
