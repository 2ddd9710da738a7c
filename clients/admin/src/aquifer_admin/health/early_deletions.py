"""Warns of segments that Apache Kafka has deleted well within their topic's retention. It gives its plugins no reasons."""

import math

from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.apache.view import Apache
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import is_unsupported


async def early_deletion_findings(peer: Metadata, view: Apache) -> list[Finding]:
    """For the tiered topics whose settings Kafka has told, unless a size limit may explain a deletion.

    Raises:
        AquiferError: the metadata service failed.
    """
    topics = {each.topic_id: each for each in view.topics if each.is_tiered}
    limits = {key: each.settings.total for key, each in topics.items() if each.settings}
    retention_ms = {
        key: int(each.age_ms) if math.isfinite(each.age_ms) else -1
        for key, each in limits.items()
        if math.isinf(each.size_bytes)
    }
    if not retention_ms:
        return []
    try:
        deletions = (await peer.list_early_deletions(retention_ms=retention_ms)).partitions
    except AquiferError as error:
        if is_unsupported(error):
            return []
        raise
    starts = {
        (key, log.where.partition): log.offsets.log_start_offset
        for key in {each.topic_id for each in deletions}
        for log in topics[key].logs
        if log.offsets
    }
    findings = []
    for each in deletions:
        name, start = topics[each.topic_id].name, starts.get((each.topic_id, each.partition), 0)
        # Later offsets are in other segments, or the audit reports them as missing.
        if gone := range(each.start_offset, min(each.end_offset, start)):
            findings.append(
                FindingCode.SEGMENTS_DELETED_EARLY.found(
                    f"{name}-{each.partition}",
                    f"Apache Kafka has deleted offsets {offsets_text(gone)} of {name}-{each.partition},"
                    f" although the topic's retention is {limits[each.topic_id].text}",
                    "unless DeleteRecords or an earlier setting was meant to do that,"
                    f" look for their segments in the trash with `aquifer trash list {shell_arguments(name)}`",
                    [(name, each.partition)],
                )
            )
    return findings
