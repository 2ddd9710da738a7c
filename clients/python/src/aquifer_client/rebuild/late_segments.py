"""Recognises *late* segments, which arrived after an earlier rebuild gave their offsets to other records.

A rebuild raises the leader epoch by `EPOCH_GAP`. So the start offset of an epoch after such a jump
shows from where the offsets were assigned again.
"""

from collections.abc import Container, Sequence

from aquifer.common.v1 import segment_pb2
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.leader_epoch import LeaderEpochEntry

_Segment = segment_pb2.RemoteLogSegmentMetadata


def late_segments(
    stored: Sequence[segment_pb2.StoredSegment],
    finished: Sequence[_Segment],
    known_ids: Container[str],
    lineage: Sequence[LeaderEpochEntry],
) -> set[str]:
    """Returns the ids of the late segments.

    A segment is late if metadata does not know it, a rebuild has reassigned some of its offsets,
    and other segments hold all its offsets below the reassigned ones. For example, suppose that a
    segment has offsets 100 to 199, and a rebuild has reassigned those from 150 on. The segment is
    late if other segments hold 100 to 149. Otherwise it is still needed for those offsets.

    Args:
        stored: The partition's segments in the store.
        finished: The segments that metadata serves.
        known_ids: The ids that metadata has in any state.
        lineage: The leader's epochs. If it is empty, the epochs of the segments are used.
    """
    complete = [*finished, *(segment.metadata for segment in stored if not segment.missing_keys)]
    epochs = {(entry.epoch, entry.start_offset) for entry in lineage} or {
        pair for segment in complete for pair in segment.segment_leader_epochs.items()
    }
    # Leader epoch -> its lowest start offset, for the epochs that are high enough to follow a jump.
    starts_after_rebuild: dict[int, int] = {}
    for epoch, start in sorted(epochs):
        if epoch >= EPOCH_GAP:
            starts_after_rebuild.setdefault(epoch, start)
    if not starts_after_rebuild:
        return set()
    # The candidates by segment id, each with its offsets that were not reassigned.
    offsets_below_reassigned: dict[str, range] = {}
    for segment in (segment.metadata for segment in stored):
        # An epoch far above the segment's is from a later rebuild. Half of `EPOCH_GAP` counts as
        # far, because the rebuild may have jumped from an older epoch than the segment's.
        min_rebuilt_epoch = max(segment.segment_leader_epochs, default=0) + EPOCH_GAP // 2
        reassigned_from = min(
            (start for epoch, start in starts_after_rebuild.items() if epoch >= min_rebuilt_epoch),
            default=None,
        )
        if (
            reassigned_from is not None
            and reassigned_from <= segment.end_offset
            and segment.segment_id.id not in known_ids
        ):
            offsets_below_reassigned[segment.segment_id.id] = range(
                segment.start_offset, reassigned_from
            )
    held_by_others = [
        range(segment.start_offset, segment.end_offset + 1)
        for segment in complete
        if segment.segment_id.id not in offsets_below_reassigned
    ]
    return {
        segment_id
        for segment_id, offsets in offsets_below_reassigned.items()
        if not without([offsets], held_by_others)
    }
