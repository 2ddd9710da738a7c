"""Loads and caches the chunk tables (remote log indexes) of segments."""

import structlog
from aquifer_core.concurrency.loading_cache import LoadingCache
from aquifer_core.errors import CorruptDataError, CorruptSegmentError, RemoteResourceNotFoundError
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndex
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.manifest.custom_metadata import decode_chunks, decode_location
from aquifer_storage.domain.manifest.index_bundle import opened_part
from aquifer_storage.domain.manifest.model import BundlePart
from aquifer_storage.domain.read.index_parts import IndexParts
from aquifer_storage.domain.read.opened_segments import OpenedSegments
from aquifer_storage.domain.read.readable_segment import ReadableSegment
from aquifer_storage.domain.transform.chunk_transform import SegmentTransform

logger = structlog.get_logger(__name__)


class ChunkTables:
    """Loads chunk tables, with an LRU cache.

    A segment's custom metadata holds a short table inline, or its location for a single read. Otherwise the
    manifest is used, as it always is for encrypted segments, since it has the data key.
    """

    def __init__(self, parts: IndexParts, opened: OpenedSegments, capacity_chunks: int) -> None:
        self._parts = parts
        self._opened = opened
        self._cache: LoadingCache[RemoteLogSegmentId, ReadableSegment] = LoadingCache(
            capacity_chunks, weigh=lambda segment: len(segment.table) + 1
        )

    async def get(
        self, metadata: RemoteLogSegmentMetadata, *, with_indexes: bool = False
    ) -> ReadableSegment:
        """Return a segment with its chunk table; `with_indexes` also prefetches the broker's indexes.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store.
            CorruptSegmentError: the table is corrupt or not this segment's.
            PreconditionError: the key that wrapped the segment's data key is missing.
        """
        if with_indexes:
            self._parts.prefetch(metadata)
        return await self._cache.get(metadata.segment_id, lambda: self._load(metadata))

    def prefetch(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Start loading the broker's indexes and the chunk table."""
        self._parts.prefetch(metadata)
        self._cache.prefetch(metadata.segment_id, lambda: self._load(metadata))

    def peek(self, metadata: RemoteLogSegmentMetadata) -> ReadableSegment | None:
        """Return a segment only if its table is in memory."""
        return self._cache.peek(metadata.segment_id)

    def forget(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Drop a table from memory."""
        self._cache.forget(metadata.segment_id)
        self._parts.forget(metadata)

    async def close(self) -> None:
        """End the reads in progress."""
        await self._cache.close()
        await self._parts.close()

    async def _load(self, metadata: RemoteLogSegmentMetadata) -> ReadableSegment:
        try:
            return await self._read(metadata)
        except CorruptDataError:
            self._parts.forget(metadata)  # a retry must reach the store
            raise

    async def _read(self, metadata: RemoteLogSegmentMetadata) -> ReadableSegment:
        """Reads a segment's chunk table by the cheapest way that works.

        It tries the table inside the custom metadata, then the location that the custom metadata
        gives, and finally the manifest.
        """
        if (embedded := decode_chunks(metadata)) is not None:
            return _unencrypted(metadata, embedded)
        location = decode_location(metadata.custom_metadata)
        if location is not None:
            try:
                data = await self._parts.read(metadata, location.position, location.size_bytes)
                return _unencrypted(metadata, parse_table(metadata, data))
            except (CorruptDataError, RemoteResourceNotFoundError) as error:
                # The custom metadata may be wrong, so fall back to the manifest.
                logger.warning(
                    "chunk_table_is_not_where_custom_metadata_says",
                    segment_id=str(metadata.segment_id),
                    error=error.message,
                )
        else:
            # Start reading the index bundle while the manifest is on its way.
            self._parts.prefetch(metadata)
        opened = await self._opened.get(metadata)
        part = opened.manifest.parts[BundlePart.REMOTE_LOG_INDEX]
        stored = await self._parts.get(metadata, opened.manifest, part)
        data = opened_part(opened.transform, BundlePart.REMOTE_LOG_INDEX, part, stored)
        if opened.manifest.origin is not None:
            # A segment restored from the trash has its chunks under the deleted segment's id.
            metadata = opened.manifest.data_metadata
        table = parse_table(metadata, data)
        return ReadableSegment(metadata=metadata, table=table, transform=opened.transform)


def _unencrypted(metadata: RemoteLogSegmentMetadata, table: RemoteLogIndex) -> ReadableSegment:
    """Return a segment whose table was found without the manifest, and so without a cipher."""
    if any(entry.data_id.is_encrypted for entry in table.entries):
        raise _corrupt(metadata, "chunks are encrypted, but the remote log index is not")
    transform = SegmentTransform(segment_id=metadata.segment_id.id)
    return ReadableSegment(metadata=metadata, table=table, transform=transform)


def parse_table(metadata: RemoteLogSegmentMetadata, data: bytes) -> RemoteLogIndex:
    """Parses a chunk table, and checks that it describes this segment's whole log without gaps.

    Raises:
        CorruptSegmentError: The table is corrupt or another segment's.
    """
    segment_id = metadata.segment_id.id
    try:
        table = RemoteLogIndex.parse(data)
    except CorruptDataError as error:
        raise _corrupt(metadata, error.message) from error
    if any(entry.data_id.segment_id != segment_id for entry in table.entries):
        raise _corrupt(metadata, "the remote log index belongs to another segment")
    if table.data_size_bytes != metadata.segment_size_bytes:
        raise _corrupt(
            metadata,
            f"the remote log index covers {table.data_size_bytes} bytes of a log of {metadata.segment_size_bytes}",
        )
    position = 0
    for number, entry in enumerate(table.entries):
        if entry.data_id.position != position:
            raise _corrupt(metadata, f"chunk {number} does not follow the one before it")
        position += entry.data_id.stored_length_bytes
    return table


def _corrupt(metadata: RemoteLogSegmentMetadata, what: str) -> CorruptSegmentError:
    segment_id = str(metadata.segment_id.id)
    return CorruptSegmentError(f"segment {segment_id}: {what}", metadata={"segmentId": segment_id})
