"""The audit of offsets: a manager's, or one of the database alone for commands that run without brokers."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import AquiferError
from aquifer_core.health.audit import Unaccounted, audit_offsets, ranges_text
from aquifer_core.health.findings import Finding, FindingCode, Severity, errors_first
from aquifer_rpc.audit_evidence import evidence_from_pb
from aquifer_rpc.convert import tip_from_pb
from aquifer_rpc.convert.health import finding_from_pb, gap_from_pb

from aquifer_admin.health.processes import failed_check
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.services.peer import Role, UnservedCallError

_LISTING_S: Final = 300.0
_SKIPPED: Final = "audit: offsets are not checked"


@dataclass(frozen=True, slots=True, kw_only=True)
class Audit:
    """The result of an audit of offsets, as in `GetAuditReportResponse`.

    `partitions` and `age_ms` are None if there was no audit.
    """

    findings: Sequence[Finding] = ()
    gaps: Sequence[Gap] = ()
    partitions: int | None = None
    age_ms: int | None = None
    misses_segments: bool = False
    """It has only the recorded gaps, and not those of segments that were given up since."""


def joined(of_nodes: Audit, of_kafka: Audit) -> Audit:
    """Combines the audit of the broker nodes with that of Apache Kafka."""
    counts = [audit.partitions for audit in (of_nodes, of_kafka) if audit.partitions is not None]
    return replace(
        of_nodes,
        findings=[*of_nodes.findings, *of_kafka.findings],
        partitions=sum(counts) if counts else None,
        age_ms=of_kafka.age_ms if of_nodes.age_ms is None else of_nodes.age_ms,
    )


async def read_audit(session: Session, topic: str = "") -> Audit:
    """Asks a manager for its audit. A failure becomes a finding."""
    try:
        report = await session.manager.get_audit_report(topic=topic)
    except UnservedCallError:  # A manager on other plugins than the two services has no audit.
        remedy = "let the manager use the metadata and storage services"
        return Audit(findings=[FindingCode.CHECK_SKIPPED.found("manager", _SKIPPED, remedy)])
    except AquiferError as error:
        return Audit(findings=[failed_check("audit", Role.MANAGER, error)])
    return Audit(
        findings=list(map(finding_from_pb, report.findings)),
        gaps=list(map(gap_from_pb, report.gaps)),
        partitions=report.partitions,
        age_ms=report.age_ms,
    )


async def read_audit_of(session: Session, topic: TopicInfo) -> Audit:
    """Returns the audit of a hosted topic."""
    if topic.is_hidden:
        return audit_hidden(await session.metadata.snapshot(), topic)
    return await read_audit(session, topic.name)


def audit_hidden(snapshot: Snapshot, only: TopicInfo | None = None) -> Audit:
    """Reports the gaps that a rebuild has recorded for the topics in the trash, or `only` for one.

    Gaps that an operator has accepted are left out. A topic gets a full audit once it is restored.
    """
    gaps, findings = list[Gap](), list[Finding]()
    for topic in snapshot.hidden_topics:
        if only is not None and topic.topic_id != only.topic_id:
            continue
        lost = defaultdict(list)  # Partition number -> ranges of lost offsets.
        for gap in topic.gaps:
            if not gap.accepted:
                gaps.append(gap)
                lost[gap.partition].append(gap.offsets)
        for number, ranges in lost.items():
            findings += Unaccounted(ranges, ()).findings(topic.id_of(number), is_hidden=True)
    return Audit(findings=findings, gaps=gaps, misses_segments=True)


async def audit_database(peer: Metadata, topic: str = "") -> list[Finding]:
    """Audits the offsets of `topic`, or of all topics, from the database alone.

    Missing offsets are errors in a coordinated partition. In any other they are warnings, because
    its brokers may have the records.
    """
    gaps, found = gaps_by_partition(await peer.snapshot()), list[Finding]()
    pages = await peer.list_stored_offsets.within(_LISTING_S)(topic=topic)
    for partition in (stored for page in pages for stored in page.partitions):
        where = tip_from_pb(partition.topic_id_partition)
        recorded_gaps = gaps.get((str(where.topic_id), where.partition), ())
        # No broker is asked, so the evidence has None in place of the leader's offsets.
        result = audit_offsets(evidence_from_pb(partition, None, recorded_gaps))
        is_coordinated = partition.HasField("released_offset")
        if is_coordinated:
            found += result.findings(where)
        elif result.lost:
            finding = FindingCode.OFFSETS_MISSING.found_in(
                where,
                f"offsets {ranges_text(result.lost)} of {where.topic}-{where.partition} are in no remote segment",
                "unless they have expired or a broker still has them, restore their objects and repeat",
            )
            found.append(replace(finding, severity=Severity.WARNING))
    return errors_first(found)


def gaps_by_partition(snapshot: Snapshot) -> Mapping[tuple[str, int], Sequence[Gap]]:
    """Returns the recorded gaps by topic id and partition."""
    gaps = defaultdict(list)
    for topic in snapshot.topics:
        for gap in topic.gaps:
            gaps[str(topic.topic_id), gap.partition].append(gap)
    return gaps
