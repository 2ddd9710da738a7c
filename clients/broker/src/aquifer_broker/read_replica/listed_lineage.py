"""Derives a partition's lineage from the metadata of its segments, for when the stored checkpoint is lost."""

from collections.abc import Sequence
from itertools import pairwise

from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.segment import RemoteLogSegmentMetadata


def listed_lineage(
    segments: Sequence[RemoteLogSegmentMetadata], last_epoch: int, end_offset: int
) -> tuple[list[LeaderEpochEntry], bool]:
    """Returns the leader epochs up to `last_epoch`, oldest first, and whether that list is complete.

    The list is built backwards from `last_epoch`, by finding each epoch's predecessor. It stops
    early, and is incomplete, if several epochs could be the predecessor. An unclean election can
    cause that. `end_offset` is the exclusive end of the tiered records.
    """
    # By epoch: its lowest and highest offset in any segment, and the epoch before it in a segment.
    first_offsets: dict[int, int] = {}
    last_offsets: dict[int, int] = {}
    predecessors: dict[int, int] = {}
    for segment in segments:
        ranges = segment.epoch_ranges()
        predecessors.update((later, earlier) for earlier, later in pairwise(ranges))
        for epoch, (start, end) in ranges.items():
            first_offsets[epoch] = min(start, first_offsets.get(epoch, start))
            last_offsets[epoch] = max(end, last_offsets.get(epoch, end))
    if last_epoch not in first_offsets:
        # No listed segment has the last epoch, so it began somewhere in the lost offsets. Assume
        # that it began right after the older epochs.
        reached = max(
            (end for epoch, end in last_offsets.items() if epoch < last_epoch), default=-1
        )
        first_offsets[last_epoch] = min(reached + 1, end_offset - 1)
    lineage = [LeaderEpochEntry(last_epoch, first_offsets[last_epoch])]
    while True:
        epoch, start = lineage[0].epoch, lineage[0].start_offset
        if (known := predecessors.get(epoch)) is not None:
            candidates = [known]
        else:
            # No segment shows the predecessor. Take the older epoch whose records reach closest to
            # this epoch's start.
            reach = {
                older: min(end, start - 1)
                for older, end in last_offsets.items()
                if older < epoch and first_offsets[older] < start
            }
            furthest = max(reach.values(), default=-1)
            candidates = [older for older, end in reach.items() if end == furthest]
        if len(candidates) != 1:
            is_complete = not candidates  # Without a candidate, this epoch is the oldest.
            return lineage, is_complete
        lineage.insert(0, LeaderEpochEntry(candidates[0], first_offsets[candidates[0]]))
