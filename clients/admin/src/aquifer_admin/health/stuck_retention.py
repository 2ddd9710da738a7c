"""Warns of records that are dated in the future.

Retention by time deletes nothing from the segment of such a record on, and so is *stuck*.
"""

import math
from typing import NamedTuple

from aquifer_core.health.findings import Finding, FindingCode

from aquifer_admin.apache.model import Apache
from aquifer_admin.cluster.retention import read_topic_defaults, retention_of
from aquifer_admin.output.values import as_time, counted
from aquifer_admin.services.metadata import Metadata, Snapshot


class _FutureSegment(NamedTuple):
    """A segment that has a record dated `timestamp_ms`, which is in the future."""

    topic_id: str
    partition: int
    start_offset: int
    end_offset: int
    timestamp_ms: int


async def stuck_retention_findings(peer: Metadata, nodes: Snapshot, kafka: Apache) -> list[Finding]:
    """Returns a finding for each topic whose retention is stuck, on broker nodes or Apache Kafka.

    The records are known from remote segment metadata, and from what Apache Kafka's leaders report
    about their active segments. A topic is skipped if it is known to have no time limit that
    applies to the segment.

    Raises:
        AquiferError: the metadata service failed.
    """
    listed = (await peer.list_future_segments()).partitions
    future_segments = [
        _FutureSegment(
            row.topic_id, row.partition, row.start_offset, row.end_offset, row.timestamp_ms
        )
        for row in listed
    ]
    logs = {
        (topic.topic_id, log.where.partition): log for topic in kafka.topics for log in topic.logs
    }
    # Add the active segments of Apache Kafka, unless a remote segment already stops the retention.
    with_remote_segment = {(segment.topic_id, segment.partition) for segment in future_segments}
    future_segments += [
        _FutureSegment(
            *key, log.offsets.active_offset, log.end_offset, log.offsets.future_timestamp_ms
        )
        for key, log in logs.items()
        if log.offsets and log.offsets.future_timestamp_ms and key not in with_remote_segment
    ]
    if not future_segments:
        return []
    defaults = await read_topic_defaults(peer, nodes)
    node_settings = {
        str(topic.topic_id): (topic.name, retention_of(topic.configs, defaults))
        for topic in nodes.topics
    }
    # Topic id -> the topic's name and its retention, which is None if it is unknown.
    settings = node_settings | {
        topic.topic_id: (topic.name, topic.settings) for topic in kafka.topics if not topic.is_left
    }
    stuck: dict[str, list[tuple[int, int, int]]] = {}
    for topic_id, partition, start, end, timestamp_ms in future_segments:
        if topic_id not in settings:
            continue
        name, retention = settings[topic_id]
        if retention is not None:
            # A segment that is still on a broker's disk also stops the local retention.
            log = logs.get((topic_id, partition))
            is_local = log and log.offsets and log.offsets.local_log_start_offset < end
            limit = retention.local if is_local else retention.total
            if not math.isfinite(limit.age_ms):
                continue
        stuck.setdefault(name, []).append((partition, start, timestamp_ms))
    return [_finding(name, partitions) for name, partitions in stuck.items()]


def _finding(name: str, partitions: list[tuple[int, int, int]]) -> Finding:
    """Returns a topic's finding. Each of `partitions` is (number, offset where stuck, timestamp)."""
    (number, offset, timestamp_ms), *others = partitions
    also = f", and likewise in {counted(len(others), 'other partition')}" if others else ""
    return FindingCode.RETENTION_STUCK.found(
        name,
        (
            f"{name}-{number} has a record dated {as_time(timestamp_ms)}, so retention by time "
            f"stops at offset {offset}{also}"
        ),
        "free the disks with local.retention.bytes, and the bucket with retention.bytes or DeleteRecords."
        " message.timestamp.after.max.ms refuses such records",
        [(name, partition[0]) for partition in partitions],
    )
