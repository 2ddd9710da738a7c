"""Makes sure that the store has a leader's log, before a conversion deletes the replicas.

Metadata only says where to look. A remote segment is *good* if its objects are found in the store,
and it has the same records as the leader at its offsets; otherwise it is *bad*. The records must be
the leader's because replicas are compacted independently, so a mix of their segments could have a
value without its tombstone.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

import structlog
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError, CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.tiering.manager.client import ManagerClient

logger = structlog.get_logger(__name__)

_LISTING_S: Final = 60.0
_LOOKUP_S: Final = 15.0
_RETRY_S: Final = 0.5
_MAX_RETRY_S: Final = 10.0
_AT_ONCE: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class VerificationPorts:
    """What the verifications of one broker share.

    Attributes:
        lookups: Limits the concurrent listings and requests to the store.
        uploads: Limits the concurrent copies.
    """

    metadata: RemoteLogMetadataManager
    storage: RemoteStorageManager
    manager: ManagerClient
    lookups: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(2 * _AT_ONCE))
    uploads: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(2))


class _Listed(NamedTuple):
    """A finished segment, and its offsets that belong to the leader's lineage and are not deleted."""

    segment: RemoteLogSegmentMetadata
    offsets: range


class Verification:
    """The verification of one log in one leader epoch.

    A *pass* lists the remote segments, looks each up in the store, and has missing offsets copied
    again. After a successful pass, `_seen_segments` counts the verified segments. A later pass may
    then be *partial*: it skips the segments that start below `_seen_below`. `_discarded` has the
    bad segments that the manager has yet to delete.

    Attributes:
        offset: The offset that the current pass has reached, or the first offset that is lost.
        is_lost: Whether neither the store nor the leader has that offset.
    """

    def __init__(self, log: PartitionLog, leader_epoch: int, ports: VerificationPorts) -> None:
        self.offset = log.log_start_offset
        self.is_lost = False
        self._log = log
        self._leader_epoch = leader_epoch
        self._ports = ports
        self._seen_below = 0
        self._seen_segments = 0
        self._discarded: list[RemoteLogSegmentMetadata] = []

    async def run(self, end_offset: int, *, max_repeated: int) -> None:
        """Returns once the store has the log from its start up to `end_offset`, exclusive.

        It repeats passes with a backoff, repairing what it can and waiting for the rest.

        Args:
            max_repeated: The most segments to verify a second time. If earlier calls have verified
                more than this, the first pass skips them.
        """
        delay_s = _RETRY_S
        while True:
            # The two fields are cleared here, and only a successful pass sets them again.
            # So the pass after a failure or a cancellation skips no segments.
            seen_below, seen_segments = self._seen_below, self._seen_segments
            self._seen_below = self._seen_segments = 0
            if seen_segments <= max_repeated:  # They are few enough to verify them all again.
                seen_below = seen_segments = 0
            try:
                if await self._verify_once(seen_below, end_offset):
                    self._seen_segments += seen_segments
                    return
            except (AquiferError, TimeoutError) as error:
                partition = str(self._log.topic_id_partition)
                logger.warning("conversion_step_failed", partition=partition, error=repr(error))
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, _MAX_RETRY_S)

    async def _verify_once(self, from_offset: int, end_offset: int) -> bool:
        """Runs one pass over the segments that start at or after `from_offset`.

        Returns True if the good segments cover the log up to `end_offset`, apart from gaps whose
        loss an operator has accepted. The bad segments that end by `end_offset` are then deleted.
        Returns False if offsets are missing; a full pass first has those offsets copied again.
        """
        log = self._log
        if log.lacks_leader_epochs:
            return False
        good, bad = await self._classify(await self._list(from_offset, end_offset))
        accepted = [gap.offsets for gap in log.losses.gaps() if gap.accepted]
        wanted = range(max(from_offset, log.log_start_offset), end_offset)
        missing = without([wanted], [*accepted, *(listed.offsets for listed in good)])
        if missing:
            # In a partial pass, a segment that was skipped may have the missing offsets.
            is_full_pass = not from_offset
            if is_full_pass:
                await self._repair(missing)
            return False
        self.is_lost = False
        log.losses.note_read(wanted)
        self._discarded += [listed.segment for listed in bad if listed.offsets.stop <= end_offset]
        while self._discarded:
            # The segment has to leave the store too, or a rebuild would record it again.
            await self._ports.manager.discard(self._discarded[-1], self._leader_epoch)
            self._discarded.pop()
        # A later call must look again at the last good segment, and at the bad ones that were kept.
        unsettled = [*good[-1:], *(listed for listed in bad if listed.offsets.stop > end_offset)]
        self._seen_below = min((listed.segment.start_offset for listed in unsettled), default=0)
        self._seen_segments = len(good)
        return True

    async def _list(self, from_offset: int, end_offset: int) -> list[_Listed]:
        """Returns the finished remote segments that start from `from_offset` up to `end_offset`.

        Segments that share no offsets with the leader's log are left out.
        """
        log = self._log
        if log.log_start_offset >= end_offset:
            return []
        listing = self._ports.metadata.list_remote_log_segments_from(
            log.topic_id_partition, from_offset
        )
        async with self._ports.lookups, asyncio.timeout(_LISTING_S), closing(listing) as segments:
            finished = [
                segment
                async for segment in segments
                if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                and segment.start_offset < end_offset
            ]
        lineage = _lineage(log)
        listed = (
            _Listed(segment, _offsets_in_lineage(segment, lineage, log.log_start_offset))
            for segment in finished
        )
        return [candidate for candidate in listed if candidate.offsets]

    async def _classify(self, listed: Sequence[_Listed]) -> tuple[list[_Listed], list[_Listed]]:
        """Splits segments into those that are verified to hold the leader's records, and the others.

        `offset` advances for as long as all segments are good.
        """
        good: list[_Listed] = []
        bad: list[_Listed] = []
        for start in range(0, len(listed), _AT_ONCE):
            batch = listed[start : start + _AT_ONCE]
            results = await gather_all(map(self._is_intact, batch))
            for candidate, is_intact in zip(batch, results, strict=True):
                (good if is_intact else bad).append(candidate)
            if not (bad or self.is_lost):
                self.offset = max(self.offset, batch[-1].offsets.start)
        return good, bad

    async def _is_intact(self, listed: _Listed) -> bool:
        """Returns whether a segment matches the leader's records, and the store can describe it."""
        if _differs(self._log, listed):
            return False
        try:
            async with self._ports.lookups, asyncio.timeout(_LOOKUP_S):
                await self._ports.storage.describe_segment(listed.segment)
        except RemoteResourceNotFoundError, CorruptDataError:
            return False
        return True

    async def _repair(self, missing: Sequence[range]) -> None:
        """Has the local segments that hold any of the `missing` offsets copied to the store again.

        Missing offsets that are not in the local log either are recorded as lost.
        """
        log, where = self._log, self._log.topic_id_partition
        lost = without(missing, [range(log.local_log_start_offset, log.log_end_offset)])
        self.is_lost = bool(lost)
        if lost:
            self.offset = lost[0].start
            log.losses.note_unreadable(self.offset, "the store lacks its segment")
        for local in log.rolled_segments(missing[0].start):
            has_missing_offsets = any(
                offsets.start <= local.end_offset and local.base_offset < offsets.stop
                for offsets in missing
            )
            if has_missing_offsets:
                logger.warning(
                    "segment_copied_again", partition=str(where), base_offset=local.base_offset
                )
                async with self._ports.uploads:
                    await self._ports.manager.copy_again(
                        where, self._leader_epoch, local.base_offset
                    )
                if not lost:
                    self.offset = local.end_offset


