"""Schedules the partition deletions recorded in metadata (KIP-405).

Deletion state lives only in metadata, so a restarted manager resumes from there, and several
managers can safely work on the same deletion.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Final

import structlog
from aquifer_core.errors import InvalidStateTransitionError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemotePartitionDeleteMetadata
from aquifer_core.state import RemotePartitionDeleteState

from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType

logger = structlog.get_logger(__name__)

_MARKS_AT_ONCE: Final = 8


class PartitionDeletions:
    """Marks partitions for deletion, and schedules a task for each marked partition.

    `schedule` adds a task that is due now, unless it exists.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        schedule: Callable[[TaskKey], None],
        *,
        clock: Clock,
    ) -> None:
        self._metadata = metadata
        self._schedule = schedule
        self._clock = clock

    async def begin(self, broker_id: int, partitions: Sequence[TopicIdPartition]) -> None:
        """Durably marks a broker's partitions for deletion. Idempotent.

        Metadata decides which deletions are due, since a recent one can still be undone.

        Raises:
            RemoteStorageUnavailableError: metadata does not respond; some may be marked.
        """
        slots = asyncio.Semaphore(_MARKS_AT_ONCE)

        async def mark(tip: TopicIdPartition) -> None:
            async with slots:
                await self._mark(broker_id, tip)

        marks = [asyncio.create_task(mark(tip)) for tip in partitions]
        try:
            await asyncio.gather(*marks)
        finally:
            for task in marks:
                task.cancel()
            await asyncio.gather(*marks, return_exceptions=True)
        await self.schedule_marked()

    async def schedule_marked(self) -> None:
        """Schedules a task for each unfinished deletion; called periodically.

        Raises:
            RemoteStorageUnavailableError: metadata does not respond; the next poll finds the same.
        """
        async with closing(self._metadata.list_partition_deletions()) as listing:
            tasks = [
                TaskKey(deletion.topic_id_partition, TaskType.PARTITION_DELETION)
                async for deletion in listing
            ]
        # Every manager finds the same deletions. In the same order, they would repeat each other's requests.
        random.shuffle(tasks)
        for task in tasks:
            self._schedule(task)
        if tasks:
            logger.debug("partition_deletions_found", partitions=len(tasks))

    async def _mark(self, broker_id: int, tip: TopicIdPartition) -> None:
        """Marks a partition for deletion in metadata, unless its deletion has already gone further."""
        step = RemotePartitionDeleteMetadata(
            topic_id_partition=tip,
            state=RemotePartitionDeleteState.DELETE_PARTITION_MARKED,
            event_timestamp_ms=self._clock.now_ms(),
            broker_id=broker_id,
        )
        try:
            await self._metadata.put_remote_partition_delete_metadata(step)
        except InvalidStateTransitionError:
            logger.debug("partition_deletion_is_further", topic=tip.topic, partition=tip.partition)
