"""Gathers everything that `aquifer status` and the console's overview show about health.

The checks fill in one `Health`. The `ServiceWatch` has the probed state of each service's replicas,
and abandons a check whose store or database hangs. The *roster* has what the replicas report to the
metadata service. The *nodes* are Aquifer's own brokers, as opposed to Apache Kafka's.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final

from aquifer_core.config.withholding import withheld_findings
from aquifer_core.errors import AquiferError, ErrorReason
from aquifer_core.health.findings import Finding, FindingCode, errors_first
from aquifer_rpc.audit_evidence import default_findings
from aquifer_rpc.request_context import despite_outdated_database

from aquifer_admin.cluster.lookup import (
    has_broker_nodes,
    in_parallel,
    is_expiration_paused,
    reached_by_id,
)
from aquifer_admin.cluster.managed import Listing, ManagedPartition, read_briefly
from aquifer_admin.health import listeners, processes, replicas
from aquifer_admin.health.apache_kafka import apache_findings, audit_apache
from aquifer_admin.health.audit import Audit, audit_hidden, joined, read_audit
from aquifer_admin.health.clients import producer_findings, read_findings, sign_in_findings
from aquifer_admin.health.clocks import clock_findings
from aquifer_admin.health.coordinators import CoordinatorStatus, coordinator_status
from aquifer_admin.health.database import check_database, lost_segment_findings
from aquifer_admin.health.read_replica import ReadReplicaState, read_replica_state
from aquifer_admin.health.roster import Roster, read_roster, roster_findings
from aquifer_admin.health.service_watch import ServiceWatch
from aquifer_admin.health.stuck_retention import stuck_retention_findings
from aquifer_admin.health.tiering import (
    TieringTotals,
    read_wal_findings,
    tiering_findings,
    tiering_totals,
)
from aquifer_admin.health.trash import TrashSummary, read_trash_summary
from aquifer_admin.links.status import read_links
from aquifer_admin.moves.progress import MoveInProgress, read_moves, throttle_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.database import Durability
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.services.peer import Role
from aquifer_admin.topics.conversion import read_stuck_conversions
from aquifer_admin.views.apache_kafka import ApacheView
from aquifer_admin.views.cluster_view import ClusterView
from aquifer_admin.views.lookup import Clusters, read_clusters
from aquifer_admin.views.nodes import NodeView

_AUDIT_GRACE_S: Final = 2.0
"""The audit reads no object, but the brokers that it asks may be waiting for one."""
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
    """What was observed, and the findings, errors first.

    `brokers` and `partitions` are None if the cluster cannot be read.
    """

    services: Sequence[processes.ServiceState]
    findings: list[Finding]
    brokers: Sequence[processes.BrokerState] | None = None
    partitions: PartitionTotals | None = None
    tiering: TieringTotals = field(default_factory=TieringTotals)
    unhealthy: Sequence[replicas.UnhealthyPartition] = ()
    journal: CoordinatorStatus = field(default_factory=CoordinatorStatus)
    audit: Audit = field(default_factory=Audit)
    moves: Sequence[MoveInProgress] = ()
    throttle: int | None = None
    kafka_clusters: Sequence[ApacheView] = ()
    notices: Sequence[str] = ()
    read_replica: ReadReplicaState | None = None
    trash: TrashSummary | None = None
    durability: Durability | None = None
    has_nodes: bool = True
    roster: Roster = field(default_factory=Roster)


async def read_health(session: Session) -> Health:
    """Runs all checks, even on an outdated database. Whatever cannot be read becomes a finding.

    If the cluster cannot be read, the partial results are dropped, except the findings and what is
    known about the services.
    """
    with despite_outdated_database():
        watch = await ServiceWatch.begin(session)
    health = Health(services=(), findings=[])
    try:
        await watch.unless_silent(Role.METADATA, _check_cluster(watch, health))
    except AquiferError as error:
        health = Health(
            services=(),
            findings=[*health.findings, processes.failed_check("cluster", Role.METADATA, error)],
            read_replica=health.read_replica,
            # A database without the expected tables cannot show that there are broker nodes. A
            # manager that does not run then counts as not needed, and gets no finding.
            has_nodes=health.has_nodes and error.reason is not ErrorReason.SCHEMA_MISMATCH,
            roster=health.roster,
        )
    health.services = _own_services(watch, health)
    # An unreachable coordinator already has a finding from its probe, so the roster's finding about
    # that coordinator is dropped.
    unreachable_coordinators = {
        f"coordinator at {row.address}"
        for row in health.journal.coordinators
        if row.state is processes.State.UNREACHABLE
    }
    roster_only = (
        finding
        for finding in health.roster.findings
        if finding.subject not in unreachable_coordinators
    )
    health.findings = errors_first(
        [*processes.service_findings(health.services), *roster_only, *health.findings]
    )
    return health


def _own_services(watch: ServiceWatch, health: Health) -> Sequence[processes.ServiceState]:
    """Returns the services as this kind of cluster needs them. A read replica has only a metadata service."""
    states = health.roster.without_stopped(watch.states)
    if health.read_replica is not None:
        return [service for service in states if service.role is Role.METADATA]
    return states if health.has_nodes else processes.without_nodes(states)


async def _check_cluster(watch: ServiceWatch, health: Health) -> None:
    """Checks the database, the brokers and the partitions, and stores the results in `health`.

    The caller adds the services and their findings. If the database has an error, it is not
    trusted, and the audits and the checks of the trash, conversions and links are skipped.
    """
    session = watch.session
    with despite_outdated_database():
        snapshot = await session.metadata.snapshot()
        await _check_roster(watch, health)
        health.read_replica = await read_replica_state(session.metadata)
        if health.read_replica is not None:
            await _check_read_replica(watch, snapshot, health, health.read_replica)
            return
        database_findings, health.durability = await check_database(session, snapshot)
        await watch.sample_stores()
    health.has_nodes = has_broker_nodes(snapshot)
    # With only Apache Kafka, the segments in the bucket are what reveals a lost database.
    if not health.has_nodes and not any(finding.is_error for finding in database_findings):
        with suppress(AquiferError):  # An outage has its own finding.
            database_findings += await watch.unless_silent(
                Role.STORAGE, lost_segment_findings(session)
            )
    health.findings += database_findings
    is_trusted = not any(finding.is_error for finding in database_findings)

    async def audit_nodes() -> Audit:
        # A database that needs a rebuild refuses the manager, which runs the audit.
        if not snapshot.hosted_topics or not is_trusted:
            return Audit()
        try:
            return await watch.unless_silent(Role.STORAGE, read_audit(session), _AUDIT_GRACE_S)
        except AquiferError as error:
            return Audit(findings=[processes.failed_check("audit", Role.STORAGE, error)])

    nodes_audit, (clusters, kafka_audit), managed = await asyncio.gather(
        audit_nodes(),
        _read_and_audit_apache(session, snapshot, audits=is_trusted),
        _check_broker_nodes(watch, snapshot, health),
    )
    health.audit = joined(nodes_audit, kafka_audit)
    health.kafka_clusters = [view for view in clusters.of_kafka if view.snapshot.brokers]
    health.notices = clusters.apache.unknown_notices
    kafka_partitions = [row for view in clusters.of_kafka for row in await view.tiering_states()]
    health.tiering = _tiering_totals(
        managed, kafka_partitions, has_unknown_segments=bool(clusters.apache.unknown_notices)
    )
    # Lag is no fault where Kafka's own settings pause or delay the copies.
    copying = (row for row in kafka_partitions if not row.state.paused)
    expected_to_copy = [row for row in copying if row.failing_task or not row.is_copy_delayed]
    health.partitions = _totals(clusters.views)
    health.trash = await read_trash_summary(session.metadata) if is_trusted else None
    health.findings = errors_first(
        [
            *health.findings,
            *apache_findings(clusters.apache, snapshot),
            *tiering_findings(expected_to_copy),
            *replicas.missing_log_findings(snapshot),
            *replicas.hidden_replica_findings(snapshot),
            *audit_hidden(snapshot).findings,
            *default_findings(snapshot.defaults, snapshot.topics),
            *withheld_findings(snapshot.brokers, snapshot.topics),
            *(await _conversions(session, snapshot) if is_trusted else ()),
            *(await _links(session) if is_trusted and health.has_nodes else ()),
            *health.audit.findings,
        ]
    )


def _tiering_totals(
    managed: Listing | None,
    kafka_partitions: Sequence[ManagedPartition],
    *,
    has_unknown_segments: bool,
) -> TieringTotals:
    """Sums the tiering state of the managers' partitions and of Apache Kafka's.

    All totals are unknown if `managed` is None, which means that the managers could not be asked.
    `has_unknown_segments` says that some topics use another metadata manager than Aquifer's.
    """
    if managed is None:
        return TieringTotals()
    listing = Listing([*managed.rows, *kafka_partitions], managed.total + len(kafka_partitions))
    totals = tiering_totals(listing)
    if has_unknown_segments:
        # Only Aquifer's metadata manager reports lag and failures, so those totals are unknown.
        return TieringTotals(
            managed_partitions=totals.managed_partitions, paused_partitions=totals.paused_partitions
        )
    return totals


async def _check_roster(watch: ServiceWatch, health: Health) -> None:
    try:
        roster = await read_roster(watch.session.metadata, watch.states)
        health.roster = replace(roster, findings=await roster_findings(roster))
    except AquiferError as error:
        health.findings.append(processes.failed_check("replicas", Role.METADATA, error))


async def _check_read_replica(
    watch: ServiceWatch, snapshot: Snapshot, health: Health, replica: ReadReplicaState
) -> None:
    """Checks a read replica's database and brokers, and stores the results in `health`.

    The source cluster's services are checked by the replica's brokers, whose findings are included.
    """
    session = watch.session
    health.brokers = await in_parallel(
        processes.broker_row(session, broker) for broker in snapshot.brokers
    )
    health.unhealthy = replicas.unhealthy_partitions(snapshot)
    health.partitions = _totals([NodeView(session, snapshot)])
    serving = {service.address for service in watch.states if service.is_serving}
    # The database's durability does not matter, because a read replica acknowledges no records.
    database_findings, _ = await check_database(session, snapshot)
    health.findings = errors_first(
        [
            *health.findings,
            *database_findings,
            *([] if health.brokers else [_NO_BROKER]),
            *processes.broker_findings(health.brokers),
            *await clock_findings(session, serving),
            *replicas.replica_findings(health.unhealthy),
            *await sign_in_findings(session, health.brokers),
            *replica.findings,
            *await read_findings(session, health.brokers),
        ]
    )


async def _read_and_audit_apache(
    session: Session, snapshot: Snapshot, *, audits: bool
) -> tuple[Clusters, Audit]:
    """Reads Apache Kafka's clusters, and returns them with their audit.

    With `audits`, it audits their offsets, and looks for stuck retention in all topics, including
    the broker nodes'. Otherwise the audit is empty. A failure becomes a finding of the audit.
    """
    clusters = Clusters(session, snapshot)
    try:
        with despite_outdated_database():
            clusters = await read_clusters(session, snapshot=snapshot)
        audit = await audit_apache(session, snapshot, clusters.apache) if audits else Audit()
        if audits:
            stuck = await stuck_retention_findings(session.metadata, snapshot, clusters.apache)
            audit = replace(audit, findings=[*audit.findings, *stuck])
    except AquiferError as error:
        audit = Audit(findings=[processes.failed_check("Apache Kafka", Role.METADATA, error)])
    return clusters, audit


async def _check_broker_nodes(
    watch: ServiceWatch, snapshot: Snapshot, health: Health
) -> Listing | None:
    """Checks the broker nodes with their coordinators, tiering and clients, and updates `health`.

    Returns the managers' partitions, or None if the managers cannot be asked.
    """
    session, services = watch.session, _own_services(watch, health)
    serving = {service.address for service in services if service.is_serving}
    has_managers = all(service.state is not processes.State.NOT_NEEDED for service in services)
    with despite_outdated_database():
        (
            brokers,
            clocks,
            (managed, tiering),
            health.journal,
            health.moves,
            wal,
        ) = await asyncio.gather(
            in_parallel(processes.broker_row(session, broker) for broker in snapshot.brokers),
            clock_findings(session, serving),
            _tiering(session, snapshot, has_managers=has_managers),
            coordinator_status(watch, snapshot),
            read_moves(session, snapshot),
            read_wal_findings(session),
        )
        producers, consumers, sign_in = await asyncio.gather(
            producer_findings(session, brokers),
            read_findings(session, brokers),
            sign_in_findings(session, brokers),
        )
    health.brokers, health.throttle = brokers, throttle_of(snapshot)
    health.unhealthy = replicas.unhealthy_partitions(snapshot)
    if not brokers and has_broker_nodes(snapshot):
        health.findings.append(_NO_BROKER)
    health.findings += chain(
        processes.broker_findings(brokers),
        processes.unaudited_findings(brokers),
        replicas.withdrawal_findings(snapshot),
        listeners.difference_findings(snapshot.brokers, snapshot.topics),
        listeners.address_findings(snapshot.brokers, brokers),
        clocks,
        tiering,
        health.journal.findings,
        replicas.replica_findings(health.unhealthy),
        replicas.move_findings(health.moves),
        wal,
        # No producer is to blame for falling behind while the cluster has a bottleneck.
        () if health.roster.has_bottleneck else producers,
        consumers,
        sign_in,
    )
    return managed


async def _conversions(session: Session, snapshot: Snapshot) -> list[Finding]:
    try:
        return await read_stuck_conversions(session.metadata, snapshot)
    except AquiferError as error:
        return [processes.failed_check("conversions", Role.METADATA, error)]


async def _links(session: Session) -> list[Finding]:
    try:
        return [finding for link in await read_links(session.metadata) for finding in link.findings]
    except AquiferError as error:
        return [processes.failed_check("links", Role.METADATA, error)]


async def _tiering(
    session: Session, snapshot: Snapshot, *, has_managers: bool
) -> tuple[Listing | None, Iterable[Finding]]:
    """Returns the managers' brief listing of partitions, or None if that fails, and the findings."""
    try:
        listing = await read_briefly(session) if has_managers else Listing([], 0)
    except AquiferError as error:
        return None, [processes.failed_check("partitions", Role.MANAGER, error)]
    return listing, tiering_findings(listing.rows, reached_by_id(snapshot))


def _totals(views: Sequence[ClusterView]) -> PartitionTotals:
    """Counts the topics and partitions of all clusters, without topics that no cluster has claimed.

    A partition can count as under-replicated only if its topic's settings, and so its ISR, are
    known.
    """
    owned = [view for view in views if view.kafka_cluster_id != ""]
    topics = [(view, topic) for view in owned for topic in view.snapshot.topics]
    with_isr = (topic.partitions for view, topic in topics if view.knows_settings(topic))
    return PartitionTotals(
        topics=len(topics),
        expiration_paused_topics=sum(is_expiration_paused(topic) for _, topic in topics),
        partitions=sum(len(topic.partitions) for _, topic in topics),
        leaderless_partitions=sum(replicas.count_leaderless(view.snapshot) for view in owned),
        under_replicated_partitions=sum(
            map(replicas.is_under_replicated, chain.from_iterable(with_isr))
        ),
    )
