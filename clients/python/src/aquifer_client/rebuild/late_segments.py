"""Recognises segments that have arrived after an earlier rebuild gave their offsets to other records."""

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

    A segment is not late if it alone holds some offsets from before that rebuild.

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
    starts: dict[int, int] = {}
    for epoch, start in sorted(epochs):
        if epoch >= EPOCH_GAP:
            starts.setdefault(epoch, start)
    if not starts:
        return set()
    reused: dict[str, range] = {}
    for segment in (segment.metadata for segment in stored):
        # That rebuild may not have known the segment's epoch, so the step from it can be smaller.
        rebuilt = max(segment.segment_leader_epochs, default=0) + EPOCH_GAP // 2
        cut = min((start for epoch, start in starts.items() if epoch >= rebuilt), default=None)
        if cut is not None and cut <= segment.end_offset and segment.segment_id.id not in known_ids:
            reused[segment.segment_id.id] = range(segment.start_offset, cut)
    held = [
        range(segment.start_offset, segment.end_offset + 1)
        for segment in complete
        if segment.segment_id.id not in reused
    ]
    return {name for name, before in reused.items() if not without([before], held)}
