"""Periodic work on the logs of a broker: retention, flushing, checkpoints, removal of deleted files."""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Annotated, Final, Self

import structlog
from aquifer_core.errors import AquiferError, NotLeaderError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.log.base import Log
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.dirs.log_dir_set import LogDirSet
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.retention.file_cleaner import FileCleaner
from aquifer_broker.log.trash_keeper import TrashKeeper

logger = structlog.get_logger(__name__)

_CLEAN_INTERVAL_S: Final = 1.0
# As in Kafka. Expiry goes by record timestamps, so frequent checks would keep resetting the
# duplicate detection of a producer that replays old records.
_PRODUCER_EXPIRATION_INTERVAL_S: Final = 600.0
_FLUSHED_AT_ONCE: Final = 4
# Rolls trigger a flush; this interval is the fallback.
_FLUSH_INTERVAL_S: Final = 10.0
_NO_FLUSH_INTERVAL_MS: Final = 2**63 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class LogManagerSettings:
    """Broker properties of the log manager, with Kafka's defaults, which never flush by time."""

    retention_check_interval_ms: Annotated[int, "log.retention.check.interval.ms"] = 300_000
    checkpoint_interval_ms: Annotated[int, "log.flush.offset.checkpoint.interval.ms"] = 60_000
    flush_scheduler_interval_ms: Annotated[int, "log.flush.scheduler.interval.ms"] = (
        _NO_FLUSH_INTERVAL_MS
    )
    producer_id_expiration_ms: Annotated[int, "producer.id.expiration.ms"] = 86_400_000
    cleaner: CleanerSettings = field(default_factory=CleanerSettings)