def _lineage(log: PartitionLog) -> dict[int, range]:
    """The offsets of each leader epoch."""
    entries = log.leader_epochs.entries
    bounds = pairwise([*(entry.start_offset for entry in entries), log.log_end_offset])
    return {entry.epoch: range(*offsets) for entry, offsets in zip(entries, bounds, strict=True)}


def _offsets_in_lineage(
    segment: RemoteLogSegmentMetadata, lineage: dict[int, range], log_start: int
) -> range:
    """Returns a segment's offsets from `log_start` on, up to where it leaves the leader's lineage.

    `lineage` has the leader's offsets by epoch. The result grows epoch by epoch, for as long as the
    segment and the leader agree on the epoch of each offset.
    """
    start = end = max(segment.start_offset, log_start)
    for epoch, (_, last_in_epoch) in segment.epoch_ranges().items():
        if last_in_epoch < end:
            continue  # This epoch of the segment is empty, or below the log start.
        if end not in lineage.get(epoch, ()):
            break  # The leader does not have offset `end` in this epoch.
        end = min(last_in_epoch + 1, lineage[epoch].stop)
        if end <= last_in_epoch:
            break  # The leader's epoch ends before the segment's does.
    return range(start, end)


def _differs(log: PartitionLog, listed: _Listed) -> bool:
    """Returns whether a remote segment differs from the local log, and must be replaced from it.

    Replicas of one lineage differ only in what compaction has removed, so comparing sizes is
    enough. The result is False wherever the local log cannot replace the segment.
    """
    segment, offsets = listed
    if offsets.start < log.local_log_start_offset:
        return False  # The local log lacks some of the offsets.
    has_placeholders = any(
        diskless.offsets[0] < offsets.stop and offsets.start < diskless.end_offset
        for diskless in log.diskless.segments
    )
    if has_placeholders:
        return False  # Their records are never compacted, and their WAL files may be gone.
    local_bytes = log.size_between(segment.start_offset, offsets.stop)
    if local_bytes < segment.segment_size_bytes:
        # A local log that is smaller without ever being compacted is damaged.
        return log.may_be_compacted
    return local_bytes > segment.segment_size_bytes
