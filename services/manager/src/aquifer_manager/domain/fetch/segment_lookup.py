"""Caches offset-to-segment lookups for sequential readers."""

from dataclasses import dataclass
from typing import Final

from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from cachetools import LRUCache

from aquifer_manager.domain.fetch.segment_finder import SegmentFinder

_KEPT_PER_EPOCH: Final = 4


@dataclass(frozen=True, slots=True)
class _Found:
    segment: RemoteLogSegmentMetadata
    first_offset: int
    last_offset: int
    until_s: float


class SegmentLookup:
    """Lookups by (leader epoch, offset). Hits are cached briefly; misses only for hints.

    A cached segment may have been deleted; a reader that misses its objects retries with `fresh`.
    """

    def __init__(
        self, finder: SegmentFinder, *, clock: Clock, ttl_s: float = 2.0, max_entries: int = 10_000
    ) -> None:
        self._finder = finder
        self._clock = clock
        self._ttl_s = ttl_s
        # By partition and leader epoch: the segments that were found, the most recent first.
        self._found: LRUCache[tuple[TopicIdPartition, int], list[_Found]] = LRUCache(max_entries)
        # By partition, leader epoch and offset: until when `hint` remembers that it found nothing.
        self._absent_until_s: LRUCache[tuple[TopicIdPartition, int, int], float] = LRUCache(
            max_entries
        )

    async def find(
        self,
        tip: TopicIdPartition,
        leader_epoch: int,
        offset: int,
        *,
        local_log_start_offset: int | None = None,
        fresh: bool = False,
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the finished segment that holds an offset for a leader epoch, or None, using the cache.

        `fresh` bypasses both the cache and the local index. Offsets from `local_log_start_offset`
        on need not be remote.
        """
        if not fresh and (known := self._remembered(tip, leader_epoch, offset)) is not None:
            return known
        segment = await self._finder.at(
            tip,
            leader_epoch,
            offset,
            local_log_start_offset=local_log_start_offset,
            only_metadata=fresh,
        )
        if segment is None:
            self._forget(tip, leader_epoch, offset)
            return None
        self._remember(tip, leader_epoch, segment)
        return segment

    async def hint(
        self, tip: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Finds a segment for read-ahead. It also caches misses, since read-ahead tolerates stale results."""
        key = (tip, leader_epoch, offset)
        if self._clock.monotonic_s() < self._absent_until_s.get(key, 0.0):
            return None
        segment = await self.find(tip, leader_epoch, offset)
        if segment is None:
            self._absent_until_s[key] = self._clock.monotonic_s() + self._ttl_s
        return segment

    def _remembered(
        self, tip: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        now_s = self._clock.monotonic_s()
        for cached in self._found.get((tip, leader_epoch), ()):
            if cached.first_offset <= offset <= cached.last_offset and now_s < cached.until_s:
                return cached.segment
        return None

    def _forget(self, tip: TopicIdPartition, leader_epoch: int, offset: int) -> None:
        """Removes the cached segments of a leader epoch that hold `offset`."""
        kept = [
            cached
            for cached in self._found.get((tip, leader_epoch), ())
            if not cached.first_offset <= offset <= cached.last_offset
        ]
        if kept:
            self._found[tip, leader_epoch] = kept
        else:
            self._found.pop((tip, leader_epoch), None)

    def _remember(
        self, tip: TopicIdPartition, leader_epoch: int, segment: RemoteLogSegmentMetadata
    ) -> None:
        """Caches a segment for its offsets in a leader epoch.

        An epoch keeps only its `_KEPT_PER_EPOCH` most recently found segments.
        """
        bounds = segment.epoch_ranges().get(leader_epoch)
        if bounds is None:
            return
        new = _Found(segment, *bounds, until_s=self._clock.monotonic_s() + self._ttl_s)
        key = (tip, leader_epoch)
        # Readers at different positions each need an entry, so only overlapping ones are replaced.
        others = [
            cached
            for cached in self._found.get(key, ())
            if cached.last_offset < new.first_offset or cached.first_offset > new.last_offset
        ]
        self._found[key] = [new, *others][:_KEPT_PER_EPOCH]
