"""Opens the logs of hidden topics, and erases those of deleted ones once the cluster no longer keeps them or their disk is nearly full."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Container, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple, TypeAlias

import structlog
from aquifer_core._concurrency.keyed_locks import KeyedLocks
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.trash import LogTrash, TrashedLog, lacking_bytes, write_note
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


async def close_for_trash(log: PartitionLog, log_dir: LogDir) -> bool:
    """Closes a log that will be opened again, and returns whether it needs no recovery then. A nearly full disk gets no write."""
    is_clean = False
    if log.is_online and await on_disk(
        lambda: log.directory.exists() and not lacking_bytes(log_dir)
    ):
        await log.wait_restructured()
        with suppress(LogStorageError):
            await log.close()
            is_clean = True
    await log.retire()
    return is_clean


class TrashKeeper:
    """Owns a broker's `LogTrash`. Its owner enters `loop`, which makes no call while the trash is empty.

    Attributes:
        open_logs: The trashed logs that are open, because their topics are hidden.
        given_up: The partitions whose replica here is offline because of its disk, and may have lost its log.
        listeners: Are called when a partition joins `given_up`, before its log is closed.
    """

    def __init__(self, ask: AskFates, cleaner: FileCleaner) -> None:
        self.open_logs: dict[TopicIdPartition, PartitionLog] = {}
        self.given_up: set[TopicIdPartition] = set()
        self.listeners: list[Callable[[TopicIdPartition], None]] = []
        self._ask = ask
        self._cleaner = cleaner
        self._trash = LogTrash()
        self._turn = asyncio.Lock()
        self._locks: KeyedLocks[TopicIdPartition] = KeyedLocks()
        self.loop = SupervisedLoop("log_trash", self._erase_expired, interval_s=_INTERVAL_S)

    def get(self, topic_id_partition: TopicIdPartition) -> TrashedLog | None:
        """Returns a partition's trashed log, open or not."""
        return self._trash.get(topic_id_partition)

    async def load(self, log_dirs: Iterable[LogDir]) -> None:
        """Finds the trashed logs that earlier processes have left."""
        await on_disk(self._trash.load, log_dirs)

    async def add(self, log: TrashedLog) -> None:
        """Adds a log whose directory was just renamed to `*-stray`."""
        async with self._turn:
            self._trash.add(log)
        self.loop.wake()

    async def disown(
        self, topic_ids: Container[KafkaUuid], known: Container[TopicIdPartition]
    ) -> None:
        """See `LogTrash.disown`."""
        async with self._turn:
            await on_disk(self._trash.disown, topic_ids, known)

    async def open(
        self,
        topic_id_partition: TopicIdPartition,
        config: LogConfig,
        resources: Callable[[LogDir], LogResources],
    ) -> PartitionLog:
        """Opens a trashed log in its directory. Idempotent.

        Raises:
            LogStorageError: Its log dir is offline or nearly full, or the log is gone.
        """
        async with self._locks.hold(topic_id_partition):
            if (log := self.open_logs.get(topic_id_partition)) is not None:
                return log
            trashed = self._trash.get(topic_id_partition)
            if trashed is None or (in_use := await on_disk(_begin_use, trashed)) is None:
                self.give_up(topic_id_partition)
                raise LogStorageError(
                    f"{topic_id_partition} is in the trash, and its disk has no room for it"
                )
            self._trash.add(in_use)
            log = self.open_logs[topic_id_partition] = await PartitionLog.open(
                trashed.directory,
                topic_id_partition,
                config,
                resources(trashed.log_dir),
                trashed.checkpoints,
            )
            return log

    async def close(self, topic_id_partition: TopicIdPartition, *, is_needed: bool = True) -> bool:
        """Closes a trashed log, and returns whether it was open. One that is not needed again is not flushed."""
        async with self._locks.hold(topic_id_partition):
            return await self._close(topic_id_partition, is_needed=is_needed)

    async def write_checkpoints(self) -> None:
        """Updates the notes of the open logs. A log whose note cannot be written is given up."""
        for partition in list(self.open_logs):
            async with self._locks.hold(partition):
                log = self.open_logs.get(partition)
                if log and log.is_online and not await self._note(log, is_clean=False):
                    self.give_up(partition)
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

    async def _close(self, partition: TopicIdPartition, *, is_needed: bool) -> bool:
        log, trashed = self.open_logs.pop(partition, None), self._trash.get(partition)
        if log is None:
            return False
        if trashed and is_needed:
            await self._note(log, is_clean=await close_for_trash(log, trashed.log_dir))
        else:
            await log.retire()
        return True

    async def _note(self, log: PartitionLog, *, is_clean: bool) -> bool:
        if (before := self._trash.get(log.topic_id_partition)) is None:
            return False
        self._trash.add(after := before.with_offsets(log, is_clean=is_clean))
        return after == before or await on_disk(write_note, after)

    def give_up(self, partition: TopicIdPartition) -> None:
        """Takes a partition's replica offline until the loss is accepted."""
        self.given_up.add(partition)
        for listener in self.listeners:
            listener(partition)

    async def _erase_expired(self) -> None:
        # An answer says nothing about a log that is added while it is on its way.
        asked = self._trash.of_topics(self._trash.topic_ids())
        closed = [log for log in asked if log.topic_id_partition not in self.open_logs]
        try:
            if closed or self.given_up:
                await self._apply_fates(closed)
        finally:
            for log in await on_disk(self._trash.evictions_for_space) if asked else ():
                logger.warning("trash_given_up_for_space", partition=str(log.topic_id_partition))
                if self._trash.get(log.topic_id_partition):
                    self.give_up(log.topic_id_partition)
                    await self.erase(log, 0)

    async def _apply_fates(self, logs: Collection[TrashedLog]) -> None:
        given_up = list(self.given_up)
        partitions = (*(log.topic_id_partition for log in logs), *given_up)
        fates = await self._ask({partition.topic_id for partition in partitions})
        for log in logs:
            if log.topic_id_partition.topic_id in fates.gone:
                await self.erase(log, log.delete_delay_ms)
        self.given_up.difference_update(each for each in given_up if each.topic_id in fates.gone)
        async with self._turn:
            await on_disk(self._trash.prove, fates.kept)


def _begin_use(log: TrashedLog) -> TrashedLog | None:
    """Notes that a log is open, and returns it as such. Returns None if its disk does not allow that. Blocks."""
    in_use = replace(log, is_clean=False, is_proven=True)
    has_room = log.log_dir.guard.online and not lacking_bytes(log.log_dir)
    return in_use if has_room and write_note(in_use) else None
