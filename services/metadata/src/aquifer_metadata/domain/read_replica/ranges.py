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
    """Returns the tiered offsets that a read replica may serve.

    The range ends in the newest tiered epoch that the leader has kept, before any later epoch
    begins. Tiered records beyond that point were given up in an election. If a later epoch cuts the
    range short, the result names it as `next_epoch`, which is otherwise -1.

    Args:
        tiered: The tiered epochs, newest first.
        start_offset: The log start offset, or the first tiered offset if that is higher.
        leader_epochs: The start offset of each recent epoch, which need not be tiered yet.
        is_lineage: `leader_epochs` are consecutive in the leader's log, so an epoch missing between
            them was truncated.
        gaps: The recorded losses. An epoch whose segments were lost has not expired, so the records
            before it stay.
    """
    has_skipped_deleted_epoch = False
    for entry in tiered:
        epoch = entry.leader_epoch
        later_starts = [
            (offset, number) for number, offset in leader_epochs.items() if number > epoch
        ]
        is_missing_from_lineage = later_starts and is_lineage and epoch not in leader_epochs
        # An epoch within the lineage's span was truncated. The leader reports no epochs before that
        # of its newest tiered segment, so once that epoch is skipped, an older one may have been
        # truncated too.
        if is_missing_from_lineage and (has_skipped_deleted_epoch or epoch > min(leader_epochs)):
            continue
        end, next_epoch = entry.highest_offset + 1, -1
        if later_starts and min(later_starts)[0] < end:
            end, next_epoch = min(later_starts)
        if entry.first_offset is None:  # No segment of this epoch remains.
            if not any(end - 1 in gap.offsets for gap in gaps):
                if is_lineage and start_offset < end:
                    # Kafka deletes remote segments when tiering is turned off, and may copy their
                    # records again. If the records have expired instead, Kafka's next report raises
                    # the log start.
                    has_skipped_deleted_epoch = True
                    continue
                start_offset = max(start_offset, end)
        elif entry.first_offset >= end:
            continue  # A later epoch has replaced all remaining records of this one.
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
