"""Erases the logs of deleted topics once the cluster no longer keeps them, or their disk is nearly full."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Container, Iterable
from typing import Final, NamedTuple, TypeAlias

import structlog
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.trash import LogTrash, TrashedLog
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.retention.file_cleaner import FileCleaner

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 10.0


class TopicFates(NamedTuple):
    """The cluster's answer about topics: `kept` are in its trash, and `gone` are deleted for good. All others exist."""

    kept: Collection[KafkaUuid]
    gone: Collection[KafkaUuid]


AskFates: TypeAlias = Callable[[Collection[KafkaUuid]], Awaitable[TopicFates]]


class TrashKeeper:
    """Owns a broker's `LogTrash`. Its owner enters `loop`, which makes no call while the trash is empty."""

    def __init__(self, ask: AskFates, cleaner: FileCleaner) -> None:
        self._ask = ask
        self._cleaner = cleaner
        self._trash = LogTrash()
        self._turn = asyncio.Lock()
        self.loop = SupervisedLoop("log_trash", self._erase_expired, interval_s=_INTERVAL_S)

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

    async def put_back(self, topic_id_partition: TopicIdPartition) -> LogDir | None:
        """Renames a partition's log into place if the trash has it, and returns its log dir.

        Raises:
            LogStorageError: The disk failed.
        """
        if not self._trash.has(topic_id_partition):
            return None
        async with self._turn:
            log_dir = await on_disk(self._trash.put_back, topic_id_partition)
        if log_dir is not None:
            logger.info("log_restored_from_trash", partition=str(topic_id_partition))
        return log_dir

    async def _erase_expired(self) -> None:
        if not (topic_ids := self._trash.topic_ids()):
            return
        # An answer says nothing about a log that is added while it is on its way.
        asked = self._trash.of_topics(topic_ids)
        try:
            fates = await self._ask(topic_ids)
            for log in asked:
                if log.topic_id_partition.topic_id in fates.gone:
                    await self._erase(log, log.delete_delay_ms)
            async with self._turn:
                await on_disk(self._trash.prove, fates.kept)
        finally:
            for log in await on_disk(self._trash.evictions_for_space):
                logger.warning("trash_given_up_for_space", partition=str(log.topic_id_partition))
                await self._erase(log, 0)

    async def _erase(self, log: TrashedLog, delay_ms: int) -> None:
        async with self._turn:
            if path := await on_disk(self._trash.give_up, log):
                self._cleaner.schedule([path], delay_ms)
