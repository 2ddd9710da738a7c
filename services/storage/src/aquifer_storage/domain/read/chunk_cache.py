"""In-memory chunk cache with a byte budget."""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from aquifer_core.ids import KafkaUuid

from aquifer_storage.domain.read.batch_range import ChunkBatches


class ChunkKey(NamedTuple):
    """Identifies a chunk."""

    segment_id: KafkaUuid
    number: int


class LoadedChunk(NamedTuple):
    """The original bytes of a chunk, and where its batches are."""

    data: bytes
    batches: ChunkBatches


@dataclass(slots=True, eq=False)
class ChunkEntry:
    """A cached or loading chunk.

    Attributes:
        loaded: the chunk, or the error of its load.
        pins: readers that use it or wait for it; a pinned chunk stays.
        has_room: whether its bytes are counted.
        is_prefetching: being loaded ahead of its readers.
        is_awaited: loaded ahead, not read yet, and not passed over for eviction yet.
    """

    key: ChunkKey
    size_bytes: int
    loaded: asyncio.Future[LoadedChunk]
    pins: int = 0
    has_room: bool = False
    is_prefetching: bool = False
    is_awaited: bool = False


class ChunkCache:
    """Caches chunks within a byte capacity that includes chunks being loaded.

    Unpinned chunks are evicted in LRU order. A prefetched chunk that has not been read is passed over once, because
    it is older than the chunks that its reader has just finished. Requested chunks wait for space in FIFO order.
    Prefetched chunks get space immediately or not at all, and those still loading fill at most half the capacity.
    A chunk above the capacity is admitted alone. Failed loads are not cached.
    """

    def __init__(self, capacity_bytes: int) -> None:
        self.capacity_bytes = capacity_bytes
        self.used_bytes = 0
        # The part of `used_bytes` that belongs to prefetches which are still loading.
        self.prefetching_bytes = 0
        # The cached and loading chunks, least recently used first.
        self._entries: OrderedDict[ChunkKey, ChunkEntry] = OrderedDict()
        # Segment id -> the numbers of its chunks in `_entries`.
        self._numbers: dict[KafkaUuid, set[int]] = {}
        # The chunks that wait for room, each with the future that is set when it gets room.
        self._waiting: deque[tuple[ChunkEntry, asyncio.Future[None]]] = deque()

    def find(self, key: ChunkKey) -> ChunkEntry | None:
        """Return a cached or loading chunk."""
        return self._entries.get(key)

    def missing(self, segment_id: KafkaUuid, numbers: Iterable[int]) -> Iterator[int]:
        """Yield the chunks that are neither cached nor loading; the caller may add some meanwhile."""
        for number in sorted(set(numbers).difference(self._numbers.get(segment_id, ()))):
            if ChunkKey(segment_id, number) not in self._entries:
                yield number

    def add(self, key: ChunkKey, size_bytes: int) -> ChunkEntry:
        """Add an entry for a chunk to load; call `wait_for_room` before reading its bytes."""
        loaded: asyncio.Future[LoadedChunk] = asyncio.get_running_loop().create_future()
        entry = ChunkEntry(key=key, size_bytes=size_bytes, loaded=loaded)
        self._entries[key] = entry
        self._numbers.setdefault(key.segment_id, set()).add(key.number)
        return entry

    def add_ahead(self, key: ChunkKey, size_bytes: int) -> ChunkEntry | None:
        """Adds an entry for a chunk to prefetch, and charges its bytes at once.

        Returns None if requested chunks are waiting for space, if prefetches in progress would fill
        more than half the cache, or if eviction cannot make room.
        """
        if self._waiting or self.prefetching_bytes + size_bytes > self.capacity_bytes // 2:
            return None
        if not self._make_room(size_bytes):
            return None
        entry = self.add(key, size_bytes)
        self._occupy(entry)
        entry.is_prefetching = entry.is_awaited = True
        self.prefetching_bytes += size_bytes
        return entry

    async def wait_for_room(self, entry: ChunkEntry) -> None:
        """Waits, in FIFO order, until the chunk fits, and charges its bytes to the cache."""
        if not self._waiting and self._make_room(entry.size_bytes):
            self._occupy(entry)
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append((entry, turn))
        try:
            await turn
        finally:
            # `_admit_waiters` dequeues a chunk when it gives it room. A cancelled wait must do so.
            if not entry.has_room:
                self._waiting.remove((entry, turn))

    def complete(self, entry: ChunkEntry, data: bytes) -> None:
        """Store the loaded bytes of a chunk."""
        self.end_prefetch(entry)
        entry.loaded.set_result(LoadedChunk(data, ChunkBatches(data)))
        self._release_if_done(entry)
        self._admit_waiters()

    def fail(self, entry: ChunkEntry, error: Exception) -> None:
        """Fail a chunk's waiters and remove it."""
        self._drop(entry)
        self.end_prefetch(entry)
        entry.loaded.set_exception(error)
        entry.loaded.exception()  # mark as retrieved, in case there are no waiters
        self._release_if_done(entry)
        self._admit_waiters()

    def pin(self, entry: ChunkEntry) -> None:
        """Keep a chunk until `unpin`, and count it as used."""
        entry.pins += 1
        entry.is_awaited = False
        if self._entries.get(entry.key) is entry:
            self._entries.move_to_end(entry.key)

    def unpin(self, entry: ChunkEntry) -> None:
        entry.pins -= 1
        self._release_if_done(entry)
        self._admit_waiters()

    def forget(self, segment_id: KafkaUuid) -> None:
        """Evict a segment's chunks; pinned ones are evicted when unpinned."""
        for entry in [
            cached for cached in self._entries.values() if cached.key.segment_id == segment_id
        ]:
            self._drop(entry)
            self._release_if_done(entry)
        self._admit_waiters()

    def _make_room(self, size_bytes: int) -> bool:
        """Evicts loaded, unpinned chunks until `size_bytes` fit, and returns whether that succeeded.

        It chooses victims in LRU order, but skips prefetched chunks that nobody has read yet
        (`is_awaited`). It takes those only if the other victims are not enough. A skipped chunk
        that survives moves to the end of the LRU order, and is not skipped a second time.

        If the victims would not make enough room, nothing is evicted. The exception is when they
        are all that the cache holds, because an empty cache admits a chunk of any size.
        """
        lacking_bytes = self.used_bytes + size_bytes - self.capacity_bytes
        if lacking_bytes <= 0:
            return True
        victims = []
        unread_prefetched: deque[ChunkEntry] = deque()
        for entry in self._entries.values():
            if lacking_bytes <= 0:
                break
            if not entry.has_room or not entry.loaded.done() or entry.pins:
                continue  # The chunk is waiting for room, is loading, or is in use.
            if entry.is_awaited:
                unread_prefetched.append(entry)
            else:
                victims.append(entry)
                lacking_bytes -= entry.size_bytes
        while lacking_bytes > 0 and unread_prefetched:
            victims.append(unread_prefetched.popleft())
            lacking_bytes -= victims[-1].size_bytes
        remaining_bytes = self.used_bytes - sum(victim.size_bytes for victim in victims)
        if lacking_bytes > 0 and remaining_bytes:
            return False
        for victim in victims:
            self._drop(victim)
            self._release_if_done(victim)
        for entry in unread_prefetched:
            entry.is_awaited = False
            self._entries.move_to_end(entry.key)
        return True

    def end_prefetch(self, entry: ChunkEntry) -> None:
        """Stop counting a chunk as being loaded ahead."""
        if entry.is_prefetching:
            entry.is_prefetching = False
            self.prefetching_bytes -= entry.size_bytes

    def _occupy(self, entry: ChunkEntry) -> None:
        entry.has_room = True
        self.used_bytes += entry.size_bytes

    def _drop(self, entry: ChunkEntry) -> None:
        if self._entries.get(entry.key) is entry:
            del self._entries[entry.key]
            numbers = self._numbers[entry.key.segment_id]
            numbers.remove(entry.key.number)
            if not numbers:
                del self._numbers[entry.key.segment_id]

    def _release_if_done(self, entry: ChunkEntry) -> None:
        """Release the bytes of a chunk that is not cached, loading or pinned."""
        is_kept = self._entries.get(entry.key) is entry
        if is_kept or entry.pins or not entry.loaded.done() or not entry.has_room:
            return
        entry.has_room = False
        self.used_bytes -= entry.size_bytes

    def _admit_waiters(self) -> None:
        while self._waiting and self._make_room(self._waiting[0][0].size_bytes):
            entry, turn = self._waiting.popleft()
            self._occupy(entry)
            if not turn.done():
                turn.set_result(None)
