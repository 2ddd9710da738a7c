"""Background moves of logs between log dirs."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.formats.log_dir.segment_files import partition_directory
from aquifer_core.runtime.limits import TokenBucket

from aquifer_broker.log.dirs.log_copy import LogCopy
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.segments.open_files import needs_free_file

logger = structlog.get_logger(__name__)

# Once a round copies less than this, the rest is copied while appends wait.
_SMALL_REST_BYTES: Final = 8 << 20
_ROUNDS: Final = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class FutureLog:
    """A move in progress, as DescribeLogDirs reports it."""

    log: PartitionLog
    log_dir: Path
    lag_bytes: int


@dataclass(slots=True)
class _Move:
    log: PartitionLog
    target: LogDir
    copy: LogCopy
    task: asyncio.Task[None]


class LogMoves:
    """The moves in progress, at most one for each log."""

    def __init__(
        self,
        *,
        resources_of: Callable[[LogDir], LogResources],
        moved: Callable[[PartitionLog, LogDir, Path], Awaitable[None]],
    ) -> None:
        """Starts without moves and without a limit on the rate of copying.

        Args:
            resources_of: Returns the resources that the logs of a log dir share.
            moved: Is called after a move, with the log, its new log dir and its old directory.
        """
        self._resources_of = resources_of
        self._moved = moved
        self.throttle = TokenBucket(None)
        self._moves: dict[tuple[str, int], _Move] = {}

    def future_logs(self) -> list[FutureLog]:
        return [
            FutureLog(log=move.log, log_dir=move.target.path, lag_bytes=move.copy.lag_bytes)
            for move in self._moves.values()
        ]

    async def start(self, log: PartitionLog, target: LogDir) -> None:
        """Starts a move, cancelling any move to another dir. Idempotent.

        Raises:
            LogStorageError: The target is offline.
        """
        key = _key(log)
        running = self._moves.get(key)
        if running is not None and running.target is target:
            return
        await self.cancel(key)
        if log.directory.parent == target.path:
            return  # The log is in the target dir already.
        with target.guard, needs_free_file(target.path):
            future_directory = await on_disk(target.make_future, partition_directory(*key))
        copy = log.start_copy(future_directory)
        task = asyncio.create_task(
            self._run(log, target, copy, future_directory), name=f"move {future_directory.name}"
        )
        self._moves[key] = _Move(log, target, copy, task)

    async def cancel(self, key: tuple[str, int]) -> None:
        """Cancels a move at any stage; idempotent."""
        if (move := self._moves.pop(key, None)) is not None:
            move.task.cancel()
            await asyncio.wait([move.task])

    async def close(self) -> None:
        """Cancels all moves."""
        for key in list(self._moves):
            await self.cancel(key)

    async def _run(self, log: PartitionLog, target: LogDir, copy: LogCopy, future: Path) -> None:
        """Copies a log into the directory `future` in rounds, and then switches the log to the copy.

        Each round copies what was appended during the previous round. Once a round is small, or
        after `_ROUNDS` rounds, `switch_to` copies the rest while appends wait.

        A failure is logged. Whatever remains of `future` is removed at the end.
        """
        key = _key(log)
        old_directory = log.directory
        try:
            with target.guard, needs_free_file(target.path):
                for _ in range(_ROUNDS):
                    if await copy.copy_new(self.throttle) < _SMALL_REST_BYTES:
                        break
                final = target.path / partition_directory(*key)
                await log.switch_to(final, target, copy, self._resources_of(target))
            logger.info(
                "log_moved", partition=str(log.topic_id_partition), log_dir=str(target.path)
            )
            await self._moved(log, target, old_directory)
        except AquiferError as error:
            logger.error("log_move_failed", partition=str(log.topic_id_partition), error=str(error))
        finally:
            # After a cancellation, the entry is gone or belongs to a newer move.
            if self._moves.get(key) is not None and self._moves[key].copy is copy:
                del self._moves[key]
            await on_disk(target.drop_future, future)


def _key(log: PartitionLog) -> tuple[str, int]:
    return log.topic_id_partition.topic, log.topic_id_partition.partition
