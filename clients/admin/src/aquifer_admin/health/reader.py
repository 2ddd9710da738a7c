"""Gathers everything that `aquifer status` and the console's overview show about health."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode, errors_first
from aquifer_rpc.audit_evidence import default_findings
from aquifer_rpc.request_context import despite_outdated_database

from aquifer_admin.apache.reader import read_apache
from aquifer_admin.apache.states import state_of, tiered_logs
from aquifer_admin.apache.view import Apache
from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel, is_expiration_paused
from aquifer_admin.cluster.managed import Listing, read_briefly
from aquifer_admin.health.apache_kafka import apache_findings, audit_apache
from aquifer_admin.health.audit import Audit, joined, read_audit
from aquifer_admin.health.clocks import clock_findings
from aquifer_admin.health.coordinators import CoordinatorStatus, coordinator_status
from aquifer_admin.health.database import database_findings
from aquifer_admin.health.processes import (
    BrokerState,
    ServiceState,
    State,
    broker_findings,
    broker_row,
    failed_check,
    service_findings,
    service_row,
    without_nodes,
)
from aquifer_admin.health.producers import producer_findings
from aquifer_admin.health.read_replica import ReplicaState, read_replica_state
from aquifer_admin.health.replicas import (
    UnhealthyPartition,
    count_leaderless,
    is_under_replicated,
    move_findings,
    replica_findings,
    unhealthy_partitions,
    withdrawal_findings,
)
from aquifer_admin.health.sign_in import sign_in_findings
from aquifer_admin.health.tiering import (
    TieringTotals,
    read_wal_findings,
    tiering_findings,
    tiering_totals,
)
from aquifer_admin.health.trash import TrashSummary, read_trash_summary
from aquifer_admin.moves.progress import MoveInProgress, read_moves, throttle_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Role
from aquifer_admin.topics.conversion import read_stuck_conversions

_NO_BROKER: Final = FindingCode.NO_BROKER.found(
    "brokers", "no broker is running", "start one; any new one will do"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionTotals:
    """Counts over the known topics of all clusters."""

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
    apache: Apache = field(default_factory=Apache)
    replica: ReplicaState | None = None
    trash: TrashSummary | None = None


async def read_health(session: Session) -> Health:
    """Works on an outdated database too. What cannot be read is a finding."""
    replicas = [peer for role in Role for peer in session.replicas(role)]
    with despite_outdated_database():
        services = await in_parallel(service_row(session, peer) for peer in replicas)
        health = Health(services=services, findings=list(service_findings(services)))
        try:
            snapshot = await session.metadata.snapshot()
            health.replica = await read_replica_state(session.metadata)
            if health.replica is not None:
                return await _of_replica(session, snapshot, health, health.replica)
            of_database = await database_findings(session, snapshot)
        except AquiferError as error:
            health.findings.append(failed_check("cluster", Role.METADATA, error))
            return health
    if not has_broker_nodes(snapshot):
        health.services = without_nodes(services)
        health.findings = list(service_findings(health.services))
    health.findings += of_database
    is_trusted = not any(finding.is_error for finding in of_database)

    async def audit_nodes() -> Audit:
        # The manager is refused by a database that needs a rebuild.
        return await read_audit(session) if snapshot.topics and is_trusted else Audit()

    of_nodes, (health.apache, of_kafka), managed = await asyncio.gather(
        audit_nodes(),
        _apache(session, snapshot, audits=is_trusted),
        _observe(session, snapshot, health),
    )
    health.audit = joined(of_nodes, of_kafka)
    rows = [(topic, state_of(topic, log)) for topic, log in tiered_logs(health.apache)]
    if managed is not None:
        listing = Listing([*managed.rows, *(row for _, row in rows)], managed.total + len(rows))
        health.tiering = tiering_totals(listing)
    # Kafka's own settings can hold copies back.
    due = [
        row
        for topic, row in rows
        if not topic.is_copy_disabled and (row.failing_task or not topic.is_copy_delayed)
    ]
    health.partitions = _totals(snapshot, health.apache)
    health.trash = await read_trash_summary(session.metadata) if is_trusted else None
    health.findings = errors_first(
        [
            *health.findings,
            *apache_findings(health.apache, snapshot),
            *tiering_findings(due),
            *default_findings(snapshot),
            *(await _conversions(session, snapshot) if is_trusted else ()),
            *health.audit.findings,
        ]
    )
    return health


async def _of_replica(
    session: Session, snapshot: cluster_pb2.ClusterSnapshot, health: Health, replica: ReplicaState
) -> Health:
    """It has only a metadata service and brokers; they check the source's services."""
    health.services = [service for service in health.services if service.role is Role.METADATA]
    health.brokers = await in_parallel(broker_row(session, broker) for broker in snapshot.brokers)
    health.unhealthy = unhealthy_partitions(snapshot)
    health.partitions = _totals(snapshot, Apache())
    serving = {service.address for service in health.services if service.is_serving}
    health.findings = errors_first(
        [
            *service_findings(health.services),
            *await database_findings(session, snapshot),
            *([] if health.brokers else [_NO_BROKER]),
            *broker_findings(health.brokers),
            *await clock_findings(session, serving),
            *replica_findings(health.unhealthy),
            *await sign_in_findings(session, health.brokers),
            *replica.findings,
        ]
    )
    return health


