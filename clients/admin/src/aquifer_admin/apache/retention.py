"""Predicts which segments Apache Kafka's retention deletes."""

from collections.abc import Iterable, Mapping

from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_admin.cluster.retention import Limit


def first_kept(
    segments: Iterable[RemoteLogSegmentMetadata], limit: Limit, log_bytes: int, now_ms: int
) -> RemoteLogSegmentMetadata | None:
    """Returns the oldest segment that retention keeps, or None if it deletes them all.

    `segments` are a log's segments from its start on, and `log_bytes` is the log's size. A segment
    is deleted if it is too old, or if the log without it still reaches the size limit. Kafka
    deletes no segment after the first that it keeps.
    """
    for segment in segments:
        log_bytes -= segment.segment_size_bytes
        age_ms = now_ms - segment.age_mark_ms  # Normally the age of the segment's newest record.
        if log_bytes < limit.size_bytes and age_ms <= limit.age_ms:
            return segment
    return None


def is_in_lineage(segment: RemoteLogSegmentMetadata, lineage: Mapping[int, int]) -> bool:
    """Whether a leader has the segment's records, given its `lineage`: start offsets by epoch.

    The leader has them if its epoch at the segment's end offset is the segment's last epoch. An
    empty lineage accepts every segment.
    """
    if not lineage:
        return True
    begun_epochs = [epoch for epoch, start in lineage.items() if start <= segment.end_offset]
    leader_epoch_at_end = max(begun_epochs, default=-1)
    return leader_epoch_at_end == max(segment.segment_leader_epochs)


def counted_bytes(segments: Iterable[RemoteLogSegmentMetadata], highest_offset: int) -> int:
    """Returns the size of a log's remote segments that the plugin gives Kafka for retention.

    No offset is counted twice. A segment is left out if it overlaps an earlier segment. It is also
    left out if it ends above `highest_offset`, the highest copied offset, because it then overlaps
    local segments that are not copied yet. `segments` must be in offset order.
    """
    size_bytes, last_counted_offset = 0, -1
    for segment in segments:
        if segment.start_offset > last_counted_offset and segment.end_offset <= highest_offset:
            size_bytes += segment.segment_size_bytes
            last_counted_offset = segment.end_offset
    return size_bytes
