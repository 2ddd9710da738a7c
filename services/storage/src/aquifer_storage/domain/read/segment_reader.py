"""Reads segments: ranges of positions, whole record batches, indexes."""

from collections.abc import AsyncGenerator
from typing import Final

from aquifer_core.errors import (
    CorruptSegmentError,
    ErrorReason,
    InvalidRequestError,
    OffsetOutOfRangeError,
    PositionOutOfRangeError,
    RemoteResourceNotFoundError,
)
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.manifest.index_bundle import PART_OF_INDEX, opened_part
from aquifer_storage.domain.read.chunk_reader import ChunkReader
from aquifer_storage.domain.read.chunk_tables import ChunkTables
from aquifer_storage.domain.read.index_parts import IndexParts
from aquifer_storage.domain.read.opened_segments import OpenedSegments
from aquifer_storage.domain.read.seek_index import with_chunk_starts

_FETCH_BYTES: Final = 1 << 20
"""The default `max.partition.fetch.bytes`."""


def check_position_range(start_position: int, end_position: int | None) -> None:
    """Raise `InvalidRequestError` if the range starts below 0 or ends before its start."""
    if start_position < 0 or (end_position is not None and end_position < start_position):
        raise InvalidRequestError(
            f"invalid position range {start_position} to {end_position}",
            reason=ErrorReason.INVALID_OFFSET_RANGE,
        )


class SegmentReader:
    """Implements the read methods of `RemoteStorageManager`."""

    def __init__(
        self,
        parts: IndexParts,
        opened: OpenedSegments,
        tables: ChunkTables,
        chunks: ChunkReader,
        *,
        threads: CpuThreads,
    ) -> None:
        self._parts = parts
        self._opened = opened
        self._tables = tables
        self._chunks = chunks
        self._threads = threads

    async def fetch_log_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int,
        end_position: int | None,
        *,
        may_continue: bool = False,
    ) -> AsyncGenerator[memoryview]:
        """Yields the bytes of the log in a range of positions, chunk by chunk.

        Args:
            end_position: The last position, inclusive; None for the end of the segment.
            may_continue: The caller may go on to read past `end_position`, so read ahead of it.
        """
        check_position_range(start_position, end_position)
        segment = await self._tables.get(metadata)
        size_bytes = segment.table.data_size_bytes
        if start_position == size_bytes:
            return
        if start_position > size_bytes:
            raise PositionOutOfRangeError(
                f"position {start_position} is past the end of segment {metadata.segment_id.id}, "
                f"which has {size_bytes} bytes",
                metadata={"position": str(start_position), "sizeBytes": str(size_bytes)},
            )
        end = size_bytes if end_position is None else min(end_position + 1, size_bytes)
        chunk_numbers = segment.table.chunks_between(start_position, end - 1)
        # `wanted_end` only steers read-ahead. It is how far the caller is expected to read.
        wanted_end = end
        is_bounded = end_position is not None and not may_continue
        if not is_bounded and (end_position is None or self._chunks.is_far):
            # Apache Kafka does not say where it will stop, so estimate that. Its offset index may
            # point one batch early, so Kafka skips up to one batch, and then reads one fetch. The
            # estimate of that fetch is at most four chunks.
            after_skipped_batch = min(
                segment.end_position(chunk_numbers[0]), start_position + _FETCH_BYTES
            )
            wanted_end = after_skipped_batch + min(
                _FETCH_BYTES, 4 * segment.size_bytes(chunk_numbers[0])
            )
        # A second fetch is likely: a consumer sends it before its program sees the first record.
        likely_bytes = min(_FETCH_BYTES, end - start_position) if may_continue else 0
        for number in chunk_numbers:
            chunk_start = segment.table.start_position(number)
            async with self._chunks.open(
                segment, number, wanted_end, is_bounded=is_bounded, likely_bytes=likely_bytes
            ) as chunk:
                start_in_chunk = max(start_position - chunk_start, 0)
                yield memoryview(chunk.data)[start_in_chunk : end - chunk_start]

    async def fetch_records(
        self,
        metadata: RemoteLogSegmentMetadata,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncGenerator[tuple[int, memoryview]]:
        """Yields whole record batches, at most `max_bytes` in all, as (position in the log, bytes).

        It starts at the batch that holds `fetch_offset`, or at the next one if none does, and
        yields one piece per chunk.

        Args:
            min_one_batch: Yield the first batch even if it is larger than `max_bytes`.
            next_segment: The segment after this one, if known, for read-ahead.
        """
        if max_bytes <= 0:
            raise InvalidRequestError(f"max_bytes is {max_bytes}; it must be positive")
        if not metadata.start_offset <= fetch_offset <= metadata.end_offset:
            raise OffsetOutOfRangeError(
                f"offset {fetch_offset} is outside segment {metadata.segment_id.id}, "
                f"which holds {metadata.start_offset} to {metadata.end_offset}",
                metadata={"offset": str(fetch_offset)},
            )
        segment = await self._tables.get(metadata)
        table = segment.table
        chunk_number = table.find_by_offset(fetch_offset)
        left_bytes = max_bytes
        while chunk_number is not None and chunk_number < len(table) and left_bytes > 0:
            wanted_end = table.start_position(chunk_number) + left_bytes
            if fetch_offset > table.entries[chunk_number].first_offset:
                # The offset may be near the chunk's end, so ask for one chunk more. A second round
                # trip would cost more than that.
                wanted_end += segment.size_bytes(chunk_number)
            async with self._chunks.open(
                segment, chunk_number, wanted_end, next_segment=next_segment
            ) as chunk:
                start, end = chunk.batches.choose(
                    fetch_offset,
                    left_bytes,
                    # Only the very first batch may exceed the limit.
                    min_one_batch=min_one_batch and left_bytes == max_bytes,
                )
                if end > start:
                    yield (
                        table.start_position(chunk_number) + start,
                        memoryview(chunk.data)[start:end],
                    )
                if end < len(chunk.data):  # The next batch does not fit.
                    return
            left_bytes -= end - start
            chunk_number += 1

    async def fetch_seek_index(self, metadata: RemoteLogSegmentMetadata) -> bytes:
        """Return the offset index with the first offsets of the chunks."""
        data = await self.fetch_index(metadata, IndexType.OFFSET)
        table = (await self._tables.get(metadata)).table
        return await self._threads.run(with_chunk_starts, data, metadata.start_offset, table)

    async def fetch_index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        """Returns a whole index, decrypted if necessary and checked against the manifest."""
        if index_type is IndexType.OFFSET:  # Kafka goes on to read the other indexes and the log
            self._tables.prefetch(metadata)
        opened = await self._opened.get(metadata)
        part = PART_OF_INDEX[index_type]
        location = opened.manifest.parts.get(part)
        if location is None:
            raise RemoteResourceNotFoundError(
                f"segment {metadata.segment_id.id} has no {part}",
                reason=ErrorReason.INDEX_NOT_FOUND,
                metadata={"segmentId": str(metadata.segment_id.id), "indexType": index_type.name},
            )
        data = await self._parts.get(metadata, opened.manifest, location)
        try:
            return await self._threads.run(opened_part, opened.transform, part, location, data)
        except CorruptSegmentError:
            self._parts.forget(metadata)  # a retry must reach the store
            raise
