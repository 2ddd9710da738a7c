"""Finds the leader's local segments that hold a remote segment's records, whatever their bounds."""

from collections.abc import Mapping, Sequence

from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.remote_log.local_log import LogDescription, RolledSegment
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.rewrite.successors import offsets_of


def local_copies(log: LogDescription, segment: RemoteLogSegmentMetadata) -> list[RolledSegment]:
    """Returns the leader's local segments that hold some of a remote segment's records.

    A local segment qualifies if it ends below the last stable offset, shares offsets with the
    remote segment, and has those offsets in the same leader epochs.

    A compacted segment has no local copies, because local segments still have the values that
    compaction has erased.
    """
    wanted = offsets_of(segment, log.log_start_offset)
    if segment.is_compacted:
        return []
    copies: list[RolledSegment] = []
    for local in log.segments:
        shared_offsets = range(
            max(local.base_offset, wanted.start), min(local.end_offset + 1, wanted.stop)
        )
        if not shared_offsets or local.end_offset >= log.last_stable_offset:
            continue
        local_epochs = _epochs_within(shared_offsets, log.lineage())
        remote_epochs = _epochs_within(shared_offsets, segment.segment_leader_epochs)
        if local_epochs == remote_epochs:
            copies.append(local)
    return copies


def replaces(
    copies: Sequence[RolledSegment], segment: RemoteLogSegmentMetadata, log_start_offset: int
) -> bool:
    """Whether the local segments `copies` have all records of a remote segment from the log start on.

    They must cover its offsets, and have at least as many bytes, because fewer bytes mean that the
    leader has lost or compacted some records. Sizes are not compared if the local segments start
    later than the remote one.
    """
    if not copies:
        return False
    local_offsets = [range(copy.base_offset, copy.end_offset + 1) for copy in copies]
    missing_offsets = without([offsets_of(segment, log_start_offset)], local_offsets)
    if missing_offsets:
        return False
    starts_later = copies[0].base_offset > segment.start_offset
    return starts_later or sum(copy.size_bytes for copy in copies) >= segment.segment_size_bytes


def _epochs_within(offsets: range, epochs: Mapping[int, int]) -> dict[int, int]:
    """Returns the leader epochs within `offsets`, as first offset in the range -> epoch.

    `epochs` maps each leader epoch to its start offset. For example, epochs {1: 0, 2: 5, 3: 15}
    within `range(10, 20)` give {10: 2, 15: 3}.
    """
    # All epochs that start before the range get the same key, so only the latest of them stays.
    return {
        max(start, offsets.start): epoch
        for epoch, start in sorted(epochs.items())
        if start < offsets.stop
    }
