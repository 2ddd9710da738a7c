"""Warns of segments that Apache Kafka has deleted well within their topic's retention.

Kafka does not tell its plugins why it deletes a segment, so this compares with the retention.
"""

import math

from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.escaping import shell_arguments, shell_word

from aquifer_admin.apache.model import Apache
from aquifer_admin.services.metadata import Metadata


async def early_deletion_findings(peer: Metadata, apache: Apache) -> list[Finding]:
    """Returns a finding for each partition whose segments Kafka has deleted before their time.

    Only tiered topics whose settings are known are checked. A topic with a size limit is skipped,
    because that limit may explain a deletion.

    Raises:
        AquiferError: the metadata service failed.
    """
    topics = {topic.topic_id: topic for topic in apache.topics if topic.is_tiered}
    limits = {
        topic_id: topic.settings.total for topic_id, topic in topics.items() if topic.settings
    }
    retention_ms = {
        topic_id: int(limit.age_ms) if math.isfinite(limit.age_ms) else -1
        for topic_id, limit in limits.items()
        if math.isinf(limit.size_bytes)
    }
    if not retention_ms:
        return []
    deletions = (await peer.list_early_deletions(retention_ms=retention_ms)).partitions
    log_starts = {
        (topic_id, log.where.partition): log.offsets.log_start_offset
        for topic_id in {deletion.topic_id for deletion in deletions}
        for log in topics[topic_id].logs
        if log.offsets
    }
    findings = []
    for deletion in deletions:
        name = topics[deletion.topic_id].name
        # A topic's name has at most 249 characters, of which the suffix takes 9.
        options = f"--as {shell_word(name[:240] + '-restored')}"
        log_start = log_starts.get((deletion.topic_id, deletion.partition), 0)
        # Only the deleted offsets below the log start are reported here. Any later ones are either
        # still in other segments, or the audit reports them as missing.
        if gone := range(deletion.start_offset, min(deletion.end_offset, log_start)):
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
