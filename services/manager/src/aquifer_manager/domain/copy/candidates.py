"""Selects local segments to copy and builds their remote metadata (Kafka's RLMCopyTask)."""

from collections.abc import Sequence

from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.remote_log.local_log import LogDescription, RolledSegment
from aquifer_core.segment import RemoteLogSegmentMetadata


def first_offset_to_copy(copied_offset: int, kept_start_offset: int) -> int:
    """The offset after the remote data, or the first one that the leader keeps if that is higher."""
    return max(copied_offset + 1, kept_start_offset)


def select_candidates(
    segments: Sequence[RolledSegment], from_offset: int, last_stable_offset: int
) -> list[RolledSegment]:
    """Selects the rolled segments to copy, oldest first.

    The first is the one that holds `from_offset`, the first offset that is not remote yet. It is
    copied whole, even if an earlier copy overlaps it. Only segments that end below the last stable
    offset are selected.
    """
    chosen = []
    for segment in segments:
        if segment.end_offset < from_offset:
            continue
        if segment.end_offset + 1 > last_stable_offset:
            break
        chosen.append(segment)
    return chosen


def copy_metadata(
    log: LogDescription, segment: RolledSegment, *, broker_id: int, now_ms: int
) -> RemoteLogSegmentMetadata:
    """Metadata of a new copy of a segment, under a new id.

    Raises:
        InvalidRequestError: the log's leader epochs do not cover the segment.
    """
    epochs = log.epoch_cache().entries_in_range(segment.base_offset, segment.end_offset + 1)
    return RemoteLogSegmentMetadata(
        segment_id=RemoteLogSegmentId.generate(log.topic_id_partition),
        start_offset=segment.base_offset,
        end_offset=segment.end_offset,
        broker_id=broker_id,
        max_timestamp_ms=segment.max_timestamp_ms,
        event_timestamp_ms=now_ms,
        segment_size_bytes=segment.size_bytes,
        segment_leader_epochs={entry.epoch: entry.start_offset for entry in epochs},
        txn_index_empty=not segment.has_aborted_transactions,
    )
