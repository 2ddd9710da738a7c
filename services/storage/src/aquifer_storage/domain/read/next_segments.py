"""Finds and opens the segment that a sequential reader reaches next."""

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
        self._next: TTLCache[KafkaUuid, RemoteLogSegmentMetadata | None] = TTLCache(
            _MAX_SEGMENTS, _TTL_S
        )
        self._expected: TTLCache[TopicIdPartition, int] = TTLCache(_MAX_SEGMENTS, _SHARED_TTL_S)
        self._shared: TTLCache[TopicIdPartition, bool] = TTLCache(_MAX_SEGMENTS, _SHARED_TTL_S)
        self._tasks = TaskOwner()

    def observe(self, segment: ReadableSegment, number: int, plan: ReadPlan) -> None:
        """Note a read. If a sequential reader skips whole segments, other replicas serve those, and `find` stops."""
        metadata = segment.metadata
        partition, start = metadata.topic_id_partition, metadata.start_offset
        if plan.is_sequential and number + 1 == len(segment.table):
            self._expected[partition] = metadata.end_offset + 1
        elif plan.is_seek and number == 0 and start > self._expected.get(partition, start):
            self._shared[partition] = True

    def find(
        self,
        metadata: RemoteLogSegmentMetadata,
        hint: RemoteLogSegmentMetadata | None,
        on_opened: Callable[[ReadableSegment], None],
    ) -> ReadableSegment | None:
        """Return the next segment if it is open. Otherwise open it in the background, once a minute at most."""
        if metadata.topic_id_partition in self._shared:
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
        try:
            if (following := hint or await self._search(metadata)) is not None:
                self._next[metadata.segment_id.id] = following
                on_opened(await self._tables.get(following, with_indexes=hint is None))
        except AquiferError as error:  # the reader gets the error itself if it arrives there
            logger.info(
                "read_ahead_failed", segment_id=str(metadata.segment_id), error=error.message
            )

    async def _search(self, metadata: RemoteLogSegmentMetadata) -> RemoteLogSegmentMetadata | None:
        manifest = await self._manifests.following(metadata)
        if manifest is None:
            return None
        return replace(manifest.metadata, custom_metadata=manifest.custom_metadata)
