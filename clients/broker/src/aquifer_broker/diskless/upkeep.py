"""Periodically rolls diskless segments by age, and frees the memory of unneeded ones.

A rolled segment is *released* once its records are tiered or deleted. It is *obsolete* once, in
addition, no commit of its batches can be sent again. A log that has only obsolete segments *rests*:
runs skip it until it changes or is revisited.
"""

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
        logs: The hosted partitions, which the creator of this object adds and removes.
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
        """Trims the logs that are not resting, and rolls the segments that the budget chooses.

        Returns the oldest WAL epoch that any log refers to, including the resting logs.
        """
        self.logs.revisit()
        self._runs += 1
        oldest_epoch, rolled_batches = self.logs.resting_epoch, self.logs.resting_batches
        active: list[OpenSegment] = []
        for index, partition in enumerate(self.logs.changing(), 1):
            if not index % _LOGS_PER_TURN:
                await asyncio.sleep(0)
            if not (log := partition.log).is_online:
                continue
            # A log with an active segment is visited in every run. To save work, it applies
            # retention only in one run of `_RUNS_PER_RETENTION`, which differs from log to log.
            has_active_segment = any(
                one.base_offset == log.active_base_offset for one in log.diskless.segments
            )
            is_retention_run = (index + self._runs) % _RUNS_PER_RETENTION == 0
            applies_retention = is_retention_run or not has_active_segment
            # All logs share one limit on the batches of rolled segments that stay in memory.
            kept_batches = await self._trim(
                log, _MAX_ROLLED_BATCHES - rolled_batches, applies_retention=applies_retention
            )
            log_oldest_epoch, may_rest = LONG_MAX, True
            for segment in log.diskless.segments:
                log_oldest_epoch = min(log_oldest_epoch, segment.oldest_epoch)
                if segment.base_offset == log.active_base_offset:
                    active.append(OpenSegment(log, segment, partition.is_assigned_leader))
                may_rest = may_rest and _is_obsolete(log, segment)
            if may_rest:
                self.logs.rest(partition, log_oldest_epoch, kept_batches)
            oldest_epoch = min(oldest_epoch, log_oldest_epoch)
            rolled_batches += kept_batches
        await self._roll_chosen(active)
        return oldest_epoch

    async def _roll_chosen(self, active: list[OpenSegment]) -> None:
        """Rolls the `active` segments that the budget chooses. A failure is only logged."""
        for log, segment, _ in self._budget.choose(active):
            # The log may have gone offline or rolled since the segment was listed.
            if log.is_online and log.active_base_offset == segment.base_offset:
                try:
                    await log.roll_active()
                except AquiferError as error:
                    _log_failure(log, error)
                await asyncio.sleep(0)

    async def _trim(self, log: Log, max_batches: int, *, applies_retention: bool) -> int:
        """Drops a log's obsolete segments, and returns how many rolled batches stay in memory.

        An obsolete segment of an uncompacted log is kept while its records are in the WAL cache,
        since it can still serve reads. With `applies_retention`, local retention may drop even such
        a segment. Last, the log frees the memory of rolled segments beyond `max_batches` batches.
        """
        if not (segments := log.diskless.segments):
            return 0
        log.diskless.raise_floor(self._view.wal_floor)
        obsolete = [segment for segment in segments if _is_obsolete(log, segment)]
        to_drop = [one for one in obsolete if log.config.compact or not self._is_cached(one)]
        for segment in to_drop:
            log.serve_remotely_below(segment.end_offset)
        if to_drop or (obsolete and applies_retention):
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