class LogMaintenance:
    """Runs the periodic work on the open logs while the context is open.

    `logs` returns the live topics' logs on disk, and `tails` the in-memory logs of coordinated
    partitions. `find` returns one partition's log on disk, even in the trash. Periodic work visits
    a log in the trash only while the log is *busy*: it has changed, or has something to tier or
    flush. A failing log does not block the others.
    """

    def __init__(
        self,
        *,
        logs: Callable[[], Collection[PartitionLog]],
        find: Callable[[TopicIdPartition], PartitionLog | None],
        tails: Callable[[], Collection[Log]],
        dirs: LogDirSet,
        cleaner: FileCleaner,
        settings: LogManagerSettings,
        trash: TrashKeeper | None,
    ) -> None:
        self._logs = logs
        self._find = find
        self._tails = tails
        self._dirs = dirs
        self._settings = settings
        self._trash = trash
        # The partitions whose rolled segments wait for a flush.
        self._rolled: set[TopicIdPartition] = set()
        # Called with a partition when its rolled segments are durable.
        self._listeners: list[Callable[[TopicIdPartition], None]] = []
        self._flush_loop = SupervisedLoop(
            "log_flush", self.flush_rolled, interval_s=_FLUSH_INTERVAL_S
        )
        expiration_s = settings.producer_id_expiration_ms / 1000
        self._loops = [
            self._flush_loop,
            SupervisedLoop(
                "producer_expiration",
                self.expire_producers,
                interval_s=min(_PRODUCER_EXPIRATION_INTERVAL_S, max(1.0, expiration_s)),
            ),
            SupervisedLoop(
                "log_retention",
                self.run_retention,
                interval_s=settings.retention_check_interval_ms / 1000,
            ),
            SupervisedLoop(
                "log_checkpoints",
                self.write_checkpoints,
                interval_s=settings.checkpoint_interval_ms / 1000,
            ),
            SupervisedLoop("log_cleaner", cleaner.remove_due, interval_s=_CLEAN_INTERVAL_S),
        ]
        self._compaction_loop = SupervisedLoop(
            "log_compaction",
            self.run_compaction,
            interval_s=max(10, settings.cleaner.backoff_ms) / 1000,
        )
        if settings.cleaner.enable:
            self._loops.append(self._compaction_loop)
        if settings.flush_scheduler_interval_ms < _NO_FLUSH_INTERVAL_MS:
            interval_s = settings.flush_scheduler_interval_ms / 1000
            self._loops.append(
                SupervisedLoop("log_flush_by_time", self.flush_due, interval_s=interval_s)
            )
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        for loop in self._loops:
            await self._running.enter_async_context(loop)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    def on_rolled(self, listener: Callable[[TopicIdPartition], None]) -> None:
        """Adds a listener for rolled segments that are durable."""
        self._listeners.append(listener)

    def rolled(self, topic_id_partition: TopicIdPartition) -> None:
        """Schedules a rolled segment to be flushed. Listeners are notified afterwards."""
        self._rolled.add(topic_id_partition)
        self._flush_loop.wake()

    def announce(self, topic_id_partition: TopicIdPartition) -> None:
        """Notifies the listeners of a rolled segment that needs no flush."""
        for listener in self._listeners:
            listener(topic_id_partition)

    async def flush_rolled(self) -> None:
        """Flushes the segments rolled since the last run, and notifies the listeners.

        A log whose flush fails is tried again in the next run.
        """
        rolled, self._rolled = self._rolled, set()
        logs = [log for log in map(self._find, rolled) if log is not None]
        slots = asyncio.Semaphore(_FLUSHED_AT_ONCE)

        async def flush(log: PartitionLog) -> None:
            async with slots:
                flushed = await self._attempt(log, log.flush_rolled)
            if not flushed:
                self._rolled.add(log.topic_id_partition)
                return
            self.announce(log.topic_id_partition)

        async with asyncio.TaskGroup() as group:
            for log in logs:
                group.create_task(flush(log))

    async def flush_due(self) -> None:
        """Flushes logs whose `flush.ms` has elapsed."""
        in_trash = self._trash.busy_logs() if self._trash else ()
        for log in (*self._logs(), *in_trash):
            await self._attempt(log, log.flush_if_due)

    async def run_retention(self) -> int:
        """Runs one retention pass over every log, and returns the number of deleted segments."""
        deleted = 0
        # With `settle`, a log with nothing to tier or flush stops being busy after this pass.
        in_trash = self._trash.busy_logs(settle=True) if self._trash else ()
        for log in (*self._logs(), *in_trash, *self._tails()):
            try:
                deleted += await log.apply_local_retention()
            except AquiferError as error:
                self._report(log, error)
            # Thousands of logs must not hold up requests.
            await asyncio.sleep(0)
        return deleted

    async def expire_producers(self) -> None:
        """Removes the state of inactive producers from every log."""
        for log in (*self._logs(), *self._tails()):
            log.remove_expired_producers(self._settings.producer_id_expiration_ms)
            await asyncio.sleep(0)

    async def run_compaction(self) -> None:
        """Runs a round of compaction on each log that is due. If any round completed, runs again at once."""
        for log in self._logs():
            if log.config.compact:
                if await log.compact(self._settings.cleaner):
                    self._compaction_loop.wake()
                await asyncio.sleep(0)

    async def write_checkpoints(self) -> None:
        """Writes recovery points, log start offsets and high watermarks of every online dir."""
        for log_dir in self._dirs.online:
            here = [log for log in self._logs() if log.directory.parent == log_dir.path]
            with log_dir.guard:
                log_dir.checkpoints.take(here)
                await on_disk(log_dir.checkpoints.save)
        if self._trash:
            await self._trash.write_checkpoints()

    async def _attempt(self, log: PartitionLog, action: Callable[[], Awaitable[None]]) -> bool:
        """Runs `action` and returns whether it succeeded. A failure is logged."""
        try:
            await action()
        except AquiferError as error:
            self._report(log, error)
            return False
        return True

    @staticmethod
    def _report(log: Log, error: AquiferError) -> None:
        # An offline directory is reported when it fails, and a log may be deleted during a pass.
        level = (
            logger.debug if isinstance(error, LogStorageError | NotLeaderError) else logger.error
        )
        level("log_maintenance_failed", partition=str(log.topic_id_partition), error=str(error))
