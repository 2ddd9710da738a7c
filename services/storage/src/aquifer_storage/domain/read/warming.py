"""Preloads chunks into the caches."""

from collections.abc import AsyncGenerator
from dataclasses import dataclass

from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.read.chunk_reader import ChunkReader
from aquifer_storage.domain.read.chunk_tables import ChunkTables
from aquifer_storage.domain.read.segment_reader import check_position_range


@dataclass(frozen=True, slots=True, kw_only=True)
class WarmProgress:
    """Progress of cache warming.

    Attributes:
        warmed_bytes: original bytes of the chunks that are cached now.
        total_bytes: original bytes of all chunks of the range.
        done: the range is loaded, or the caches are full.
    """

    warmed_bytes: int
    total_bytes: int
    done: bool = False


class SegmentWarmer:
    """Loads the chunks of a range into the caches, within their budgets."""

    def __init__(self, tables: ChunkTables, chunks: ChunkReader) -> None:
        self._tables = tables
        self._chunks = chunks

    async def warm(
        self, metadata: RemoteLogSegmentMetadata, start_position: int, end_position: int | None
    ) -> AsyncGenerator[WarmProgress]:
        """Loads the chunks of a range of positions into the caches, and yields the progress.

        The first chunks go into memory, up to half the memory cache, and the rest to the disk
        cache. Without a disk cache it stops there. `end_position` is inclusive, and None means the
        segment's end.

        Raises:
            InvalidRequestError: The range is invalid.
            RemoteResourceNotFoundError: The segment is not in the store.
            CorruptSegmentError: A chunk is corrupt.
        """
        check_position_range(start_position, end_position)
        segment = await self._tables.get(metadata)
        size_bytes = segment.table.data_size_bytes
        end = size_bytes - 1 if end_position is None else min(end_position, size_bytes - 1)
        remaining_chunks = (
            segment.table.chunks_between(start_position, end) if start_position <= end else ()
        )
        total_bytes = sum(map(segment.size_bytes, remaining_chunks))
        warmed_bytes = 0
        memory_bytes = self._chunks.cache.capacity_bytes // 2
        while remaining_chunks:
            loaded_count = await self._chunks.load(
                segment, remaining_chunks, memory_bytes - warmed_bytes
            )
            if not loaded_count:  # Memory is full, and there is no disk cache.
                break
            warmed_bytes += sum(map(segment.size_bytes, remaining_chunks[:loaded_count]))
            remaining_chunks = remaining_chunks[loaded_count:]
            yield WarmProgress(warmed_bytes=warmed_bytes, total_bytes=total_bytes)
        yield WarmProgress(warmed_bytes=warmed_bytes, total_bytes=total_bytes, done=True)
