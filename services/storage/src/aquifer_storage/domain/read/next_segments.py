"""Finds and opens the segment that a sequential reader reaches next.

To *open* a segment is to load its chunk table. A *hint* is the next segment as the caller names it.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from cachetools import TTLCache

from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.read.chunk_tables import ChunkTables
from aquifer_storage.domain.read.read_ahead import ReadPlan
from aquifer_storage.domain.read.readable_segment import ReadableSegment

logger = structlog.get_logger(__name__)

_MAX_SEGMENTS: Final = 10_000
_TTL_S: Final = 60.0
_SHARED_TTL_S: Final = 600.0


class NextSegments:
    """Finds the next segment from the caller's hint, or else by listing the store, since Apache Kafka gives no hint.

    The result only steers read-ahead. Chunks are cached by segment id, so a wrong guess wastes
    requests but is never served.
    """

    def __init__(self, manifests: ManifestStore, tables: ChunkTables) -> None:
        self._manifests = manifests
        self._tables = tables
        # By segment id, the segment after it; None while that is being searched, or if none exists.
        self._next: TTLCache[KafkaUuid, RemoteLogSegmentMetadata | None] = TTLCache(
            _MAX_SEGMENTS, _TTL_S
        )
        # The offset at which a partition's sequential reader should enter the next segment.
        self._expected_offsets: TTLCache[TopicIdPartition, int] = TTLCache(
            _MAX_SEGMENTS, _SHARED_TTL_S
        )
        # The partitions whose reader gets some of its segments from other storage services.
        self._served_by_others: TTLCache[TopicIdPartition, bool] = TTLCache(
            _MAX_SEGMENTS, _SHARED_TTL_S
        )
        self._tasks = TaskOwner()

    def observe(self, segment: ReadableSegment, number: int, plan: ReadPlan) -> None:
        """Notes the read of chunk `number`, to detect a sequential reader that skips whole segments.

        When a sequential reader reaches a segment's last chunk, it is expected at the next offset.
        If it then appears at the start of a later segment, other storage services must have served
        the segments in between. `find` then stops looking ahead in that partition for a while.
        """
        metadata = segment.metadata
        partition, start = metadata.topic_id_partition, metadata.start_offset
        if plan.is_sequential and number + 1 == len(segment.table):
            self._expected_offsets[partition] = metadata.end_offset + 1
        elif plan.is_seek and number == 0 and start > self._expected_offsets.get(partition, start):
            self._served_by_others[partition] = True

    def find(
        self,
        metadata: RemoteLogSegmentMetadata,
        hint: RemoteLogSegmentMetadata | None,
        on_opened: Callable[[ReadableSegment], None],
    ) -> ReadableSegment | None:
        """Returns the segment after `metadata` if it is already open, and otherwise None.

        The first call for a segment starts opening the next one in the background, which ends with
        a call of `on_opened`. That is repeated only after a minute, or when the hint changes.

        It does nothing for a partition whose segments are partly served by other storage services,
        because the next segment may be read there.
        """
        if metadata.topic_id_partition in self._served_by_others:
            return None
        key = metadata.segment_id.id
        known = self._next.get(key)
        is_new_hint = hint is not None and (known is None or known.segment_id != hint.segment_id)
        if is_new_hint or key not in self._next:
            self._next[key] = hint
            self._tasks.start(self._open(metadata, hint, on_opened))
            return None
        return None if known is None else self._tables.peek(known)

    async def close(self) -> None:
        """Cancel searches in progress."""
        await self._tasks.cancel()

    async def _open(
        self,
        metadata: RemoteLogSegmentMetadata,
        hint: RemoteLogSegmentMetadata | None,
        on_opened: Callable[[ReadableSegment], None],
    ) -> None:
        """Opens the hinted or else the listed next segment, and passes it to `on_opened`.

        Without a hint the reader is probably Apache Kafka, so the segment's indexes are prefetched
        too.
        """
        try:
            if (following := hint or await self._search(metadata)) is not None:
                self._next[metadata.segment_id.id] = following
                on_opened(await self._tables.get(following, with_indexes=hint is None))
        except AquiferError as error:  # The reader gets the error if it reaches that segment.
            logger.info(
                "read_ahead_failed", segment_id=str(metadata.segment_id), error=error.message
            )

    async def _search(self, metadata: RemoteLogSegmentMetadata) -> RemoteLogSegmentMetadata | None:
        manifest = await self._manifests.following(metadata)
        if manifest is None:
            return None
        return replace(manifest.metadata, custom_metadata=manifest.custom_metadata)
