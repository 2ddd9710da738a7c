"""Opens the logs of hidden topics, and erases those of deleted ones once the cluster no longer keeps them or their disk is nearly full."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Container, Iterable
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

import structlog
from aquifer_core._concurrency.keyed_locks import KeyedLocks
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.space import Shortage, is_writable, space_of
from aquifer_broker.log.dirs.trash import LogTrash, TrashedLog, write_note
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.retention.file_cleaner import FileCleaner

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 10.0


class TopicFates(NamedTuple):
    """The cluster's answer about topics: `kept` are in its trash, and `gone` are deleted for good. All others exist."""

    kept: Collection[KafkaUuid]
    gone: Collection[KafkaUuid]


AskFates: TypeAlias = Callable[[Collection[KafkaUuid]], Awaitable[TopicFates]]


async def close_for_trash(log: PartitionLog) -> bool:
    """Closes a log that will be opened again, and returns whether it needs no recovery then. A full disk gets no write."""
    is_clean = False
    if log.is_online and await on_disk(is_writable, log.directory):
        await log.wait_restructured()
        with suppress(LogStorageError):
            await log.close()
            is_clean = True
    await log.retire()
    return is_clean


class TrashKeeper:
    """Owns a broker's `LogTrash`. Its owner enters `loop`, which makes no call while all its logs are open.

    Attributes:
        open_logs: The trashed logs that are open, because their topics are hidden.
        given_up: The partitions whose replica here is offline and may have lost its log. Only one with a shortage may return while it is hidden.
        listeners: Are called when an entry of `given_up` is set, before its log is closed.
    """

    def __init__(self, ask: AskFates, cleaner: FileCleaner) -> None:
        self.open_logs: dict[TopicIdPartition, PartitionLog] = {}
        self.given_up: dict[TopicIdPartition, Shortage | None] = {}
        self.listeners: list[Callable[[TopicIdPartition], None]] = []
        self._ask = ask
        self._cleaner = cleaner
        self._trash = LogTrash()
        self._dirs: list[LogDir] = []
        self._busy: ChangedLogs[TopicIdPartition] = ChangedLogs()
        self._unnoted: ChangedLogs[TopicIdPartition] = ChangedLogs()
        self._turn, self._noting = asyncio.Lock(), asyncio.Lock()
        self._locks: KeyedLocks[TopicIdPartition] = KeyedLocks()
        self.loop = SupervisedLoop("log_trash", self._erase_expired, interval_s=_INTERVAL_S)

    def get(self, topic_id_partition: TopicIdPartition) -> TrashedLog | None:
        """Returns a partition's trashed log, open or not."""
        return self._trash.get(topic_id_partition)

    async def load(self, log_dirs: Iterable[LogDir]) -> None:
        """Finds the trashed logs that earlier processes have left."""
        self._dirs = list(log_dirs)
        await on_disk(self._trash.load, self._dirs)

    def busy_logs(self, *, settle: bool = False) -> list[PartitionLog]:
        """Returns the open logs that need periodic work. With `settle`, those with nothing to tier or flush then rest until they change."""
        logs = [self.open_logs[e] for e in (self._busy.take() if settle else self._busy.peek())]
        for log in logs:
            must_flush = log.config.flush_ms < LONG_MAX and log.recovery_point < log.log_end_offset
            if must_flush or (log.config.copied_to_remote and log.size_bytes):
                self._busy.mark(log.topic_id_partition)
        return logs

    async def add(self, log: TrashedLog) -> None:
        """Adds a log whose directory was just renamed to `*-stray`."""
        async with self._turn:
            self._trash.add(log)
        self.loop.wake()

    async def disown(self, ids: Container[KafkaUuid], known: Container[TopicIdPartition]) -> None:
        """See `LogTrash.disown`."""
        async with self._turn:
            await on_disk(self._trash.disown, ids, known)

    async def open(
        self,
        topic_id_partition: TopicIdPartition,
        config: LogConfig,
        resources: Callable[[LogDir], LogResources],
    ) -> PartitionLog:
        """Opens a trashed log in its directory. Idempotent.

        Raises:
            LogStorageError: Its log dir is offline or full, or the log is gone.
        """
        async with self._locks.hold(topic_id_partition):
            if (log := self.open_logs.get(topic_id_partition)) is not None:
                return log
            trashed = self._trash.get(topic_id_partition)
            if trashed is None or not await on_disk(self._trash.begin_use, trashed):
                self.give_up(topic_id_partition, Shortage(trashed.log_dir) if trashed else None)
                raise LogStorageError(f"{topic_id_partition} cannot be written in the trash")
            shared = resources(trashed.log_dir)
            log = self.open_logs[topic_id_partition] = await PartitionLog.open(
                trashed.directory, topic_id_partition, config, shared, trashed.checkpoints
            )
            self._busy.watch(topic_id_partition, log.waiters)
            self._unnoted.watch(topic_id_partition, log.waiters)
            return log

    async def close(self, topic_id_partition: TopicIdPartition, *, is_needed: bool) -> None:
        """Closes a trashed log. Idempotent. One that is not needed again is not flushed."""
        async with self._locks.hold(topic_id_partition):
            await self._close(topic_id_partition, is_needed=is_needed)

    async def write_checkpoints(self) -> None:
        """Updates the notes of the logs that have changed. A log whose note cannot be written is given up, but not erased."""
        async with self._noting:
            for partition in self._unnoted.take():
                async with self._locks.hold(partition):
                    log, trashed = self.open_logs.get(partition), self._trash.get(partition)
                    if log and log.is_online and not await self._note(log, is_clean=False):
                        self.give_up(partition, Shortage(trashed.log_dir) if trashed else None)
                        await self._close(partition, is_needed=False)

    async def put_back(self, topic_id_partition: TopicIdPartition) -> TrashedLog | None:
        """Renames a partition's log into place if the trash has it, and returns it.

        Raises:
            LogStorageError: The disk failed, or the log has vanished.
        """
        async with self._locks.hold(topic_id_partition):
            await self._close(topic_id_partition, is_needed=True)
            if self._trash.get(topic_id_partition) is None:
                return None
            async with self._turn:
                log = await on_disk(self._trash.put_back, topic_id_partition)
        if log is None:
            self.give_up(topic_id_partition)
            raise LogStorageError(f"the log of {topic_id_partition} has vanished from the trash")
        logger.info("log_restored_from_trash", partition=str(topic_id_partition))
        return log

    async def erase(self, log: TrashedLog, delay_ms: int) -> None:
        """Closes a log, and has its files deleted after a delay."""
        async with self._locks.hold(log.topic_id_partition):
            await self._close(log.topic_id_partition, is_needed=False)
            async with self._turn:
                if path := await on_disk(self._trash.give_up, log):
                    self._cleaner.schedule([path], delay_ms)

    async def _close(self, partition: TopicIdPartition, *, is_needed: bool) -> None:
        if (log := self.open_logs.pop(partition, None)) is None:
            return
        self._busy.forget(partition)
        self._unnoted.forget(partition)
        if is_needed and self._trash.get(partition):
            await self._note(log, is_clean=await close_for_trash(log))
        else:
            await log.retire()

    async def _note(self, log: PartitionLog, *, is_clean: bool) -> bool:
        if (before := self._trash.get(log.topic_id_partition)) is None:
            return False
        self._trash.add(after := before.with_offsets(log, is_clean=is_clean))
        return after == before or await on_disk(write_note, after)

    def give_up(self, partition: TopicIdPartition, shortage: Shortage | None = None) -> None:
        """Takes a partition's replica offline until the loss is accepted."""
        self.given_up[partition] = shortage
        for listener in self.listeners:
            listener(partition)

    async def _erase_expired(self) -> None:
        # An answer says nothing about a log that is added while it is on its way.
        closed = self._trash.without(self.open_logs)
        try:
            if closed or self.given_up:
                await self._apply_fates(closed)
        finally:
            for log_dir in (each for each in self._dirs if each.guard.online):
                await self._review_space(log_dir)

    async def _review_space(self, log_dir: LogDir) -> None:
        """Lets the logs return that a disk has room for again, and erases those whose space it needs."""
        space = await on_disk(space_of, log_dir.path)
        for partition, shortage in list(self.given_up.items()):
            if shortage and shortage.log_dir is log_dir and shortage != shortage.given(space):
                self.give_up(partition, shortage.given(space))
        logs = self._trash.erasable_in(log_dir) if space.spare_bytes < 0 else ()
        sizes = await on_disk(lambda: {e: self._size_of(e) for e in logs}) if logs else {}
        for log in space.worth_erasing(sizes):
            if self._trash.get(partition := log.topic_id_partition):
                logger.warning("trash_given_up_for_space", partition=str(partition))
                self.give_up(partition, Shortage(log_dir, sizes[log]))
                await self.erase(log, 0)

    def _size_of(self, log: TrashedLog) -> int:
        if (opened := self.open_logs.get(log.topic_id_partition)) is not None:
            return opened.size_bytes
        with suppress(OSError):
            return sum(e.stat().st_size for e in log.directory.glob("*.log"))
        return 0

    async def _apply_fates(self, logs: Collection[TrashedLog]) -> None:
        partitions = (*(log.topic_id_partition for log in logs), *self.given_up)
        fates = await self._ask({partition.topic_id for partition in partitions})
        for log in logs:
            if log.topic_id_partition.topic_id in fates.gone:
                await self.erase(log, log.delete_delay_ms)
        for partition in (each for each in partitions if each.topic_id in fates.gone):
            self.given_up.pop(partition, None)
        async with self._turn:
            await on_disk(self._trash.prove, fates.kept)
