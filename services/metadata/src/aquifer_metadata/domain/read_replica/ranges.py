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

    The bucket can hold records that the leader truncated after an election, and those must not be
    served. So the loop looks for the newest tiered epoch that is still in the leader's log. The
    range ends after that epoch's last tiered offset, or where a later epoch begins if that is
    lower. The result then names the later epoch as `next_epoch`, which is otherwise -1.

    For example, epoch 3 is tiered up to offset 99, but the leader's epoch 4 begins at 80. The range
    then ends at 80, and `next_epoch` is 4.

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
        # An epoch that is missing between two of the leader's epochs was truncated. An epoch below
        # all of them is normally valid, because the leader reports only the epochs from that of
        # its newest tiered segment on. But if the loop has skipped that epoch as deleted, the older
        # epoch may have been truncated too.
        if is_missing_from_lineage and (has_skipped_deleted_epoch or epoch > min(leader_epochs)):
            continue
        end, next_epoch = entry.highest_offset + 1, -1
        later_offset, later_epoch = min(later_starts, default=(end, -1))
        if later_offset < end:
            end, next_epoch = later_offset, later_epoch
        if entry.first_offset is None:  # No segment of this epoch remains.
            is_lost = any(end - 1 in gap.offsets for gap in gaps)
            if not is_lost:
                if is_lineage and start_offset < end:
                    # Kafka deletes remote segments when tiering is turned off, and may copy their
                    # records again. If the records have expired instead, Kafka's next report raises
                    # the log start.
                    has_skipped_deleted_epoch = True
                    continue
                # The epoch's records have expired, and so have all records before them.
                start_offset = max(start_offset, end)
        elif entry.first_offset >= end:
            continue  # A later epoch has replaced all remaining records of this one.
        if end < start_offset:
            end, next_epoch = start_offset, -1
        timestamp_ms = -1 if entry.max_timestamp_ms is None else entry.max_timestamp_ms
        return SourceRange(start_offset, end, epoch, next_epoch, timestamp_ms)
    # Nothing is tiered, or the leader has truncated all of it, so the range is empty. The leader's
    # first epoch is named as the cause of a truncation only if it begins at or below the log start.
    first_epoch_start, first_epoch = min(
        ((offset, epoch) for epoch, offset in leader_epochs.items()), default=(start_offset, -1)
    )
    if not tiered or first_epoch_start > start_offset:
        return SourceRange(start_offset, start_offset)
    return SourceRange(start_offset, start_offset, next_epoch=first_epoch)
