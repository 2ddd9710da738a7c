"""How far a read replica is behind its source."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer_core.health.findings import Finding
from aquifer_rpc.replica_reports import source_findings

from aquifer_admin.services.metadata import Metadata


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaLag:
    """How far a read replica is behind in one topic, or in all.

    None means unknown, or for `tiered_until_ms`, not behind.
    """

    topic: str | None
    partitions: int
    offsets_behind: int | None
    unknown_partitions: int
    tiered_until_ms: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadReplicaState:
    """The brokers' last report. `total` is None before the first."""

    source_cluster_id: str
    pattern: str
    age_ms: int
    total: ReplicaLag | None
    topics: Sequence[ReplicaLag]
    findings: Sequence[Finding]


async def read_replica_state(metadata: Metadata) -> ReadReplicaState | None:
    """Describes the read replica; None if the cluster is not one."""
    state = await metadata.describe_read_replica()
    if not state.source_cluster_id:
        return None
    report = state.report
    return ReadReplicaState(
        source_cluster_id=state.source_cluster_id,
        pattern=report.pattern,
        age_ms=state.age_ms,
        total=_lag(report.total) if report.HasField("total") else None,
        topics=list(map(_lag, report.topics)),
        findings=source_findings(state),
    )


def _lag(lag: pb.ReplicaLag) -> ReplicaLag:
    """Converts a reported lag. The number of offsets is unknown if no partition's end is known."""
    is_unknown = lag.partitions > 0 and lag.unknown_partitions == lag.partitions
    return ReplicaLag(
        topic=lag.topic or None,
        partitions=lag.partitions,
        offsets_behind=None if is_unknown else lag.offsets_behind,
        unknown_partitions=lag.unknown_partitions,
        tiered_until_ms=None if lag.tiered_until_ms < 0 else lag.tiered_until_ms,
    )
