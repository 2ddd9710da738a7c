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
    """Returns their ids. One that alone has offsets from before that rebuild is needed, and so is not late.

    Args:
        stored: The partition's segments in the store.
        finished: Those that metadata serves.
        known_ids: Those that metadata has in any state.
        lineage: The leader's epochs. If it is empty, those of the segments stand in.
    """
    whole = [*finished, *(each.metadata for each in stored if not each.missing_keys)]
    epochs = {(each.epoch, each.start_offset) for each in lineage} or {
        pair for each in whole for pair in each.segment_leader_epochs.items()
    }
    starts: dict[int, int] = {}
    for epoch, start in sorted(epochs):
        if epoch >= EPOCH_GAP:
            starts.setdefault(epoch, start)
    reused: dict[str, range] = {}
    for each in (each.metadata for each in stored) if starts else ():
        # That rebuild may not have known the segment's epoch, so the step from it can be smaller.
        rebuilt = max(each.segment_leader_epochs, default=0) + EPOCH_GAP // 2
        cut = min((start for epoch, start in starts.items() if epoch >= rebuilt), default=None)
        if cut is not None and cut <= each.end_offset and each.segment_id.id not in known_ids:
            reused[each.segment_id.id] = range(each.start_offset, cut)
    held = [
        range(each.start_offset, each.end_offset + 1)
        for each in (whole if reused else ())
        if each.segment_id.id not in reused
    ]
    return {name for name, before in reused.items() if not without([before], held)}
