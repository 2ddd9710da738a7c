"""Reads a read replica's report, for `aquifer status` and for the metadata service's gauge alike."""

from typing import Final

from aquifer.metadata.v1.read_replica_service_pb2 import DescribeReadReplicaResponse
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_duration

SILENT_MS: Final = 60_000
"""A report older than this counts as missing. It is six times the brokers' interval."""


def source_findings(state: DescribeReadReplicaResponse) -> list[Finding]:
    """Returns a finding if a read replica cannot follow its source cluster, or follows no topic.

    A cluster that is not a read replica has no findings.
    """
    source, report = f"cluster {state.source_cluster_id}", state.report
    if not state.source_cluster_id:
        return []
    if state.age_ms > SILENT_MS:
        cause = f"no broker has compared the replica with {source} for {as_duration(state.age_ms)}"
        return [FindingCode.SOURCE_UNAVAILABLE.found(source, cause, "start one, or see its log")]
    if report.error:
        remedy = (
            "check the source's metadata service and manager, and the brokers' addresses of them"
        )
        cause = f"the replica cannot follow {source}: {report.error}"
        return [FindingCode.SOURCE_UNAVAILABLE.found(source, cause, remedy)]
    if report.HasField("total") and not report.total.partitions:
        cause = f"no tiered topic of {source} matches {report.pattern!r}"
        remedy = (
            "correct aquifer.read.replica.topics, or set remote.storage.enable=true at the source"
        )
        return [FindingCode.REPLICA_EMPTY.found(source, cause, remedy)]
    return []