async def _apache(
    session: Session, snapshot: cluster_pb2.ClusterSnapshot, *, audits: bool
) -> tuple[Apache, Audit]:
    view = Apache()
    try:
        with despite_outdated_database():
            view = await read_apache(session, snapshot)
        return view, await audit_apache(session, snapshot, view) if audits else Audit()
    except AquiferError as error:
        return view, Audit(findings=[failed_check("Apache Kafka", Role.METADATA, error)])


async def _observe(
    session: Session, snapshot: cluster_pb2.ClusterSnapshot, health: Health
) -> Listing | None:
    """Of the broker nodes. Returns the managers' partitions, unless they cannot be asked."""
    serving = {service.address for service in health.services if service.is_serving}
    has_managers = all(service.state is not State.NOT_NEEDED for service in health.services)
    with despite_outdated_database():
        (
            brokers,
            clocks,
            (managed, tiering),
            health.journal,
            health.moves,
            wal,
        ) = await asyncio.gather(
            in_parallel(broker_row(session, broker) for broker in snapshot.brokers),
            clock_findings(session, serving),
            _tiering(session, has_managers=has_managers),
            coordinator_status(session, snapshot),
            read_moves(session, snapshot),
            read_wal_findings(session),
        )
        producers, sign_in = await asyncio.gather(
            producer_findings(session, brokers), sign_in_findings(session, brokers)
        )
    health.brokers, health.throttle = brokers, throttle_of(snapshot)
    health.unhealthy = unhealthy_partitions(snapshot)
    if not brokers and has_broker_nodes(snapshot):
        health.findings.append(_NO_BROKER)
    health.findings += chain(
        broker_findings(brokers),
        withdrawal_findings(snapshot),
        clocks,
        tiering,
        health.journal.findings,
        replica_findings(health.unhealthy),
        move_findings(health.moves),
        wal,
        producers,
        sign_in,
    )
    return managed


async def _conversions(session: Session, snapshot: cluster_pb2.ClusterSnapshot) -> list[Finding]:
    try:
        return await read_stuck_conversions(session.metadata, snapshot)
    except AquiferError as error:
        return [failed_check("conversions", Role.METADATA, error)]


async def _tiering(
    session: Session, *, has_managers: bool
) -> tuple[Listing | None, Iterable[Finding]]:
    try:
        listing = await read_briefly(session) if has_managers else Listing([], 0)
    except AquiferError as error:
        return None, [failed_check("partitions", Role.MANAGER, error)]
    return listing, tiering_findings(listing.rows)


def _totals(snapshot: cluster_pb2.ClusterSnapshot, apache: Apache) -> PartitionTotals:
    of_kafka = [topic for topic in apache.topics if topic.cluster_id and not topic.is_gone]
    replicated = [partition for topic in snapshot.topics for partition in topic.partitions]
    # Without Kafka's answer, the in-sync replicas are unknown.
    replicated += [
        partition for topic in of_kafka if topic.settings for partition in topic.known.partitions
    ]
    logs = [log for topic in of_kafka for log in topic.logs]
    return PartitionTotals(
        topics=len(snapshot.topics) + len(of_kafka),
        expiration_paused_topics=sum(map(is_expiration_paused, snapshot.topics)),
        partitions=sum(len(topic.partitions) for topic in snapshot.topics) + len(logs),
        leaderless_partitions=count_leaderless(snapshot) + sum(log.leader < 0 for log in logs),
        under_replicated_partitions=sum(map(is_under_replicated, replicated)),
    )
