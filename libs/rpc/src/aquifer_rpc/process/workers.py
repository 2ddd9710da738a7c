"""Supervises the worker processes of a storage service or of a unit of brokers."""

import ctypes
import mmap
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from types import FrameType
from typing import Final

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.runtime.backoff import Backoff

logger = structlog.get_logger(__name__)

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD)
_TICK_S: Final = 0.5
_BACKOFF: Final = Backoff.between(0.1, 10.0, jitter=0)
_PROVEN_AFTER_S: Final = 10.0
_MAX_FIRST_FAILURES: Final = 3
_EXIT_CONFIGURATION: Final = 2
# Before a worker has set its handlers, and after it has removed them, the parent's signal itself ends it.
_CLEAN_EXITS: Final = (0, -signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGINT)
_READY_FOR_S: Final = 5.0
_PR_SET_PDEATHSIG: Final = 1


class _ReadyWorkers:
    """Records which workers are ready, in memory that they share. The record of a worker that hangs expires."""

    def __init__(self, count: int) -> None:
        self._until_s = memoryview(mmap.mmap(-1, count * ctypes.sizeof(ctypes.c_double))).cast("d")

    def record(self, number: int, *, is_ready: bool) -> None:
        self._until_s[number] = time.monotonic() + _READY_FOR_S if is_ready else 0.0

    def has_all(self) -> bool:
        return min(self._until_s) > time.monotonic()


class Heartbeat:
    """A worker's pipe to its parent. The event loop writes to it, so a hung worker is detected.

    Attributes:
        number: The worker's number, from 0. Its replacement gets the same one.
    """

    interval_s: Final = 1.0

    def __init__(self, handle: int, number: int, ready: _ReadyWorkers) -> None:
        self.number = number
        self._handle = handle
        self._ready = ready

    def are_all_ready(self) -> bool:
        """Whether every worker runs, and has said in a recent heartbeat that it is ready."""
        return self._ready.has_all()

    async def beat(self, *, is_ready: bool = True) -> None:
        """Send a heartbeat. If the parent is gone, shut down gracefully."""
        self._ready.record(self.number, is_ready=is_ready)
        try:
            os.write(self._handle, b".")
        except BlockingIOError:
            return  # the pipe is full of unread heartbeats
        except BrokenPipeError:
            os.kill(os.getpid(), signal.SIGTERM)


@dataclass(slots=True)
class _Slot:
    """A worker slot and its current process."""

    number: int
    pid: int = 0
    beats: int = -1
    started_s: float = 0.0
    last_beat_s: float = 0.0
    failures: int = 0
    start_at_s: float = 0.0


