"""Detects sequential readers and sizes their requests to the store.

A reader's *window* is how many bytes are loaded ahead of it. A *seek* is a read that continues no
earlier one. A store is *far* if its latency is high. In a `ReadPlan`, a missing chunk within
`trigger_bytes` starts a request of about `request_bytes`, and loading stops at `limit_bytes`.
"""

import math
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from aquifer_core.ids import TopicIdPartition
from cachetools import LRUCache

from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.store_speed import StoreSpeed

_MAX_POSITIONS: Final = 50_000
_REWIND_CHUNKS: Final = 8
"""A reopened stream starts behind the old one, by what was in flight when that was closed."""
_GROWTH: Final = 4
_MAX_AHEAD_S: Final = 8
_FAR_LATENCY_S: Final = 0.015
_SEEK_REQUESTS: Final = 3
_ACTIVE_S: Final = 5


class ReadPlan(NamedTuple):
    """What to load along with a chunk. Distances count from the chunk's end.

    Attributes:
        trigger_bytes: a missing chunk within this distance starts a request.
        limit_bytes: no chunk beyond this distance is loaded.
        request_bytes: target size of a request.
        is_seek: the chunk continues no earlier read.
        is_sequential: the reader is expected to continue, also into the next segment.
    """

    trigger_bytes: int
    limit_bytes: int
    request_bytes: int
    is_seek: bool = False
    is_sequential: bool = False


@dataclass(slots=True)
class _Rate:
    """Bytes per second, averaged exponentially over one second."""

    value: float = 0.0
    at_s: float = -math.inf

    def add(self, size_bytes: int, now_s: float) -> float:
        """Count bytes, and return the rate without them."""
        before = self.value * math.exp(self.at_s - now_s)
        self.value, self.at_s = before + size_bytes, now_s
        return before


@dataclass(slots=True)
class _Reader:
    """One reader's progress. `positions` has the offsets after its last few chunks, oldest first."""

    read_bytes: int = 0
    rate: _Rate = field(default_factory=_Rate)
    positions: deque[int] = field(default_factory=deque)


