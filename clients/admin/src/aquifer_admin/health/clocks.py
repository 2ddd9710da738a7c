"""Finds wrong clocks, for `aquifer status`."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.runtime.checked_clock import CLOCK_TOLERANCE_MS
from aquifer_core.text.amounts import as_duration

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import failed_check
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Role

_REMEDY = "synchronize the clocks"


async def clock_findings(session: Session, serving: set[str]) -> list[Finding]:
    """Returns a finding for each process whose clock is wrong. Only the metadata replicas in `serving` are asked."""
    replicas = [replica for replica in session.metadata_replicas if replica.address in serving]
    findings = [
        finding
        for findings in await in_parallel(map(_replica_findings, replicas))
        for finding in findings
    ]
    return list(dict.fromkeys(findings))


def describe_skews(clocks: pb.DescribeClocksResponse, address: str) -> list[Finding]:
    """Returns a finding for each wrong clock in the response of the metadata replica at `address`."""
    findings = []
    database_skew_ms = clocks.database_time_ms - clocks.service_time_ms
    is_database_off = abs(database_skew_ms) > CLOCK_TOLERANCE_MS
    if is_database_off:
        findings.append(_skew_finding("PostgreSQL", database_skew_ms, f"metadata at {address}"))
    # The service measures the other processes' skews against the earlier of its own clock and
    # PostgreSQL's. While those two agree, the findings name PostgreSQL.
    is_database_ahead = is_database_off and database_skew_ms > 0
    reference = "the metadata service" if is_database_ahead else "PostgreSQL"
    return findings + [
        _skew_finding(skew.process, skew.skew_ms, reference) for skew in clocks.skews
    ]


async def _replica_findings(metadata: Metadata) -> list[Finding]:
    try:
        clocks = await metadata.describe_clocks()
    except AquiferError as error:
        return [failed_check("clock", Role.METADATA, error)]
    return describe_skews(clocks, metadata.address)


def _skew_finding(process: str, skew_ms: int, reference: str) -> Finding:
    direction = "ahead of" if skew_ms > 0 else "behind"
    # Rounded, so that a skew of eight days less the network's delay does not read 7d23h.
    amount = as_duration(round(abs(skew_ms), -3))
    return FindingCode.CLOCK_WRONG.found(
        process, f"clock: {process} is {amount} {direction} {reference}", _REMEDY
    )
