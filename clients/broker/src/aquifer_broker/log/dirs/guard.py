"""Takes a log dir offline after a disk failure and rejects further access."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import structlog
from aquifer_core.errors import NotLeaderError

from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.segments.open_files import NO_FREE_FILE

logger = structlog.get_logger(__name__)


class StorageGuard:
    """State of one log dir. As a context manager it turns an `OSError` into an offline dir and a `LogStorageError`.

    Only disk errors count: a full disk, an I/O error, a vanished file. The broker and its other dirs continue.
    """

    __slots__ = ("_on_offline", "error", "path")

    def __init__(
        self, path: Path, on_offline: Callable[[StorageGuard], None] | None = None
    ) -> None:
        self.path = path
        self.error: OSError | None = None
        self._on_offline = on_offline

    @property
    def online(self) -> bool:
        """Whether the dir may be used."""
        return self.error is None

    def check(self) -> None:
        """Raises `LogStorageError` if the dir is offline."""
        if self.error is not None:
            raise self._refusal()

    def fail(self, error: OSError) -> None:
        """Takes the dir offline; only the first error is kept."""
        if self.error is not None:
            return
        self.error = error
        logger.error("log_dir_offline", log_dir=str(self.path), error=str(error))
        if self._on_offline is not None:
            self._on_offline(self)

    def __enter__(self) -> StorageGuard:
        self.check()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Takes the dir offline after a disk error, and raises `LogStorageError` in its place.

        A cancellation whose cause is a disk error also takes the dir offline, but propagates as it
        is.
        """
        failure = _disk_failure(error)
        if failure is None:
            return
        self.fail(failure)
        if failure is error:  # Otherwise `error` is a cancellation.
            raise self._refusal() from error

    def _refusal(self) -> LogStorageError:
        return LogStorageError(
            f"log dir {self.path} is offline: {self.error}", metadata={"logDir": str(self.path)}
        )


def _disk_failure(error: BaseException | None) -> OSError | None:
    """Returns the disk error that an exception stands for, or None.

    A disk error is any `OSError` other than a timeout.
    """
    failure = error
    if isinstance(error, asyncio.CancelledError):
        # If disk work fails after its caller was cancelled, `on_disk` attaches the failure as the
        # cancellation's cause. A lack of file descriptors is no fault of the disk.
        failure = error.__cause__
        if isinstance(failure, OSError) and failure.errno in NO_FREE_FILE:
            return None
    if not isinstance(failure, OSError) or isinstance(failure, TimeoutError):
        return None
    return failure


class LogGuard:
    """Extends the log dir's guard to reject access to a log that is *retired*: closed or deleted.

    Work on the log's files runs inside a `with` block of this guard. `on_idle` is called
    whenever the last open block ends, so that no thread is using the files.
    """

    __slots__ = ("_dir_guard", "_name", "_users", "on_idle", "retired")

    def __init__(self, dir_guard: StorageGuard, name: str) -> None:
        self._dir_guard = dir_guard
        self._name = name
        self._users = 0
        self.on_idle: Callable[[], None] | None = None
        self.retired = False

    def move_to(self, dir_guard: StorageGuard) -> None:
        """Switches to the guard of another log dir."""
        self._dir_guard = dir_guard

    @property
    def online(self) -> bool:
        """Whether the files of the log may be used."""
        return not self.retired and self._dir_guard.online

    def check(self) -> None:
        """Raises `NotLeaderError` if the log was deleted, and `LogStorageError` if its dir is offline."""
        if self.retired:
            raise self._gone()
        self._dir_guard.check()

    def __enter__(self) -> LogGuard:
        self.check()
        self._users += 1
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Ends one use of the log's files, and passes a disk error on to the log dir's guard.

        The files of a retired log may be gone although the disk is fine. A disk error of such a log
        therefore becomes `NotLeaderError`, and leaves the dir online.
        """
        self._users -= 1
        if self.on_idle is not None and not self._users:
            self.on_idle()
        if error is None:
            return
        if self.retired and (failure := _disk_failure(error)) is not None:
            if failure is error:  # Otherwise `error` is a cancellation, which must propagate.
                raise self._gone() from error
            return
        self._dir_guard.__exit__(kind, error, traceback)

    def _gone(self) -> NotLeaderError:
        return NotLeaderError(f"the log of {self._name} is no longer on this broker")
