"""Reads and verifies stored chunks from the disk cache or the store."""

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from itertools import pairwise

import structlog
from aquifer_core.errors import CorruptSegmentError

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.ports import HeldChunks, ObjectStore
from aquifer_storage.domain.read.readable_segment import ReadableSegment

logger = structlog.get_logger(__name__)


class StoredChunks:
    """Reads chunks, and caches verified ones on disk.

    The disk cache holds the stored bytes, encrypted if they are in the store. They are verified the same way;
    a corrupt entry is dropped and read again.
    """

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        threads: CpuThreads,
        disk_cache: HeldChunks | None,
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._threads = threads
        self._disk_cache = disk_cache

    async def read(
        self, segment: ReadableSegment, numbers: Sequence[int]
    ) -> AsyncGenerator[tuple[int, bytes | CorruptSegmentError]]:
        """Yields each chunk's number with its original bytes or its error, as the chunks arrive.

        Chunks in the disk cache come first. Adjacent chunks that are not on disk are read with one
        request. If the store's response ends early, its remaining chunks are not yielded.

        Raises:
            RemoteStorageUnavailableError: The store does not respond.
            RemoteResourceNotFoundError: The `.log` object is not in the store.
        """
        missing: list[int] = []
        for number in numbers:
            if (chunk := await self._from_disk(segment, number)) is None:
                missing.append(number)
            else:
                yield number, chunk
        for run in _runs(missing):
            async with aclosing(self._from_store(segment, run)) as chunks:
                async for result in chunks:
                    yield result

    async def hold(self, segment: ReadableSegment, numbers: Sequence[int], size_bytes: int) -> int:
        """Loads the leading chunks of `numbers` into the disk cache, until they reach `size_bytes`.

        Returns how many chunks that is, or 0 if there is no disk cache.

        Raises:
            CorruptSegmentError: A chunk is corrupt.
            RemoteStorageUnavailableError: The store does not respond.
            RemoteResourceNotFoundError: The `.log` object is not in the store.
        """
        if self._disk_cache is None:
            return 0
        leading: list[int] = []
        for number in numbers:
            leading.append(number)
            size_bytes -= segment.size_bytes(number)
            if size_bytes <= 0:
                break
        async with aclosing(self.read(segment, leading)) as chunks:
            async for _, chunk in chunks:
                if isinstance(chunk, CorruptSegmentError):
                    raise chunk
        return len(leading)

    async def _from_disk(self, segment: ReadableSegment, number: int) -> bytes | None:
        """Returns a chunk's original bytes from the disk cache; None if it is absent or corrupt."""
        if self._disk_cache is None:
            return None
        key = segment.key(number)
        data = await self._disk_cache.get(key)
        if data is None:
            return None
        try:
            return await self._verified(segment, number, data)
        except CorruptSegmentError as error:
            logger.warning("held_chunk_is_damaged", error=error.message, **error.metadata)
            await self._disk_cache.drop(key)
            return None

    async def _from_store(
        self, segment: ReadableSegment, numbers: Sequence[int]
    ) -> AsyncGenerator[tuple[int, bytes | CorruptSegmentError]]:
        """Reads adjacent chunks with one request, and yields each number with the bytes or the error.

        Intact chunks also go into the disk cache, in their stored form.
        """
        data_ids = [segment.table.entries[number].data_id for number in numbers]
        lengths = [data_id.stored_length_bytes for data_id in data_ids]
        key = self._keys.of(segment.metadata).log
        async with aclosing(self._objects.read(key, data_ids[0].position, lengths)) as pieces:
            waiting = iter(numbers)
            async for data in pieces:
                number = next(waiting)
                try:
                    chunk = await self._verified(segment, number, data)
                except CorruptSegmentError as error:
                    logger.error("chunk_is_damaged", error=error.message, **error.metadata)
                    yield number, error
                else:
                    if self._disk_cache is not None:
                        self._disk_cache.put(segment.key(number), data)
                    yield number, chunk

    async def _verified(self, segment: ReadableSegment, number: int, data: bytes) -> bytes:
        if not segment.is_transformed(number):
            return segment.verified_chunk(number, data)
        return await self._threads.run(segment.verified_chunk, number, data)


def _runs(numbers: Sequence[int]) -> Iterator[Sequence[int]]:
    """Splits ascending numbers into consecutive runs: [1, 2, 5, 6, 9] gives [1, 2], [5, 6], [9]."""
    cuts = [
        place
        for place, (previous, number) in enumerate(pairwise(numbers), 1)
        if number != previous + 1
    ]
    for start, end in pairwise([0, *cuts, len(numbers)]):
        if end > start:
            yield numbers[start:end]
