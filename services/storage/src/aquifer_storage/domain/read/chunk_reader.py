"""Reads verified chunks from memory or the store, with read-ahead.

`number` is a chunk's index in its segment, and a *position* is a byte position in the segment's
original log. A chunk is *demanded* if a caller waits for it, and *prefetched* otherwise. A *seek*
is a read that continues no earlier one.

A `ReadPlan` says what to load along with a chunk, in distances from `origin`, the position where
that chunk ends. A missing chunk within `trigger_bytes` starts a request of about `request_bytes`,
and loading stops at about `limit_bytes`. A `hint` is the next segment, if the caller knows it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial

from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import (
    CorruptSegmentError,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.manifest.store import segment_not_found
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.read.chunk_cache import ChunkCache, ChunkEntry, LoadedChunk
from aquifer_storage.domain.read.next_segments import NextSegments
from aquifer_storage.domain.read.read_ahead import ReadAhead, ReadPlan
from aquifer_storage.domain.read.readable_segment import ReadableSegment
from aquifer_storage.domain.read.stored_chunks import StoredChunks
from aquifer_storage.domain.store_speed import StoreSpeed

_RETRY_MS = 1_000
_SEGMENTS_AHEAD = 4


class ChunkReader:
    """Reads chunks of any segment; concurrent readers of one chunk share one read.

    A read continues and fills the cache even if its caller is cancelled. Read-ahead starts only
    while fewer than half of `max_requests()` are in flight, so a demanded chunk does not queue behind it.
    """

    def __init__(
        self,
        stored: StoredChunks,
        following: NextSegments,
        options: StorageOptions,
        *,
        speed: StoreSpeed,
        max_requests: Callable[[], float],
    ) -> None:
        self._stored = stored
        self._following = following
        self._options = options
        self._max_requests = max_requests
        self.cache = ChunkCache(options.chunk_cache_bytes)
        self._read_ahead = ReadAhead(options, speed)
        self._reads = TaskOwner()

    @property
    def is_far(self) -> bool:
        """Whether the store's latency is high enough to justify reading ahead after a seek."""
        return self._read_ahead.is_far

    @asynccontextmanager
    async def open(
        self,
        segment: ReadableSegment,
        number: int,
        wanted_end: int,
        *,
        is_bounded: bool = False,
        likely_bytes: int = 0,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncIterator[LoadedChunk]:
        """Loads a chunk if necessary, starts read-ahead, and keeps the chunk cached during the block.

        Args:
            wanted_end: The position in the log up to which the caller will read, exclusive.
            is_bounded: The caller wants nothing after `wanted_end`.
            likely_bytes: How much the caller will probably ask for after `wanted_end`. A seek loads
                those bytes with the same request.
            next_segment: The segment after this one, if known.

        Raises:
            CorruptSegmentError: The stored bytes are corrupt.
            RemoteResourceNotFoundError: The `.log` object is not in the store.
        """
        wanted_bytes = max(0, wanted_end - segment.end_position(number))
        plan = self._read_ahead.plan(
            segment.metadata.topic_id_partition,
            segment.offsets(number),
            chunk_bytes=segment.size_bytes(number),
            wanted_bytes=wanted_bytes,
            now_s=asyncio.get_running_loop().time(),
            is_cached=self.cache.find(segment.key(number)) is not None,
        )
        if not self._has_spare_requests():
            # A seek is normally split into several small requests. With many requests already in
            # flight, use full-size ones instead.
            plan = plan._replace(request_bytes=self._options.read_size_bytes)
        if plan.is_seek and self._options.read_ahead_bytes:
            plan = plan._replace(limit_bytes=max(plan.limit_bytes, wanted_bytes + likely_bytes))
        if is_bounded:
            # Start no request for chunks after `wanted_end`, or in the next segment.
            plan = plan._replace(
                trigger_bytes=min(plan.trigger_bytes, wanted_bytes), is_sequential=False
            )
        self._following.observe(segment, number, plan)
        entry = self._demand(segment, number, plan, next_segment)
        try:
            yield await shielded(entry.loaded)
        finally:
            self.cache.unpin(entry)

    async def load(
        self, segment: ReadableSegment, numbers: Sequence[int], memory_bytes: int
    ) -> int:
        """Preloads the leading chunks of `numbers`, which are adjacent, with at most one request.

        If the first chunk is already in memory or loading, it only waits for that chunk. Otherwise
        it loads about `memory_bytes` into memory. If not even one chunk fits there, it loads chunks
        into the disk cache instead.

        Returns:
            How many leading chunks it has dealt with; 0 if memory is full and there is no disk
            cache.

        Raises:
            CorruptSegmentError: The stored bytes are corrupt.
            RemoteResourceNotFoundError: The `.log` object is not in the store.
            RemoteStorageUnavailableError: The store does not respond.
        """
        entry = self.cache.find(segment.key(numbers[0]))
        size_bytes = min(memory_bytes, self._options.read_size_bytes)
        end = min(
            segment.table.start_position(numbers[0]) + size_bytes, segment.end_position(numbers[-1])
        )
        entries = self._reserve(segment, numbers[0], end) if entry is None else [entry]
        if not entries:  # Memory has no room, so use the disk cache.
            return await self._stored.hold(segment, numbers, self._options.read_size_bytes)
        if entry is None:
            self._begin(self._read(segment, entries), entries)
        await asyncio.gather(*(shielded(entry.loaded) for entry in entries))
        return len(entries)

    def forget(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Drop the chunks of a segment from memory."""
        self.cache.forget(metadata.segment_id.id)

    async def close(self) -> None:
        """End the reads in progress."""
        await self._following.close()
        await self._reads.cancel()

    def _demand(
        self,
        segment: ReadableSegment,
        number: int,
        plan: ReadPlan,
        hint: RemoteLogSegmentMetadata | None,
    ) -> ChunkEntry:
        """Returns a chunk's cache entry, after starting its read if necessary, and the read-ahead.

        The entry is pinned, which prevents its eviction until the caller unpins it.
        """
        entry = self.cache.find(segment.key(number))
        if entry is None:
            entry = self.cache.add(segment.key(number), segment.size_bytes(number))
            self.cache.pin(entry)
            self._begin(self._read_demanded(segment, entry, plan, hint), [entry])
            return entry
        self.cache.pin(entry)
        if plan.is_seek and entry.is_prefetching:
            self._overtake(segment, number, plan)
        self._prefetch(segment, segment.end_position(number), plan, hint)
        return entry

    def _overtake(self, segment: ReadableSegment, number: int, plan: ReadPlan) -> None:
        """Sends a second request for a seek's chunks, if they are stuck in a long prefetch request.

        A response delivers its chunks in order. If the chunk before `number` is still being
        prefetched too, the seek would probably have to wait for earlier chunks. Whichever of the
        two requests delivers a chunk first completes the chunk's entry.
        """
        preceding = self.cache.find(segment.key(number - 1))
        if preceding is None or not preceding.is_prefetching:
            return
        # Take chunk `number` and as many of the following chunks as one request of the plan covers.
        last_position = segment.end_position(number) - 1
        numbers = segment.table.chunks_between(
            last_position, last_position + min(plan.limit_bytes, self._options.read_size_bytes)
        )
        cached = (self.cache.find(segment.key(number)) for number in numbers)
        entries = [entry for entry in cached if entry is not None and entry.is_prefetching]
        for entry in entries:
            self.cache.end_prefetch(entry)
        self._begin(self._read(segment, entries), entries)

    def _has_spare_requests(self) -> bool:
        return 2 * (len(self._reads) + 1) <= self._max_requests()

    def _prefetch(
        self,
        segment: ReadableSegment,
        origin: int,
        plan: ReadPlan,
        hint: RemoteLogSegmentMetadata | None = None,
        depth: int = 0,
    ) -> None:
        """Starts requests for the missing chunks within the plan's trigger distance.

        If the reader is sequential or gave a hint, and the plan reaches past this segment, it
        continues in the next one, for at most `_SEGMENTS_AHEAD` segments.

        Args:
            origin: The reader's position relative to this segment's start. It is negative while the
                reader is still in an earlier segment.
            depth: How many segments this one is ahead of the reader's.
        """
        table = segment.table
        numbers = table.chunks_between(max(origin, 0), origin + plan.trigger_bytes - 1)
        for number in self.cache.missing(segment.metadata.segment_id.id, numbers):
            if not self._has_spare_requests():
                return
            entries = self._reserve(segment, number, _request_end(segment, number, origin, plan))
            if not entries:
                return
            self._begin(self._read(segment, entries), entries)
        origin -= table.data_size_bytes  # From here on it is relative to the next segment.
        may_enter_next = self._options.read_ahead_bytes and (plan.is_sequential or hint is not None)
        plan_reaches_next = origin + plan.limit_bytes > 0
        if may_enter_next and plan_reaches_next and depth < _SEGMENTS_AHEAD:
            prefetch_in_next = partial(self._prefetch, origin=origin, plan=plan, depth=depth + 1)
            # If the next segment's chunk table is not loaded yet, `find` returns None, loads the
            # table in the background, and then calls `prefetch_in_next` itself.
            next_segment = self._following.find(segment.metadata, hint, prefetch_in_next)
            if next_segment is not None:
                prefetch_in_next(next_segment)

    def _reserve(self, segment: ReadableSegment, first: int, end: int) -> list[ChunkEntry]:
        """Adds and returns prefetch entries for the chunks from number `first` up to position `end`.

        It stops early at a chunk that is already cached or loading, or when the cache has no space.
        """
        entries: list[ChunkEntry] = []
        for number in range(first, len(segment.table)):
            key = segment.key(number)
            if segment.table.start_position(number) >= end or self.cache.find(key) is not None:
                break
            entry = self.cache.add_ahead(key, segment.size_bytes(number))
            if entry is None:
                break
            entries.append(entry)
        return entries

    async def _read_demanded(
        self,
        segment: ReadableSegment,
        entry: ChunkEntry,
        plan: ReadPlan,
        hint: RemoteLogSegmentMetadata | None,
    ) -> None:
        """Read a requested chunk and, in the same request, those that follow."""
        await self.cache.wait_for_room(entry)
        number = entry.key.number
        origin = segment.end_position(number)
        following = self._reserve(segment, number + 1, _request_end(segment, number, origin, plan))
        self._prefetch(segment, origin, plan, hint)
        await self._read(segment, [entry, *following])

    async def _read(self, segment: ReadableSegment, entries: list[ChunkEntry]) -> None:
        """Read adjacent chunks with one request; each becomes available as it arrives."""
        try:
            async with asyncio.timeout(self._options.read_timeout_s):
                await self._read_all(segment, entries)
        except asyncio.CancelledError:
            self._fail(entries, _closing())
            raise
        except TimeoutError:
            self._fail(entries, _slow(segment.metadata, self._options.read_timeout_s))
        except RemoteResourceNotFoundError:
            self._fail(entries, segment_not_found(segment.metadata))
        except Exception as error:  # passed to all waiters
            self._fail(entries, error)

    async def _read_all(self, segment: ReadableSegment, entries: list[ChunkEntry]) -> None:
        """Reads the entries' chunks, and completes or fails each cache entry as its chunk arrives.

        Raises:
            RemoteStorageUnavailableError: The store's response ended before the last chunk.
        """
        waiting = {entry.key.number: entry for entry in entries}
        async with aclosing(self._stored.read(segment, list(waiting))) as chunks:
            async for number, chunk in chunks:
                entry = waiting.pop(number)
                if entry.loaded.done():  # Another request has delivered the chunk first.
                    continue
                if isinstance(chunk, CorruptSegmentError):
                    self.cache.fail(entry, chunk)
                else:
                    self.cache.complete(entry, chunk)
        if any(not entry.loaded.done() for entry in entries):
            raise RemoteStorageUnavailableError(
                f"the store's response for segment {segment.metadata.segment_id.id} was truncated",
                retry_after_ms=_RETRY_MS,
            )

    def _begin(self, work: Coroutine[None, None, None], entries: Sequence[ChunkEntry]) -> None:
        self._reads.start(work, lambda: self._fail(entries, _closing()))

    def _fail(self, entries: Sequence[ChunkEntry], error: Exception) -> None:
        for entry in entries:
            if not entry.loaded.done():
                self.cache.fail(entry, error)


def _request_end(segment: ReadableSegment, first: int, origin: int, plan: ReadPlan) -> int:
    """Returns the position at which a request that starts with chunk `first` should end.

    Normally the request ends after `request_bytes`, or at the plan's limit if that comes first.
    """
    start, segment_bytes = segment.table.start_position(first), segment.table.data_size_bytes
    end = min(start + plan.request_bytes, origin + plan.limit_bytes)
    if plan.is_seek and end > start:
        last_chunk = segment.table.chunks_between(start, end - 1)[-1]
        # A request that covers the trigger distance is the seek's last, because no missing chunk is
        # left to start another one. So it runs on to the plan's limit.
        if segment.end_position(last_chunk) >= origin + plan.trigger_bytes:
            return origin + plan.limit_bytes
    # If the rest of the segment is under a third of this request's size, including that rest saves
    # a sequential reader one request.
    if plan.is_sequential and 3 * (segment_bytes - end) < end - start:
        return segment_bytes
    return end


def _closing() -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError("the service is shutting down", retry_after_ms=_RETRY_MS)


def _slow(metadata: RemoteLogSegmentMetadata, timeout_s: float) -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(
        f"the store did not return a chunk of segment {metadata.segment_id.id} within {timeout_s} s",
        retry_after_ms=_RETRY_MS,
    )
