"""Gathers everything that `aquifer status` and the console's overview show about health."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import chain

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode, errors_first
from aquifer_rpc.audit_evidence import default_findings
from aquifer_rpc.request_context import despite_outdated_database

from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel, is_expiration_paused
from aquifer_admin.cluster.managed import read_briefly
from aquifer_admin.health.audit import Audit, read_audit
from aquifer_admin.health.clocks import clock_findings
from aquifer_admin.health.coordinators import CoordinatorStatus, coordinator_status
from aquifer_admin.health.database import database_findings
from aquifer_admin.health.processes import (
    BrokerState,
    ServiceState,
    broker_findings,
    broker_row,
    failed_check,
    service_findings,
    service_row,
)
from aquifer_admin.health.producers import producer_findings
from aquifer_admin.health.replicas import (
    UnhealthyPartition,
    count_leaderless,
    is_under_replicated,
    move_findings,
    replica_findings,
    unhealthy_partitions,
)
from aquifer_admin.health.tiering import (
    TieringTotals,
    read_wal_findings,
    tiering_findings,
    tiering_totals,
)
from aquifer_admin.moves.progress import MoveInProgress, read_moves, throttle_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionTotals:
    """Counts over the topics of the broker nodes."""

    topics: int
    expiration_paused_topics: int
    partitions: int
    leaderless_partitions: int
    under_replicated_partitions: int


@dataclass(slots=True, kw_only=True)
class Health:
    """What was observed, and the findings, errors first. `brokers` and `partitions` are None if the cluster cannot be read."""

    services: Sequence[ServiceState]
    findings: list[Finding]
    brokers: Sequence[BrokerState] | None = None
    partitions: PartitionTotals | None = None
    tiering: TieringTotals = field(default_factory=TieringTotals)
    unhealthy: Sequence[UnhealthyPartition] = ()
    journal: CoordinatorStatus = field(default_factory=CoordinatorStatus)
    audit: Audit = field(default_factory=Audit)
    moves: Sequence[MoveInProgress] = ()
    throttle: int | None = None


async def read_health(session: Session) -> Health:
    """Works on an outdated database too. What cannot be read is a finding."""
    replicas = [peer for role in Role for peer in session.replicas(role)]
    with despite_outdated_database():
        services = await in_parallel(service_row(session, peer) for peer in replicas)
        health = Health(services=services, findings=list(service_findings(services)))
        try:
            snapshot = await session.metadata.snapshot()
            of_database = await database_findings(session, snapshot)
        except AquiferError as error:
            health.findings.append(failed_check("cluster", Role.METADATA, error))
            return health
    health.findings += of_database
    # The manager is refused by a database that needs a rebuild, and Apache Kafka's topics are not in the snapshot.
    if snapshot.topics and not any(each.is_error for each in of_database):
        health.audit, _ = await asyncio.gather(
            read_audit(session), _observe(session, snapshot, health)
        )
    else:
        await _observe(session, snapshot, health)
    health.findings = errors_first(
        [*health.findings, *default_findings(snapshot), *health.audit.findings]
    )
    return health


async def _observe(session: Session, snapshot: cluster_pb2.ClusterSnapshot, health: Health) -> None:
    serving = {each.address for each in health.services if each.is_serving}
    with despite_outdated_database():
        (
            brokers,
            clocks,
            (health.tiering, tiering),
            health.journal,
            health.moves,
            wal,
        ) = await asyncio.gather(
            in_parallel(broker_row(session, each) for each in snapshot.brokers),
            clock_findings(session, serving),
            _tiering(session),
            coordinator_status(session, snapshot),
            read_moves(session, snapshot),
            read_wal_findings(session),
        )
        producers = await producer_findings(session, brokers)
    health.brokers, health.throttle = brokers, throttle_of(snapshot)
    health.unhealthy, health.partitions = unhealthy_partitions(snapshot), _totals(snapshot)
    if not brokers and has_broker_nodes(snapshot):
        remedy = "start one; any new one will do"
        health.findings.append(
            FindingCode.NO_BROKER.found("brokers", "no broker is running", remedy)
        )
    health.findings += chain(
        broker_findings(brokers),
        clocks,
        tiering,
        health.journal.findings,
        replica_findings(health.unhealthy),
        move_findings(health.moves),
        wal,
        producers,
    )


async def _tiering(session: Session) -> tuple[TieringTotals, Iterable[Finding]]:
    try:
        listing = await read_briefly(session)
    except AquiferError as error:
        return TieringTotals(), [failed_check("partitions", Role.MANAGER, error)]
    return tiering_totals(listing), tiering_findings(listing.rows)


def _totals(snapshot: cluster_pb2.ClusterSnapshot) -> PartitionTotals:
    partitions = [each for topic in snapshot.topics for each in topic.partitions]
    return PartitionTotals(
        topics=len(snapshot.topics),
        expiration_paused_topics=sum(map(is_expiration_paused, snapshot.topics)),
        partitions=len(partitions),
        leaderless_partitions=count_leaderless(snapshot),
        under_replicated_partitions=sum(map(is_under_replicated, partitions)),
    )
