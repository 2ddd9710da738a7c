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
        if log_bytes < limit.size_bytes and now_ms - segment.age_mark_ms <= limit.age_ms:
            return segment
    return None


def is_in_lineage(segment: RemoteLogSegmentMetadata, lineage: Mapping[int, int]) -> bool:
    """Whether a leader has the segment's records, given its `lineage`: start offsets by epoch.

    That is so if the leader and the segment have the same epoch at the segment's end. Every segment
    is in an empty lineage.
    """
    epochs = [epoch for epoch, start in lineage.items() if start <= segment.end_offset]
    return not lineage or max(epochs, default=-1) == max(segment.segment_leader_epochs)


def counted_bytes(segments: Iterable[RemoteLogSegmentMetadata], highest_offset: int) -> int:
    """Returns the total size of remote segments, as the plugin lets Kafka count it for retention.

    `segments` are in offset order. One is left out if it overlaps an earlier segment, or if it ends
    above `highest_offset`, the highest copied offset, and so overlaps uncopied local segments.
    """
    size_bytes, end_offset = 0, -1
    for segment in segments:
        if end_offset < segment.start_offset and segment.end_offset <= highest_offset:
            size_bytes, end_offset = size_bytes + segment.segment_size_bytes, segment.end_offset
    return size_bytes
