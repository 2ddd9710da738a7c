"""Warns of records that are dated in the future. Retention by time deletes nothing from their segment on."""

import math

from aquifer_core.health.findings import Finding, FindingCode

from aquifer_admin.apache.model import Apache
from aquifer_admin.cluster.retention import read_topic_defaults, retention_of
from aquifer_admin.output.values import as_time, counted
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.services.peer import if_supported


async def stuck_retention_findings(peer: Metadata, nodes: Snapshot, kafka: Apache) -> list[Finding]:
    """Checks the segments of all topics, unless a topic is known to have no time limit that reaches them.

    Raises:
        AquiferError: the metadata service failed.
    """
    response = await if_supported(peer.list_future_segments())
    if not response or not response.partitions:
        return []
    defaults = await read_topic_defaults(peer, nodes)
    topics = {str(t.topic_id): (t.name, retention_of(t.configs, defaults)) for t in nodes.topics}
    settings = topics | {t.topic_id: (t.name, t.settings) for t in kafka.topics if not t.is_left}
    local_starts = {
        (topic.topic_id, log.where.partition): log.offsets.local_log_start_offset
        for topic in kafka.topics
        for log in topic.logs
        if log.offsets
    }
    stuck: dict[str, list[tuple[int, int, int]]] = {}
    for row in (row for row in response.partitions if row.topic_id in settings):
        name, known = settings[row.topic_id]
        is_local = local_starts.get((row.topic_id, row.partition), math.inf) < row.end_offset
        if known is None or math.isfinite((known.local if is_local else known.total).age_ms):
            stuck.setdefault(name, []).append((row.partition, row.start_offset, row.timestamp_ms))
    return [_finding(name, partitions) for name, partitions in stuck.items()]


def _finding(name: str, partitions: list[tuple[int, int, int]]) -> Finding:
    (number, offset, timestamp_ms), *others = partitions
    also = f", and likewise in {counted(len(others), 'other partition')}" if others else ""
    return FindingCode.RETENTION_STUCK.found(
        name,
        f"{name}-{number} has a record dated {as_time(timestamp_ms)}, so retention by time stops at offset {offset}{also}",
        "free the disks with local.retention.bytes, and the bucket with retention.bytes or DeleteRecords."
        " message.timestamp.after.max.ms refuses such records",
        [(name, partition[0]) for partition in partitions],
    )
