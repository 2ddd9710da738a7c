"""Periodic work on diskless segments: rolls by time, and frees the memory of those that are not needed."""

import asyncio
from collections.abc import Sequence
from typing import Final

import structlog
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.log.base import Log
from aquifer_broker.log.diskless.batches import WalBatches

logger = structlog.get_logger(__name__)

# An iteration of the event loop costs more than the check of a log.
_LOGS_PER_TURN: Final = 256
# 200 MB.
_MAX_ROLLED_BATCHES: Final = 4_000_000
_IN_USE_MS: Final = 60_000
# Its multiples spread evenly, for any number of partitions.
_GOLDEN_RATIO: Final = 0.618034


class SegmentUpkeep:
    """Maintains the diskless segments of all logs of a broker."""

    def __init__(self, segment_ms: int, view: ClusterView, cache: WalCache, clock: Clock) -> None:
        self._segment_ms = segment_ms
        self._view = view
        self._cache = cache
        self._clock = clock

    async def run(self, logs: Sequence[Log]) -> int:
        """Maintains the logs, and returns the oldest WAL epoch that they refer to."""
        oldest_epoch, rolled_batches = LONG_MAX, 0
        for start in range(0, len(logs), _LOGS_PER_TURN):
            now_ms = self._clock.now_ms()
            for log in logs[start : start + _LOGS_PER_TURN]:
                try:
                    await self._maintain(log, now_ms)
                except AquiferError as error:
                    partition = str(log.topic_id_partition)
                    logger.warning("log_maintenance_failed", partition=partition, error=str(error))
                for segment in log.diskless.segments:
                    oldest_epoch = min(oldest_epoch, segment.oldest_epoch)
                rolled_batches += await log.limit_rolled_batches(
                    _MAX_ROLLED_BATCHES - rolled_batches, now_ms - _IN_USE_MS
                )
            await asyncio.sleep(0)
        return oldest_epoch

    async def _maintain(self, log: Log, now_ms: int) -> None:
        """Rolls an old active segment, and drops released segments unless their records are cached."""
        diskless, active_offset = log.diskless, log.active_base_offset
        diskless.raise_floor(self._view.wal_floor)
        limit_ms = self._segment_ms if active_offset else _first_limit_ms(log, self._segment_ms)
        age_ms, floor = min(limit_ms, log.config.max_segment_ms), diskless.floor
        has_obsolete = False
        for segment in tuple(diskless.segments):
            if segment.offsets[0] == active_offset:
                if log.is_older_than(segment, floor - age_ms, now_ms - age_ms):
                    await log.roll_active()
            elif segment.end_offset <= diskless.released_offset and segment.newest_epoch <= floor:
                if log.config.compact or not self._is_cached(segment):
                    log.serve_remotely_below(segment.end_offset)
                has_obsolete = True
        if has_obsolete:
            await log.apply_local_retention()

    def _is_cached(self, segment: WalBatches) -> bool:
        """Whether the segment's first batch, which is evicted first, is cached. A read that misses later ones turns to remote storage."""
        first = next(segment.stored(range(len(segment.files))), None)
        return first is not None and self._cache.has(*first[1][:3])


def _first_limit_ms(log: Log, limit_ms: int) -> int:
    """Shortens the age limit of a partition's first segment by up to half. A topic's partitions would otherwise always roll, and be tiered, in the same second."""
    return limit_ms - int(log.topic_id_partition.partition * _GOLDEN_RATIO % 1 * limit_ms / 2)
