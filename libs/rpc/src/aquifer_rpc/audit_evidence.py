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

    The result says which offsets must be in remote segments (`tiered`) and which must be in the
    journal (`journaled`), and which segments and chunks exist.

    Without the leader's report, only the offsets that the database knows of are checked. Fetch the
    leader's report first, so that the database's report has every segment that the leader counts.
    """
    # The lists are flat. `runs` has triples of leader epoch, start and end, `chunks` pairs of start
    # and end, and `lineage` pairs of leader epoch and start.
    runs, chunks = list(stored.segment_runs), list(stored.journal_runs)
    run_epochs, run_starts, run_ends = runs[::3], runs[1::3], runs[2::3]
    segments = list(zip(run_epochs, map(range, run_starts, run_ends, strict=True), strict=True))
    lineage = [] if led is None else list(led.lineage)
    is_coordinated = stored.HasField("released_offset")
    if is_coordinated:
        # The database's offsets date from the last checkpoint, so the leader's may be higher.
        start = max(stored.log_start_offset, 0 if led is None else led.log_start_offset)
        tiered_end = max(start, stored.released_offset, 0 if led is None else led.untiered_offset)
    elif led is not None:
        start, tiered_end = led.log_start_offset, led.untiered_offset
    else:
        has_log_start = stored.HasField("log_start_offset")
        start = stored.log_start_offset if has_log_start else min(run_starts, default=0)
        tiered_end = max(run_ends, default=0)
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
    # `dispute` describes which brokers have another value. It is empty if all brokers agree.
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
        broker_setting = TOPIC_DEFINITIONS[default.key].synonyms[0]
        finding = FindingCode.DEFAULTS_DISPUTED.found(
            default.key,
            f"{cause}, so topics that rely on it delete nothing"
            + (f", such as {affected[0]}" if affected else ""),
            (
                f"state the same {broker_setting} in every broker's "
                f"settings, or set {default.key} on those topics"
            ),
        )
        yield finding if affected else replace(finding, severity=Severity.WARNING)
