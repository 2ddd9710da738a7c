"""Predicts which segments Apache Kafka's retention deletes."""

from collections.abc import Iterable, Mapping

from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_admin.cluster.retention import Limit


def first_kept(
    segments: Iterable[RemoteLogSegmentMetadata], limit: Limit, log_bytes: int, now_ms: int
) -> RemoteLogSegmentMetadata | None:
    """Returns the segment at which retention stops, given a log's segments from its start on.

    Kafka deletes none after it.
    """
    for segment in segments:
        log_bytes -= segment.segment_size_bytes
        if log_bytes < limit.size_bytes and now_ms - segment.age_mark_ms <= limit.age_ms:
            return segment
    return None


def is_in_lineage(segment: RemoteLogSegmentMetadata, lineage: Mapping[int, int]) -> bool:
    """Whether a leader with these starts of epochs has the segment's records. An empty lineage has not diverged."""
    epochs = [epoch for epoch, start in lineage.items() if start <= segment.end_offset]
    return not lineage or max(epochs, default=-1) == max(segment.segment_leader_epochs)


def counted_bytes(segments: Iterable[RemoteLogSegmentMetadata], highest_offset: int) -> int:
    """Sums up remote segments as the plugin lets Kafka count them: without those that overlap
    another, or uncopied local ones.
    """
    size_bytes, end_offset = 0, -1
    for segment in segments:
        if end_offset < segment.start_offset and segment.end_offset <= highest_offset:
            size_bytes, end_offset = size_bytes + segment.segment_size_bytes, segment.end_offset
    return size_bytes
