"""Forks and supervises the worker processes of a storage service, or of brokers that run as one unit."""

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
    """A worker's pipe to its parent. The worker's event loop writes to it, so the parent notices a hang.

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
        """Records the worker's readiness and sends a heartbeat. Starts a shutdown if the parent is gone."""
        self._ready.record(self.number, is_ready=is_ready)
        try:
            os.write(self._handle, b".")
        except BlockingIOError:
            return  # the pipe is full of unread heartbeats
        except BrokenPipeError:
            os.kill(os.getpid(), signal.SIGTERM)


@dataclass(slots=True)
class _Slot:
    """The place of one worker, which successive processes fill.

    Attributes:
        pid: The current process, or 0 if there is none.
        beats: The parent's end of the process's heartbeat pipe.
        failures: The failures since a process in this slot last lived for `_PROVEN_AFTER_S`.
        start_at_s: The earliest time at which the next process may start.
    """

    number: int
    pid: int = 0
    beats: int = -1
    started_s: float = 0.0
    last_beat_s: float = 0.0
    failures: int = 0
    start_at_s: float = 0.0


class WorkerProcesses:
    """Keeps a number of forked workers alive until SIGTERM or SIGINT, and then lets all of them drain.

    A worker that exits is restarted, with backoff if it was short-lived. One that sends no
    heartbeats is killed. The whole service stops if a worker exits with a configuration error, or
    if workers keep failing at startup.

    Workers get the parent's first signal as SIGTERM, and each further one as SIGINT. On Linux they
    are killed with their parent, so that its successor finds their ports and directories free.
    """

    def __init__(self, count: int, *, stop_s: float, silence_s: float = 30.0) -> None:
        """Configures the pool without forking.

        Args:
            stop_s: How long workers may take to stop before they are killed.
            silence_s: The heartbeat timeout. Time in which the parent was suspended does not count.
        """
        self._slots = [_Slot(number) for number in range(count)]
        self._ready = _ReadyWorkers(count)
        self._stop_s = stop_s
        self._silence_s = silence_s
        self._last_check_s = time.monotonic()
        # The deadline of the shutdown, by `time.monotonic`. None until a shutdown begins.
        self._stop_by_s: float | None = None
        self._exit_code = 0
        # Whether any worker that has exited had lived for `_PROVEN_AFTER_S`.
        self._has_worker_lasted = False

    def run(self) -> Heartbeat | int:
        """Forks and supervises the workers. Call this before starting threads or event loops.

        Returns:
            In each worker, its heartbeat, at once. In the parent, the exit code, when all workers
                have ended. The code is 0 only if a signal stopped the workers and all stopped
                cleanly.
        """
        # Python writes to this pipe on each signal, which ends `_wait` early.
        wakeup_reader, wakeup_writer = _nonblocking_pipe()
        old_handlers = {number: signal.signal(number, self._note) for number in _SIGNALS}
        old_wakeup_fd = signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)

        def restore_signals() -> None:
            signal.set_wakeup_fd(old_wakeup_fd)
            for number, handler in old_handlers.items():
                signal.signal(number, handler)
            os.close(wakeup_reader)
            os.close(wakeup_writer)

        try:
            while not self._is_over():
                for slot in self._slots_to_start():
                    heartbeat = self._fork(slot)
                    if heartbeat is not None:  # This process is the new worker.
                        return heartbeat
                self._wait(wakeup_reader)
                self._reap()
                self._kill_silent()
            return self._exit_code
        finally:
            restore_signals()

    def _note(self, number: int, frame: FrameType | None) -> None:
        """Stops the workers on the first signal, and sends them SIGINT on each further one.

        SIGCHLD only has to wake the supervising loop.
        """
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

    def _slots_to_start(self) -> list[_Slot]:
        if self._stop_by_s is not None:
            return []
        now_s = time.monotonic()
        return [slot for slot in self._slots if not slot.pid and slot.start_at_s <= now_s]

    def _fork(self, slot: _Slot) -> Heartbeat | None:
        """Starts a worker. Returns its heartbeat in the child, and None in the parent."""
        try:
            beat_reader, beat_writer = _nonblocking_pipe()
        except OSError as error:
            self._not_started(slot, error)
            return None
        # Until the child has reset its handlers, a signal to it would run the parent's handler.
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        parent = os.getpid()
        try:
            pid_or_error = _forked()
            if pid_or_error == 0:  # This process is the child.
                _die_with(parent)
                self._become_worker(beat_reader)
                return Heartbeat(beat_writer, slot.number, self._ready)
            os.close(beat_writer)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        if isinstance(pid_or_error, OSError):
            os.close(beat_reader)
            self._not_started(slot, pid_or_error)
            return None
        pid = pid_or_error
        slot.pid, slot.beats = pid, beat_reader
        slot.started_s = slot.last_beat_s = time.monotonic()
        logger.info("worker_started", worker=slot.number, pid=pid)
        if self._stop_by_s is not None:  # a stop was requested meanwhile
            os.kill(pid, signal.SIGTERM)
        return None

    def _become_worker(self, beat_reader: int) -> None:
        """In a new child, drops the parent's process group, heartbeat pipes and signal handlers."""
        # Ctrl-C reaches only the parent, which signals each worker once.
        os.setpgid(0, 0)
        for handle in (beat_reader, *(slot.beats for slot in self._slots if slot.pid)):
            os.close(handle)
        for number in _SIGNALS:
            signal.signal(number, signal.SIG_DFL)

    def _not_started(self, slot: _Slot, error: OSError) -> None:
        """Schedules another start after a resource shortage. The other workers keep running."""
        pause_s = _pause_after_failure(slot)
        logger.error("worker_not_started", worker=slot.number, error=str(error), retry_in_s=pause_s)

    def _wait(self, wakeup_reader: int) -> None:
        """Waits up to one tick for a signal or a heartbeat, and records the heartbeats that arrived."""
        handles = {slot.beats: slot for slot in self._slots if slot.pid}
        ready, _, _ = select.select([wakeup_reader, *handles], [], [], _TICK_S)
        now_s = time.monotonic()
        for handle in ready:
            if _drain(handle) and handle in handles:
                handles[handle].last_beat_s = now_s

    def _reap(self) -> None:
        for slot in self._slots:
            if slot.pid:
                pid, status = os.waitpid(slot.pid, os.WNOHANG)
                if pid:
                    self._on_worker_exit(slot, os.waitstatus_to_exitcode(status))

    def _on_worker_exit(self, slot: _Slot, exit_code: int) -> None:
        """Frees the slot of a worker that has exited, and schedules a restart or stops the pool.

        A restart cannot cure a configuration error, so that stops the pool. So do repeated failures
        at startup, unless a worker with a long life has shown that the service can run. During a
        shutdown, nothing is restarted.
        """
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
            self._has_worker_lasted, slot.failures = True, 0
        pause_s = _pause_after_failure(slot)
        logger.error(
            "worker_ended",
            worker=slot.number,
            pid=pid,
            exit_code=exit_code,
            lived_s=round(lived_s, 3),
            restart_in_s=pause_s,
        )
        exited_with_error = exit_code > 0  # A negative code means that a signal ended the worker.
        keeps_failing = exited_with_error and slot.failures >= _MAX_FIRST_FAILURES
        if exit_code == _EXIT_CONFIGURATION:
            self._stop(exit_code)
        elif keeps_failing and not self._has_worker_lasted:
            self._stop(1)

    def _kill_silent(self) -> None:
        """Kills the workers whose heartbeats have stopped.

        During a shutdown, heartbeats are ignored, and all workers are killed at the deadline.
        """
        now_s = time.monotonic()
        since_last_check_s, self._last_check_s = now_s - self._last_check_s, now_s
        if self._stop_by_s is not None:
            if now_s >= self._stop_by_s:
                self._signal_all(signal.SIGKILL)
            return
        for slot in self._slots:
            if since_last_check_s > self._silence_s / 2:
                # Checks normally come every tick, so this process and its workers were suspended,
                # as in a frozen container or a VM migration. That time does not count as silence.
                slot.last_beat_s = now_s
            silent_s = now_s - slot.last_beat_s
            if slot.pid and silent_s > self._silence_s:
                logger.error(
                    "worker_hangs", worker=slot.number, pid=slot.pid, silent_s=round(silent_s, 1)
                )
                os.kill(slot.pid, signal.SIGKILL)
                # The worker takes a while to end, and the next check must not report it again.
                slot.last_beat_s = now_s


