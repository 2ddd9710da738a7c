"""Reads the audit's evidence, and the brokers' disputes, from the services' messages."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter

from aquifer.broker.v1.broker_log_service_pb2 import LedOffsets
from aquifer.metadata.v1.audit_service_pb2 import StoredOffsets
from aquifer.metadata.v1.cluster_metadata_service_pb2 import ClusterSnapshot, Topic
from aquifer_core.cluster_metadata.defaults import ClusterDefault, relies_on
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.health.audit import OffsetEvidence
from aquifer_core.health.findings import Finding, FindingCode, Severity

from aquifer_rpc.convert.health import gap_from_pb


def evidence_from_pb(
    stored: StoredOffsets, led: LedOffsets | None, gaps: Sequence[Gap]
) -> OffsetEvidence:
    """Combines what the database and the leader say of a partition's offsets.

    Without `led`, only the database's own are checked.

    Fetch `led` first, so that whatever the leader calls tiered is in `stored`.
    """
    runs, chunks = list(stored.segment_runs), list(stored.journal_runs)
    segments = list(zip(runs[::3], map(range, runs[1::3], runs[2::3], strict=True), strict=True))
    lineage = [] if led is None else list(led.lineage)
    if stored.HasField("released_offset"):
        start = max(stored.log_start_offset, 0 if led is None else led.log_start_offset)
        untiered = max(start, stored.released_offset, 0 if led is None else led.untiered_offset)
    elif led is not None:
        start, untiered = led.log_start_offset, led.untiered_offset
    else:
        start = (
            stored.log_start_offset
            if stored.HasField("log_start_offset")
            else min(runs[1::3], default=0)
        )
        untiered = max(runs[2::3], default=0)
    return OffsetEvidence(
        tiered=range(start, untiered),
        segments=segments,
        lineage=list(zip(lineage[::2], lineage[1::2], strict=True)),
        journaled=range(untiered, stored.journal_end_offset),
        chunks=list(map(range, chunks[::2], chunks[1::2], strict=True)),
        gaps=gaps,
    )


def gaps_by_partition(snapshot: ClusterSnapshot) -> Mapping[tuple[str, int], Sequence[Gap]]:
    """Groups the recorded gaps by topic id and partition number."""
    found = defaultdict(list)
    for topic in snapshot.topics:
        for gap in topic.gaps:
            found[topic.topic_id, gap.partition].append(gap_from_pb(gap))
    return found


def default_findings(
    defaults: Sequence[ClusterDefault], topics: Sequence[Topic | TopicInfo]
) -> Iterator[Finding]:
    """Yields a finding for each default on which the brokers do not agree."""
    for default in filter(attrgetter("dispute"), defaults):
        cause = f"the default of {default.key} is {default.dispute}"
        if default.is_changing:
            yield FindingCode.DEFAULTS_CHANGING.found(
                default.key, cause, "it changes for the cluster within 30 s"
            )
            continue
        names = [topic.name for topic in topics if relies_on(default.key, topic.configs, defaults)]
        finding = FindingCode.DEFAULTS_DISPUTED.found(
            default.key,
            f"{cause}, so topics that rely on it delete nothing"
            + (f", such as {names[0]}" if names else ""),
            (
                f"state the same {TOPIC_DEFINITIONS[default.key].synonyms[0]} in every broker's "
                f"settings, or set {default.key} on those topics"
            ),
        )
        yield finding if names else replace(finding, severity=Severity.WARNING)
