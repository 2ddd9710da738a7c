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
    """Combines what the database (`stored`) and the leader (`led`) say of a partition's offsets.

    Without the leader's report, only the offsets that the database knows of are checked. Fetch the
    leader's report first, so that whatever it calls tiered is already in the database's.
    """
    # The lists are flat. `runs` has triples of leader epoch, start and end, `chunks` pairs of start
    # and end, and `lineage` pairs of leader epoch and start.
    runs, chunks = list(stored.segment_runs), list(stored.journal_runs)
    segments = list(zip(runs[::3], map(range, runs[1::3], runs[2::3], strict=True), strict=True))
    lineage = [] if led is None else list(led.lineage)
    is_coordinated = stored.HasField("released_offset")
    if is_coordinated:
        start = max(stored.log_start_offset, 0 if led is None else led.log_start_offset)
        tiered_end = max(start, stored.released_offset, 0 if led is None else led.untiered_offset)
    elif led is not None:
        start, tiered_end = led.log_start_offset, led.untiered_offset
    else:
        start = (
            stored.log_start_offset
            if stored.HasField("log_start_offset")
            else min(runs[1::3], default=0)
        )
        tiered_end = max(runs[2::3], default=0)
    return OffsetEvidence(
        tiered=range(start, tiered_end),
        segments=segments,
        lineage=list(zip(lineage[::2], lineage[1::2], strict=True)),
        journaled=range(tiered_end, stored.journal_end_offset),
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
    """Yields a finding for each default of a topic config on which the brokers do not agree.

    A dispute is only a warning if no topic relies on the default.
    """
    for default in filter(attrgetter("dispute"), defaults):
        cause = f"the default of {default.key} is {default.dispute}"
        if default.is_changing:
            yield FindingCode.DEFAULTS_CHANGING.found(
                default.key, cause, "it changes for the cluster within 30 s"
            )
            continue
        affected = [
            topic.name for topic in topics if relies_on(default.key, topic.configs, defaults)
        ]
        finding = FindingCode.DEFAULTS_DISPUTED.found(
            default.key,
            f"{cause}, so topics that rely on it delete nothing"
            + (f", such as {affected[0]}" if affected else ""),
            (
                f"state the same {TOPIC_DEFINITIONS[default.key].synonyms[0]} in every broker's "
                f"settings, or set {default.key} on those topics"
            ),
        )
        yield finding if affected else replace(finding, severity=Severity.WARNING)
