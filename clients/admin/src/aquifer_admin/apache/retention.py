"""Predicts which segments Apache Kafka's retention deletes."""

from collections.abc import Iterable, Mapping, Sequence

from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_admin.cluster.retention import Limit


def first_kept(
    segments: Iterable[RemoteLogSegmentMetadata], limit: Limit, log_bytes: int, now_ms: int
) -> RemoteLogSegmentMetadata | None:
    """Returns the segment at which retention stops, given a log's segments from its start on. Kafka deletes none after it."""
    for segment in segments:
        log_bytes -= segment.segment_size_bytes
        if log_bytes < limit.size_bytes and now_ms - segment.age_mark_ms <= limit.age_ms:
            return segment
    return None


def in_lineage(
    segments: Sequence[RemoteLogSegmentMetadata], latest_epochs: Mapping[int, int]
) -> list[RemoteLogSegmentMetadata]:
    """Leaves out the segments with records that a later leader has given up. Retention neither counts nor deletes those."""
    starts: dict[int, int] = {}
    for epochs in (latest_epochs, *(segment.segment_leader_epochs for segment in segments)):
        starts |= {epoch: min(start, starts.get(epoch, start)) for epoch, start in epochs.items()}

    def is_given_up(segment: RemoteLogSegmentMetadata) -> bool:
        last = max(segment.segment_leader_epochs)
        return any(epoch > last and start <= segment.end_offset for epoch, start in starts.items())

    return [segment for segment in segments if not is_given_up(segment)]
