"""Periodic work on diskless segments: rolls by age, and frees the memory of those that are not needed."""

import asyncio
from typing import Final

import structlog
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.changing_logs import ChangingLogs
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.rolling import OpenSegment, RollBudget
from aquifer_broker.log.base import Log
from aquifer_broker.log.diskless.batches import WalBatches

logger = structlog.get_logger(__name__)

# An iteration of the event loop costs more than the check of a log.
_LOGS_PER_TURN: Final = 256
# 200 MB.
_MAX_ROLLED_BATCHES: Final = 4_000_000
_IN_USE_MS: Final = 60_000
_RUNS_PER_RETENTION: Final = 5


class SegmentUpkeep:
    """Maintains the diskless segments of all logs of a broker.

    Attributes:
        logs: The owner adds and removes the hosted partitions.
    """

    def __init__(
        self, budget: RollBudget, view: ClusterView, cache: WalCache, clock: Clock
    ) -> None:
        self.logs = ChangingLogs()
        self._budget = budget
        self._view = view
        self._cache = cache
        self._clock = clock
        self._runs = 0

    async def run(self) -> int:
        """Maintains the logs that need it, and returns the oldest WAL epoch that any log refers to."""
        self.logs.revisit()
        self._runs += 1
        oldest_epoch, rolled_batches = self.logs.resting_epoch, self.logs.resting_batches
        active: list[OpenSegment] = []
        for number, partition in enumerate(self.logs.changing(), 1):
            if not number % _LOGS_PER_TURN:
                await asyncio.sleep(0)
            if not (log := partition.log).is_online:
                continue
            # A log that is being written comes here in every run.
            is_open = any(
                one.base_offset == log.active_base_offset for one in log.diskless.segments
            )
            applies_retention = not (is_open and (number + self._runs) % _RUNS_PER_RETENTION)
            kept = await self._trim(
                log, _MAX_ROLLED_BATCHES - rolled_batches, applies_retention=applies_retention
            )
            own_epoch, is_settled = LONG_MAX, True
            for segment in log.diskless.segments:
                own_epoch = min(own_epoch, segment.oldest_epoch)
                if segment.base_offset == log.active_base_offset:
                    active.append(OpenSegment(log, segment, partition.is_assigned_leader))
                is_settled = is_settled and _is_obsolete(log, segment)
            if is_settled:
                self.logs.rest(partition, own_epoch, kept)
            oldest_epoch, rolled_batches = min(oldest_epoch, own_epoch), rolled_batches + kept
        for log, segment, _ in self._budget.choose(active):
            if log.is_online and log.active_base_offset == segment.base_offset:
                try:
                    await log.roll_active()
                except AquiferError as error:
                    _log_failure(log, error)
                await asyncio.sleep(0)
        return oldest_epoch

    async def _trim(self, log: Log, max_batches: int, *, applies_retention: bool) -> int:
        """Drops released segments unless their records are cached. Returns how many rolled batches stay in memory."""
        if not (segments := log.diskless.segments):
            return 0
        log.diskless.raise_floor(self._view.wal_floor)
        obsolete = [segment for segment in segments if _is_obsolete(log, segment)]
        uncached = [one for one in obsolete if log.config.compact or not self._is_cached(one)]
        for segment in uncached:
            log.serve_remotely_below(segment.end_offset)
        if uncached or (obsolete and applies_retention):
            try:
                await log.apply_local_retention()
            except AquiferError as error:
                _log_failure(log, error)
        return await log.limit_rolled_batches(max_batches, self._clock.now_ms() - _IN_USE_MS)

    def _is_cached(self, segment: WalBatches) -> bool:
        """Whether the segment's first batch, which is evicted first, is cached.

        A read that misses later ones turns to remote storage.
        """
        first = next(segment.stored(range(len(segment.files))), None)
        return first is not None and self._cache.has(*first[1][:3])


def _is_obsolete(log: Log, segment: WalBatches) -> bool:
    """Whether a segment is rolled and released, and no commit of its batches can be sent again."""
    return (
        segment.base_offset != log.active_base_offset
        and segment.end_offset <= log.diskless.released_offset
        and segment.newest_epoch <= log.diskless.floor
    )


def _log_failure(log: Log, error: AquiferError) -> None:
    partition = str(log.topic_id_partition)
    logger.warning("log_maintenance_failed", partition=partition, error=str(error))
