"""Finishes the segment deletions that Apache Kafka started and gave up.

On topic deletion Kafka moves every segment to DELETE_SEGMENT_STARTED, tries once and never retries.
That state cannot be undone, so it proves that a segment is unwanted.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from aquifer_core.bounds.services import DELETED_SEGMENTS
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_storage.domain.maintenance.metadata_view import MetadataView

_SEGMENTS_AT_ONCE: Final = 96
_WRITES_AT_ONCE: Final = 4
_KEEP_ENTRY_MS: Final = 7 * 24 * 3600 * 1000
"""A segment without objects of ours may be another plugin's, and Kafka needs its entry to retry there."""


class StalledDeletions:
    """Finishes stalled deletions.

    Every step is idempotent, so brokers and other replicas may do the same concurrently.
    """

    def __init__(
        self,
        metadata: MetadataView,
        delete: Callable[[RemoteLogSegmentMetadata], Awaitable[bool]],
        clock: Clock,
        *,
        min_age_s: float,
    ) -> None:
        """`delete` deletes a segment's objects and returns whether there were any of ours."""
        self._metadata = metadata
        self._delete = delete
        self._clock = clock
        self._min_age_ms = int(min_age_s * 1000)
        # Stalled segment -> whether `delete` found objects of ours. A segment can stay stalled for
        # days, and this keeps `delete` from being called for it in every run.
        self._was_ours: dict[RemoteLogSegmentId, bool] = {}
        self._deletions = asyncio.Semaphore(_SEGMENTS_AT_ONCE)
        self._writes = asyncio.Semaphore(_WRITES_AT_ONCE)

    async def finish(self) -> None:
        """Finish all stalled deletions. A failure is raised after the other segments were tried."""
        listed = set()
        page: list[RemoteLogSegmentMetadata] = []
        failure: AquiferError | None = None
        async for segment in self._metadata.stalled_deletions(self._min_age_ms):
            listed.add(segment.segment_id)
            page.append(segment)
            is_page_full = len(page) == DELETED_SEGMENTS.most
            if is_page_full:
                # Remember the page's error, if any, and begin a new page.
                failure, page = await self._finish_page(page) or failure, []
        failure = await self._finish_page(page) or failure
        # Forget the results for segments whose deletion is not stalled any more.
        self._was_ours = {key: value for key, value in self._was_ours.items() if key in listed}
        if failure is not None:
            raise failure

    async def _finish_page(self, page: Sequence[RemoteLogSegmentMetadata]) -> AquiferError | None:
        """Finishes a page's deletions, partitions concurrently, and returns the first error or None."""
        partitions: dict[TopicIdPartition, list[RemoteLogSegmentMetadata]] = defaultdict(list)
        for segment in page:
            partitions[segment.topic_id_partition].append(segment)
        try:
            await gather_all(map(self._finish_partition, partitions.values()))
        except AquiferError as error:
            return error
        return None

    async def _finish_partition(self, segments: Sequence[RemoteLogSegmentMetadata]) -> None:
        """Deletes the objects of one partition's segments, and records the deletions as finished.

        A segment without objects of ours may belong to another tiered storage plugin, where Kafka
        needs its metadata to retry. So its deletion is recorded only after `_KEEP_ENTRY_MS`. If one
        deletion fails, the completed ones are still recorded.
        """
        done: list[RemoteLogSegmentMetadata] = []

        async def delete(segment: RemoteLogSegmentMetadata) -> None:
            if segment.segment_id not in self._was_ours:
                async with self._deletions:
                    self._was_ours[segment.segment_id] = await self._delete(segment)
            age_ms = self._clock.now_ms() - segment.event_timestamp_ms
            if self._was_ours[segment.segment_id] or age_ms > _KEEP_ENTRY_MS:
                done.append(segment)

        try:
            await gather_all(map(delete, segments))
        except AquiferError:
            await self._record(done)
            raise
        await self._record(done)

    async def _record(self, segments: Sequence[RemoteLogSegmentMetadata]) -> None:
        """Moves segments of one partition to DELETE_SEGMENT_FINISHED in metadata.

        It tries one call for all of them, and updates them one by one if that call is declined.
        """
        if not segments:
            return
        step = DeletionStep(
            state=RemoteLogSegmentState.DELETE_SEGMENT_FINISHED,
            reason="stalled deletion",
            event_timestamp_ms=self._clock.now_ms(),
        )
        ids = [segment.segment_id.id for segment in segments]
        async with self._writes:
            if not await self._metadata.record_deletions(segments[0].topic_id_partition, ids, step):
                for segment in segments:
                    await self._metadata.update(step.update_of(segment))
