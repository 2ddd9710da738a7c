"""Derives a partition's lineage from the metadata of its segments, for when the stored checkpoint is lost."""

from collections.abc import Sequence

from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.segment import RemoteLogSegmentMetadata


def listed_lineage(
    segments: Sequence[RemoteLogSegmentMetadata], last_epoch: int, end_offset: int
) -> tuple[list[LeaderEpochEntry], bool]:
    """Returns the epochs that lead to `last_epoch`, oldest first, and whether they are all of them.

    They are not if an epoch begins with a segment, and an unclean election has left several epochs
    with the offset before it.
    """
    first: dict[int, int] = {}
    last: dict[int, int] = {}
    previous: dict[int, int] = {}
    for segment in segments:
        ranges = segment.epoch_ranges()
        previous.update(zip(list(ranges)[1:], ranges, strict=False))
        for epoch, (start, end) in ranges.items():
            first[epoch] = min(start, first.get(epoch, start))
            last[epoch] = max(end, last.get(epoch, end))
    if last_epoch not in first:
        # It began somewhere in the lost offsets.
        reached = max((end for epoch, end in last.items() if epoch < last_epoch), default=-1)
        first[last_epoch] = min(reached + 1, end_offset - 1)
    lineage = [LeaderEpochEntry(last_epoch, first[last_epoch])]
    while True:
        epoch, start = lineage[0].epoch, lineage[0].start_offset
        if (known := previous.get(epoch)) is not None:
            candidates = [known]
        else:
            reach = {
                older: min(end, start - 1)
                for older, end in last.items()
                if older < epoch and first[older] < start
            }
            furthest = max(reach.values(), default=-1)
            candidates = [older for older, end in reach.items() if end == furthest]
        if len(candidates) != 1:
            return lineage, not candidates
        lineage.insert(0, LeaderEpochEntry(candidates[0], first[candidates[0]]))
