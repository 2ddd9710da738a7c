"""Warns of segments that Apache Kafka has deleted well within their topic's retention.

It gives its plugins no reasons.
"""

import math

from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.escaping import shell_arguments, shell_word

from aquifer_admin.apache.model import Apache
from aquifer_admin.services.metadata import Metadata


async def early_deletion_findings(peer: Metadata, apache: Apache) -> list[Finding]:
    """Checks the tiered topics whose settings are known, unless a size limit may explain a deletion.

    Raises:
        AquiferError: the metadata service failed.
    """
    topics = {topic.topic_id: topic for topic in apache.topics if topic.is_tiered}
    limits = {key: topic.settings.total for key, topic in topics.items() if topic.settings}
    retention_ms = {
        key: int(limit.age_ms) if math.isfinite(limit.age_ms) else -1
        for key, limit in limits.items()
        if math.isinf(limit.size_bytes)
    }
    if not retention_ms:
        return []
    deletions = (await peer.list_early_deletions(retention_ms=retention_ms)).partitions
    starts = {
        (key, log.where.partition): log.offsets.log_start_offset
        for key in {deletion.topic_id for deletion in deletions}
        for log in topics[key].logs
        if log.offsets
    }
    findings = []
    for deletion in deletions:
        name = topics[deletion.topic_id].name
        options = f"--as {shell_word(name[:240] + '-restored')}"
        start = starts.get((deletion.topic_id, deletion.partition), 0)
        # Later offsets are in other segments, or the audit reports them as missing.
        if gone := range(deletion.start_offset, min(deletion.end_offset, start)):
            findings.append(
                FindingCode.SEGMENTS_DELETED_EARLY.found(
                    f"{name}-{deletion.partition}",
                    f"Apache Kafka has deleted offsets {offsets_text(gone)} of {name}-{deletion.partition},"
                    f" although the topic's retention is {limits[deletion.topic_id].text}",
                    "unless DeleteRecords or an earlier setting was meant to do that, look for "
                    "their segments in the trash with "
                    f"`aquifer trash list {shell_arguments(name)}`. Until they leave it, "
                    f"`aquifer trash restore {shell_arguments(name, options=options)}` gives them "
                    "to a read replica",
                    [(name, deletion.partition)],
                )
            )
    return findings