@contextmanager
def shared_address(listen: str) -> Iterator[str]:
    """Reserves an address on which several workers can listen.

    A socket is bound with SO_REUSEPORT, but does not listen. It holds the port for the length of
    the block, even while no worker is running.

    Args:
        listen: A `host:port`. Port 0 takes a free port.

    Yields:
        The address with its actual port.

    Raises:
        InvalidConfigurationError: The address is in use.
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
            reservation = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            reservation.bind(address)
        except (OSError, ValueError) as error:
            raise InvalidConfigurationError(
                f"cannot listen on {listen}: choose a free address of this host",
                metadata={"key": "grpc.listen"},
            ) from error
        yield f"{host}:{reservation.getsockname()[1]}"


def _nonblocking_pipe() -> tuple[int, int]:
    """Opens a pipe whose ends do not block. macOS has no `pipe2`."""
    ends = os.pipe()
    for end in ends:
        os.set_blocking(end, False)
    return ends


def _forked() -> int | OSError:
    """Forks, and returns an error instead of raising it, so that it is not confused with the child's."""
    try:
        return os.fork()
    except OSError as error:
        return error


def _die_with(parent: int) -> None:
    """Makes Linux kill this process when its parent ends, and exits if the parent has already ended.

    On other systems, the next heartbeat notices that the parent is gone.
    """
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
    """Reads what is waiting in a pipe, and returns whether there was anything."""
    try:
        return bool(os.read(handle, 4096))
    except BlockingIOError:
        return False