class WorkerProcesses:
    """Keeps a number of forked workers alive until SIGTERM or SIGINT, then lets all of them drain.

    Exited workers are restarted, with backoff if they were short-lived, and unresponsive ones are killed. A
    configuration error or a worker that never starts stops the service.

    Workers get the first signal as SIGTERM, and each further one as SIGINT. On Linux they are killed
    with their parent, so that its successor finds their ports and directories free.
    """

    def __init__(self, count: int, *, stop_s: float, silence_s: float = 30.0) -> None:
        """Configure the pool without forking.

        Args:
            stop_s: how long workers may take to stop before they are killed.
            silence_s: heartbeat timeout, excluding time in which the parent was suspended.
        """
        self._slots = [_Slot(number) for number in range(count)]
        self._ready = _ReadyWorkers(count)
        self._stop_s = stop_s
        self._silence_s = silence_s
        self._looked_s = time.monotonic()
        self._stop_by_s: float | None = None
        self._exit_code = 0
        self._is_proven = False

    def run(self) -> Heartbeat | int:
        """Fork and supervise the workers. Call this before starting threads or event loops.

        Returns:
            In every worker: its heartbeat, at once. In the parent: the exit code, when all workers have ended.
            That is 0 only if a signal stopped them, and they all stopped cleanly.
        """
        woken, waker = _nonblocking_pipe()
        before = {number: signal.signal(number, self._note) for number in _SIGNALS}
        old_waker = signal.set_wakeup_fd(waker, warn_on_full_buffer=False)

        def leave() -> None:
            signal.set_wakeup_fd(old_waker)
            for number, handler in before.items():
                signal.signal(number, handler)
            os.close(woken)
            os.close(waker)

        try:
            while not self._is_over():
                for slot in self._due():
                    heartbeat = self._fork(slot)
                    if heartbeat is not None:
                        return heartbeat
                self._wait(woken)
                self._reap()
                self._kill_silent()
            return self._exit_code
        finally:
            leave()

    def _note(self, number: int, frame: FrameType | None) -> None:
        if number == signal.SIGCHLD:
            return
        if self._stop_by_s is None:
            self._stop(0)
        else:
            self._signal_all(signal.SIGINT)

    def _stop(self, exit_code: int) -> None:
        if self._stop_by_s is not None:
            return
        self._stop_by_s = time.monotonic() + self._stop_s
        self._exit_code = exit_code
        self._signal_all(signal.SIGTERM)

    def _signal_all(self, number: signal.Signals) -> None:
        for slot in self._slots:
            if slot.pid:
                with suppress(ProcessLookupError):
                    os.kill(slot.pid, number)

    def _is_over(self) -> bool:
        return self._stop_by_s is not None and not any(slot.pid for slot in self._slots)

    def _due(self) -> list[_Slot]:
        if self._stop_by_s is not None:
            return []
        now_s = time.monotonic()
        return [slot for slot in self._slots if not slot.pid and slot.start_at_s <= now_s]

    def _fork(self, slot: _Slot) -> Heartbeat | None:
        """Start a worker. Returns its heartbeat in the child, and None in the parent."""
        try:
            beats, beat = _nonblocking_pipe()
        except OSError as error:
            self._not_started(slot, error)
            return None
        # A signal between the fork and the child's own handlers would be taken for the parent's.
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        parent = os.getpid()
        try:
            pid = _forked()
            if pid == 0:
                _die_with(parent)
                self._become_worker(beats)
                return Heartbeat(beat, slot.number, self._ready)
            os.close(beat)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        if isinstance(pid, OSError):
            os.close(beats)
            self._not_started(slot, pid)
            return None
        slot.pid, slot.beats = pid, beats
        slot.started_s = slot.last_beat_s = time.monotonic()
        logger.info("worker_started", worker=slot.number, pid=pid)
        if self._stop_by_s is not None:  # a stop was requested meanwhile
            os.kill(pid, signal.SIGTERM)
        return None

    def _become_worker(self, beats: int) -> None:
        # Ctrl-C reaches only the parent, which signals each worker once.
        os.setpgid(0, 0)
        for handle in (beats, *(slot.beats for slot in self._slots if slot.pid)):
            os.close(handle)
        for number in _SIGNALS:
            signal.signal(number, signal.SIG_DFL)

    def _not_started(self, slot: _Slot, error: OSError) -> None:
        """Retry later after a resource shortage; the other workers keep running."""
        pause_s = _pause_after_failure(slot)
        logger.error("worker_not_started", worker=slot.number, error=str(error), retry_in_s=pause_s)

    def _wait(self, woken: int) -> None:
        handles = {slot.beats: slot for slot in self._slots if slot.pid}
        ready, _, _ = select.select([woken, *handles], [], [], _TICK_S)
        now_s = time.monotonic()
        for handle in ready:
            if _drain(handle) and handle in handles:
                handles[handle].last_beat_s = now_s

    def _reap(self) -> None:
        for slot in self._slots:
            if slot.pid:
                pid, status = os.waitpid(slot.pid, os.WNOHANG)
                if pid:
                    self._ended(slot, os.waitstatus_to_exitcode(status))

    def _ended(self, slot: _Slot, exit_code: int) -> None:
        os.close(slot.beats)
        self._ready.record(slot.number, is_ready=False)
        lived_s = time.monotonic() - slot.started_s
        pid, slot.pid = slot.pid, 0
        if self._stop_by_s is not None:
            logger.info("worker_stopped", worker=slot.number, pid=pid, exit_code=exit_code)
            if exit_code not in _CLEAN_EXITS:
                self._exit_code = self._exit_code or 1
            return
        if lived_s >= _PROVEN_AFTER_S:
            self._is_proven, slot.failures = True, 0
        pause_s = _pause_after_failure(slot)
        logger.error(
            "worker_ended",
            worker=slot.number,
            pid=pid,
            exit_code=exit_code,
            lived_s=round(lived_s, 3),
            restart_in_s=pause_s,
        )
        if exit_code == _EXIT_CONFIGURATION:
            self._stop(exit_code)
        elif not self._is_proven and exit_code > 0 and slot.failures >= _MAX_FIRST_FAILURES:
            self._stop(1)

    def _kill_silent(self) -> None:
        now_s = time.monotonic()
        away_s, self._looked_s = now_s - self._looked_s, now_s
        if self._stop_by_s is not None:
            if now_s >= self._stop_by_s:
                self._signal_all(signal.SIGKILL)
            return
        for slot in self._slots:
            if away_s > self._silence_s / 2:
                # This process and its workers were suspended, as in a frozen container or a VM
                # migration.
                slot.last_beat_s = now_s
            silent_s = now_s - slot.last_beat_s
            if slot.pid and silent_s > self._silence_s:
                logger.error(
                    "worker_hangs", worker=slot.number, pid=slot.pid, silent_s=round(silent_s, 1)
                )
                os.kill(slot.pid, signal.SIGKILL)
                slot.last_beat_s = now_s  # it takes a while to end, and is reported once


@contextmanager
def shared_address(listen: str) -> Iterator[str]:
    """Reserve an address that several processes can listen on, even while none is listening.

    Args:
        listen: host:port; port 0 takes a free one.

    Yields:
        The address with its port.

    Raises:
        InvalidConfigurationError: the address is in use.
    """
    host, _, port = listen.rpartition(":")
    with ExitStack() as stack:
        try:
            family, _, _, _, address = socket.getaddrinfo(
                host.strip("[]") or None,
                int(port),
                type=socket.SOCK_STREAM,
                flags=socket.AI_PASSIVE,
            )[0]
            taken = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            taken.bind(address)
        except (OSError, ValueError) as error:
            raise InvalidConfigurationError(
                f"cannot listen on {listen}: choose a free address of this host",
                metadata={"key": "grpc.listen"},
            ) from error
        yield f"{host}:{taken.getsockname()[1]}"


def _nonblocking_pipe() -> tuple[int, int]:
    """Opens a pipe whose ends do not block. macOS has no `pipe2`."""
    ends = os.pipe()
    for end in ends:
        os.set_blocking(end, False)
    return ends


def _forked() -> int | OSError:
    """Fork, returning an error instead of raising it, so it cannot be confused with one from the child."""
    try:
        return os.fork()
    except OSError as error:
        return error


def _die_with(parent: int) -> None:
    """Has Linux kill this process when its parent ends. Elsewhere, the next heartbeat notices that."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:
        os._exit(1)


def _pause_after_failure(slot: _Slot) -> float:
    """Schedule the restart of a failed worker and return the delay."""
    slot.failures += 1
    pause_s = _BACKOFF.delay_s(slot.failures)
    slot.start_at_s = time.monotonic() + pause_s
    return pause_s


def _drain(handle: int) -> bool:
    """Drain a pipe; false at EOF."""
    try:
        return bool(os.read(handle, 4096))
    except BlockingIOError:
        return False