class ReadAhead:
    """Plans the read-ahead of each reader.

    A reader is identified by the offset at which it continues, so it keeps its window across
    segments.

    A window grows with the bytes read, up to what hides the store's latency and per-connection
    bandwidth. Readers share half the cache in proportion to their rates, so that prefetched chunks
    are read before they are evicted. A seek has no rate, so its share depends on the number of
    partitions being read.
    """

    def __init__(self, options: StorageOptions, speed: StoreSpeed) -> None:
        self._options = options
        self._speed = speed
        # (partition, offset) -> the reader that recently finished a chunk just before that offset.
        self._readers: LRUCache[tuple[TopicIdPartition, int], _Reader] = LRUCache(_MAX_POSITIONS)
        # The rate of all readers together.
        self._total = _Rate()
        # Partition -> the time of its last read, oldest first, for the last `_ACTIVE_S` seconds.
        self._active_s: OrderedDict[TopicIdPartition, float] = OrderedDict()

    @property
    def is_far(self) -> bool:
        """Whether the store's latency is worth hiding before a reader has proved to be sequential.

        A near store that is busy still has fast responses, and reading ahead would only make it busier.
        """
        return self._speed.latency_s.expected(0.1) >= _FAR_LATENCY_S

    def plan(
        self,
        partition: TopicIdPartition,
        offsets: range,
        *,
        chunk_bytes: int,
        wanted_bytes: int,
        now_s: float,
        is_cached: bool = True,
    ) -> ReadPlan:
        """Records the read of a chunk, and returns what to load along with it.

        A reader goes through three stages. Its first chunk is a seek. Until it has read two thirds
        of a request's size, it gets little or no read-ahead. After that it counts as sequential,
        and its window grows with the bytes that it has read.

        Args:
            offsets: The chunk's offsets. The read belongs to the reader that stopped at their start.
            wanted_bytes: How much the caller wants after the chunk.
            is_cached: Whether the chunk is cached or being loaded.
        """
        options = self._options
        request_bytes = options.read_size_bytes
        wanted_bytes = min(wanted_bytes, max(options.read_ahead_bytes, request_bytes))
        self._note_active(partition, now_s)
        reader = self._readers.get((partition, offsets.start))
        # Only a chunk that starts where a reader last stopped continues that reader.
        if reader is None or reader.positions[-1] != offsets.start:
            if (partition, offsets.stop) in self._readers:
                # A reader has recently passed this chunk, so this is a repeated read. If the chunk
                # is still cached, load nothing. Read-ahead resumes with the next new chunk.
                if is_cached:
                    return ReadPlan(0, 0, request_bytes)
                return self._seek(chunk_bytes, wanted_bytes)
            reader = _Reader()
        read_bytes = reader.read_bytes
        rate = reader.rate.add(chunk_bytes, now_s)
        total_rate = self._total.add(chunk_bytes, now_s)
        self._advance(reader, partition, offsets.stop, chunk_bytes)
        if not read_bytes:
            return self._seek(chunk_bytes, wanted_bytes)
        # The smallest of: the configured maximum, what keeps enough requests in flight, this
        # reader's share of half the cache, and what it reads in `_MAX_AHEAD_S`.
        window = min(
            options.read_ahead_bytes,
            self._speed.parallel_gets(request_bytes) * request_bytes,
            int(options.chunk_cache_bytes / 2 * rate / max(total_rate, 1)),
            int(_MAX_AHEAD_S * rate),
        )
        # Flow control lets a stream run some MiB past what its client has read, so a short run
        # does not prove that the reader is sequential.
        is_short_run = 3 * read_bytes < 2 * request_bytes
        if is_short_run or not window:
            ahead_bytes = min(window, 2 * read_bytes) if self.is_far else 0
            return ReadPlan(wanted_bytes, max(wanted_bytes, ahead_bytes), request_bytes)
        window = min(window, _GROWTH * read_bytes)
        # Refill when a whole request fits into the window, or when only a quarter of it is left.
        trigger_bytes = max(wanted_bytes, window - request_bytes, window // 4)
        return ReadPlan(trigger_bytes, max(wanted_bytes, window), request_bytes, is_sequential=True)

    def _seek(self, chunk_bytes: int, wanted_bytes: int) -> ReadPlan:
        """Returns the plan for a seek.

        From a near store, or without spare cache, it loads only the wanted bytes. From a far store
        it splits them over several requests, and loads a little extra for the next fetches.
        """
        options = self._options
        request_bytes = options.read_size_bytes
        # Each partition that is being read gets an equal share of a quarter of the cache. A quarter
        # leaves a margin: when many partitions start together, the first seeks count only a few of
        # them, and so take larger shares.
        spare_bytes = options.chunk_cache_bytes // 4 // len(self._active_s) - wanted_bytes
        if spare_bytes <= 0 or not self.is_far:
            return ReadPlan(wanted_bytes, wanted_bytes, request_bytes, is_seek=True)
        # The requests run in parallel. The last one also loads `extra_bytes` for the next fetches.
        extra_bytes = min(options.read_ahead_bytes, request_bytes // 4, spare_bytes)
        split_request_bytes = (chunk_bytes + wanted_bytes) // _SEEK_REQUESTS + 1
        return ReadPlan(
            wanted_bytes,
            wanted_bytes + extra_bytes,
            min(request_bytes, split_request_bytes),
            is_seek=True,
        )

    def _note_active(self, partition: TopicIdPartition, now_s: float) -> None:
        self._active_s[partition] = now_s
        self._active_s.move_to_end(partition)
        while next(iter(self._active_s.values())) < now_s - _ACTIVE_S:
            self._active_s.popitem(last=False)

    def _advance(
        self, reader: _Reader, partition: TopicIdPartition, offset: int, size_bytes: int
    ) -> None:
        """Moves a reader past a chunk, and registers the reader under `offset`, where it continues.

        The reader stays registered under its last `_REWIND_CHUNKS` offsets. From those, `plan` can
        tell that a chunk is being read a second time.
        """
        reader.read_bytes += size_bytes
        reader.positions.append(offset)
        self._readers[partition, offset] = reader
        if len(reader.positions) > _REWIND_CHUNKS:
            oldest = partition, reader.positions.popleft()
            if self._readers.get(oldest) is reader:
                del self._readers[oldest]
