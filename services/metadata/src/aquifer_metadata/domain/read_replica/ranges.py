"""Finds the tiered offsets of a partition that its leader would return."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.read_replica import SourceRange


class TieredEpoch(NamedTuple):
    """What was tiered of a leader epoch.

    Attributes:
        highest_offset: The highest offset ever tiered, including deleted segments.
        first_offset: The first offset in the remaining segments; None if there are none.
        max_timestamp_ms: The largest timestamp in the last of those segments.
    """

    leader_epoch: int
    highest_offset: int
    first_offset: int | None
    max_timestamp_ms: int | None


def served_range(
    tiered: Sequence[TieredEpoch],
    *,
    start_offset: int,
    leader_epochs: Mapping[int, int],
    is_lineage: bool,
    gaps: Sequence[Gap] = (),
) -> SourceRange:
    """Returns the offsets to serve.

    They end in the newest tiered epoch that the leader has kept, before any later epoch begins.

    Args:
        tiered: The tiered epochs, newest first.
        start_offset: The log start offset, or the first tiered offset if that is higher.
        leader_epochs: Start offsets of recent epochs, which need not be tiered yet.
        is_lineage: `leader_epochs` are consecutive in the leader's log, so an epoch missing between
            them was truncated.
        gaps: The recorded losses. An epoch whose segments were lost has not expired, so the records
            before it stay.
    """
    is_after_deleted = False
    for entry in tiered:
        epoch = entry.leader_epoch
        later = [(offset, number) for number, offset in leader_epochs.items() if number > epoch]
        is_unlisted = later and is_lineage and epoch not in leader_epochs
        # A leader reports no epochs before that of its newest copy, so an older one may have been given up.
        if is_unlisted and (is_after_deleted or epoch > min(leader_epochs)):
            continue
        end, next_epoch = entry.highest_offset + 1, -1
        if later and min(later)[0] < end:
            end, next_epoch = min(later)
        if entry.first_offset is None:
            if not any(end - 1 in gap.offsets for gap in gaps):
                if is_lineage and start_offset < end:
                    # Kafka deletes the copies of local records when tiering is turned off, and may copy them again.
                    # If they have expired instead, its next report raises the start.
                    is_after_deleted = True
                    continue
                start_offset = max(start_offset, end)
        elif entry.first_offset >= end:
            continue
        if end < start_offset:
            end, next_epoch = start_offset, -1
        timestamp_ms = -1 if entry.max_timestamp_ms is None else entry.max_timestamp_ms
        return SourceRange(start_offset, end, epoch, next_epoch, timestamp_ms)
    # Nothing is tiered, or the leader has truncated all of it.
    end, next_epoch = min(
        ((offset, epoch) for epoch, offset in leader_epochs.items()), default=(start_offset, -1)
    )
    if not tiered or end > start_offset:
        return SourceRange(start_offset, start_offset)
    return SourceRange(start_offset, start_offset, next_epoch=next_epoch)
