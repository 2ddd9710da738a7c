"""Warns of records that are dated in the future. Retention by time deletes nothing from their segment on."""

import math

from aquifer_core.health.findings import Finding, FindingCode

from aquifer_admin.apache.model import Apache
from aquifer_admin.cluster.retention import read_topic_defaults, retention_of
from aquifer_admin.output.values import as_time, counted
from aquifer_admin.services.metadata import Metadata, Snapshot


async def stuck_retention_findings(peer: Metadata, nodes: Snapshot, kafka: Apache) -> list[Finding]:
    """Checks the segments of all topics, unless a topic is known to have no time limit that reaches them.

    Raises:
        AquiferError: the metadata service failed.
    """
    listed = (await peer.list_future_segments()).partitions
    rows = [
        (row.topic_id, row.partition, row.start_offset, row.end_offset, row.timestamp_ms)
        for row in listed
    ]
    logs = {(t.topic_id, log.where.partition): log for t in kafka.topics for log in t.logs}
    copied = {row[:2] for row in rows}
    rows += [
        (*key, log.offsets.active_offset, log.end_offset, log.offsets.future_timestamp_ms)
        for key, log in logs.items()
        if log.offsets and log.offsets.future_timestamp_ms and key not in copied
    ]
    if not rows:
        return []
    defaults = await read_topic_defaults(peer, nodes)
    topics = {str(t.topic_id): (t.name, retention_of(t.configs, defaults)) for t in nodes.topics}
    settings = topics | {t.topic_id: (t.name, t.settings) for t in kafka.topics if not t.is_left}
    stuck: dict[str, list[tuple[int, int, int]]] = {}
    for topic_id, number, start, end, timestamp_ms in (row for row in rows if row[0] in settings):
        (name, known), log = settings[topic_id], logs.get((topic_id, number))
        is_local = log and log.offsets and log.offsets.local_log_start_offset < end
        if known is None or math.isfinite((known.local if is_local else known.total).age_ms):
            stuck.setdefault(name, []).append((number, start, timestamp_ms))
    return [_finding(name, partitions) for name, partitions in stuck.items()]


def _finding(name: str, partitions: list[tuple[int, int, int]]) -> Finding:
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
