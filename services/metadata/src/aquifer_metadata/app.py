"""Assembles the metadata service from its concrete adapters.

Each `_serve_*` function adds gRPC services to the server and returns the background loops that they
need, for the caller to start. `signal` tells the stores when the database has changed. A `Fates`
records the grace periods of deleted records, and `manifests` lets a request wait until its change
is in a cluster manifest in the bucket.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import structlog
from aquifer.metadata.v1.access_control_service_pb2_grpc import (
    add_AccessControlServiceServicer_to_server,
)
from aquifer.metadata.v1.audit_service_pb2_grpc import add_AuditServiceServicer_to_server
from aquifer.metadata.v1.awaited_manifest_service_pb2_grpc import (
    add_AwaitedManifestServiceServicer_to_server,
)
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import (
    add_ClusterMetadataServiceServicer_to_server,
)
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import (
    add_ClusterRecoveryServiceServicer_to_server,
)
from aquifer.metadata.v1.conversion_service_pb2_grpc import add_ConversionServiceServicer_to_server
from aquifer.metadata.v1.database_service_pb2_grpc import add_DatabaseServiceServicer_to_server
from aquifer.metadata.v1.group_lag_service_pb2_grpc import add_GroupLagServiceServicer_to_server
from aquifer.metadata.v1.group_state_service_pb2_grpc import add_GroupStateServiceServicer_to_server
from aquifer.metadata.v1.journal_service_pb2_grpc import add_JournalServiceServicer_to_server
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import (
    add_KafkaClusterServiceServicer_to_server,
)
from aquifer.metadata.v1.link_service_pb2_grpc import add_LinkServiceServicer_to_server
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import (
    add_MetadataTopicServiceServicer_to_server,
)
from aquifer.metadata.v1.read_replica_service_pb2_grpc import (
    add_ReadReplicaServiceServicer_to_server,
    add_ReplicaSourceServiceServicer_to_server,
)
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import (
    add_RemoteLogMetadataServiceServicer_to_server,
)
from aquifer.metadata.v1.remote_store_service_pb2_grpc import (
    add_RemoteStoreServiceServicer_to_server,
)
from aquifer.metadata.v1.roster_service_pb2_grpc import add_RosterServiceServicer_to_server
from aquifer.metadata.v1.segment_replacement_service_pb2_grpc import (
    add_SegmentReplacementServiceServicer_to_server,
)
from aquifer.metadata.v1.segment_watch_service_pb2_grpc import (
    add_SegmentWatchServiceServicer_to_server,
)
from aquifer.metadata.v1.transaction_service_pb2_grpc import (
    add_TransactionServiceServicer_to_server,
)
from aquifer.metadata.v1.trash_service_pb2_grpc import add_TrashServiceServicer_to_server
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import (
    add_WalMetadataServiceServicer_to_server,
)
from aquifer.metadata.v1.write_batch_service_pb2_grpc import add_WriteBatchServiceServicer_to_server
from aquifer_client.process.presence import serving
from aquifer_core.bounds.services import REPLICA_WATCHES
from aquifer_core.concurrency.intake import Intake
from aquifer_core.health.roster import Load
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.dependency_health import DATABASE, DATABASE_LOGIN
from aquifer_rpc.process.gc_tuning import collect_less_often
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.telemetry.kafka_gauges import KafkaGauges

from aquifer_metadata.adapters.managers import current_trace_id
from aquifer_metadata.adapters.postgres.cluster.access import SqlAccessStore
from aquifer_metadata.adapters.postgres.cluster.brokers import SqlBrokerStore
from aquifer_metadata.adapters.postgres.cluster.change_log import initialize_cluster
from aquifer_metadata.adapters.postgres.cluster.clocks import SqlClockStore
from aquifer_metadata.adapters.postgres.cluster.configs import SqlConfigStore
from aquifer_metadata.adapters.postgres.cluster.defaults import change_due_defaults
from aquifer_metadata.adapters.postgres.cluster.health import PartitionHealth
from aquifer_metadata.adapters.postgres.cluster.level import SqlLevelStore
from aquifer_metadata.adapters.postgres.cluster.metadata_topic import SqlMetadataTopicStore
from aquifer_metadata.adapters.postgres.cluster.new_partitions import TopicDefaults
from aquifer_metadata.adapters.postgres.cluster.partitions import SqlPartitionStore
from aquifer_metadata.adapters.postgres.cluster.roster import SqlRosterStore
from aquifer_metadata.adapters.postgres.cluster.topics import SqlTopicStore
from aquifer_metadata.adapters.postgres.cluster.watch import SqlClusterWatch
from aquifer_metadata.adapters.postgres.conversion.driver import ConversionDriver
from aquifer_metadata.adapters.postgres.conversion.store import SqlConversionStore
from aquifer_metadata.adapters.postgres.coordination.group_lag import SqlGroupLagStore
from aquifer_metadata.adapters.postgres.coordination.group_states import SqlGroupStateStore
from aquifer_metadata.adapters.postgres.coordination.groups import SqlGroupStore
from aquifer_metadata.adapters.postgres.coordination.producer_ids import SqlProducerIdStore
from aquifer_metadata.adapters.postgres.coordination.transaction_log import SqlTransactionLog
from aquifer_metadata.adapters.postgres.engine.change_marks import PRUNE_INTERVAL_S, MarkPruner
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.durability import POLL_INTERVAL_S, Durability
from aquifer_metadata.adapters.postgres.engine.primary import LOGIN_TRIAL_S
from aquifer_metadata.adapters.postgres.engine.tracing import trace_statements
from aquifer_metadata.adapters.postgres.journal.inspection import SqlJournalInspection
from aquifer_metadata.adapters.postgres.journal.release import LogRelease
from aquifer_metadata.adapters.postgres.journal.store import SqlJournalStore
from aquifer_metadata.adapters.postgres.links.store import SqlLinkStore
from aquifer_metadata.adapters.postgres.read_replica.source import SqlReadReplicaSource
from aquifer_metadata.adapters.postgres.read_replica.store import SqlReadReplicaStore
from aquifer_metadata.adapters.postgres.recovery.appended_segments import SqlRebuiltSegments
from aquifer_metadata.adapters.postgres.recovery.audit import SqlAuditStore
from aquifer_metadata.adapters.postgres.recovery.awaited import SqlManifestDemand
from aquifer_metadata.adapters.postgres.recovery.copied_fates import SqlKeptStartCopies
from aquifer_metadata.adapters.postgres.recovery.positions import SqlPositionStore
from aquifer_metadata.adapters.postgres.recovery.store import SqlRecoveryStore
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import SqlKafkaClusters
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.remote_log.remote_store import SqlRemoteStore
from aquifer_metadata.adapters.postgres.schema import check_schema, migrate
from aquifer_metadata.adapters.postgres.trash.forgetting import TopicForgetting
from aquifer_metadata.adapters.postgres.trash.kept_starts import SqlKeptStarts
from aquifer_metadata.adapters.postgres.trash.requests import SqlTrashRequests
from aquifer_metadata.adapters.postgres.trash.reservations import SqlReservations
from aquifer_metadata.adapters.postgres.trash.store import SqlTrashStore
from aquifer_metadata.adapters.postgres.wal import epochs
from aquifer_metadata.adapters.postgres.wal.catalog import SqlWalCatalog
from aquifer_metadata.domain.lease_expiry import LeaseExpiryGuard
from aquifer_metadata.domain.ports import BrokerStore
from aquifer_metadata.domain.recovery.awaited import AwaitedManifests
from aquifer_metadata.domain.rollback import RollbackDetector
from aquifer_metadata.domain.roster.attendance import STORE_INTERVAL_S, Attendance
from aquifer_metadata.domain.roster.level import LevelKeeper
from aquifer_metadata.domain.trash import TrashPolicy
from aquifer_metadata.servicer.access_control_servicer import AccessControlServicer
from aquifer_metadata.servicer.audit_servicer import AuditServicer
from aquifer_metadata.servicer.awaited_manifests import (
    CLAIM_TURN,
    AwaitedManifestServicer,
    AwaitingGuard,
)
from aquifer_metadata.servicer.cluster.cluster_metadata_servicer import (
    ClusterMetadataServicer,
    ClusterStores,
)
from aquifer_metadata.servicer.cluster.intake_guard import IntakeGuard
from aquifer_metadata.servicer.cluster.write_batch_servicer import WriteBatchServicer
from aquifer_metadata.servicer.cluster_recovery_servicer import ClusterRecoveryServicer
from aquifer_metadata.servicer.conversion_servicer import ConversionServicer
from aquifer_metadata.servicer.database_guard import DatabaseGuard
from aquifer_metadata.servicer.database_servicer import DatabaseServicer
from aquifer_metadata.servicer.group_lag_servicer import GroupLagServicer
from aquifer_metadata.servicer.group_state_servicer import GroupStateServicer
from aquifer_metadata.servicer.journal_servicer import JournalServicer
from aquifer_metadata.servicer.kafka_cluster_servicer import KafkaClusterServicer
from aquifer_metadata.servicer.links.servicer import LinkServicer
from aquifer_metadata.servicer.metadata_topic_servicer import MetadataTopicServicer
from aquifer_metadata.servicer.read_replica_servicer import (
    ReadReplicaServicer,
    ReplicaSourceServicer,
)
from aquifer_metadata.servicer.remote_log_history_servicer import RemoteLogHistoryServicer
from aquifer_metadata.servicer.remote_store_servicer import RemoteStoreServicer
from aquifer_metadata.servicer.roster_servicer import RosterServicer
from aquifer_metadata.servicer.segment_replacement_servicer import SegmentReplacementServicer
from aquifer_metadata.servicer.segment_watch_servicer import SegmentWatchServicer
from aquifer_metadata.servicer.transaction_servicer import TransactionServicer
from aquifer_metadata.servicer.trash_servicer import TrashServicer
from aquifer_metadata.servicer.wal_metadata_servicer import WalMetadataServicer
from aquifer_metadata.settings import MetadataSettings

logger = structlog.get_logger(__name__)

_MIN_LEASE_CHECK_S = 0.05
_RESERVED_CONNECTIONS = 8
"""Three for database positions, two for brokers' renewals, and the rest for checks and the
coordinator's lease and rounds.
"""
_DAY_MS = 24 * 3600 * 1000
_SEGMENT_WATCHES = (
    "/aquifer.metadata.v1.RemoteLogMetadataService/WatchPartition",
    "/aquifer.metadata.v1.SegmentWatchService/WatchSegments",
)
_ENDLESS_METHODS = (
    "/aquifer.metadata.v1.ClusterMetadataService/WatchClusterMetadata",
    *_SEGMENT_WATCHES,
    CLAIM_TURN,
)


async def serve(settings: MetadataSettings) -> None:
    """Serves until SIGTERM or SIGINT."""
    collect_less_often()
    async with running_server(settings) as server:
        await server.run_until_signal()


async def migrate_only(settings: MetadataSettings, revision: str = "head") -> None:
    """Migrates the schema to the latest or a given revision."""
    await migrate(database_options(settings), revision)


@asynccontextmanager
async def running_server(settings: MetadataSettings) -> AsyncIterator[GrpcServer]:
    """Starts the metadata service and yields its gRPC server. Leaving the context stops the service.

    It prepares the database, adds the gRPC services, starts their background loops, and only then
    begins to serve.
    """
    options = database_options(settings)
    if settings.database.auto_migrate:
        await migrate(options)
    async with AsyncExitStack() as stack:
        database = await stack.enter_async_context(Database(options))
        trace_statements(database.engine.sync_engine)
        await check_schema(database)
        await initialize_cluster(database)
        signal = await stack.enter_async_context(ChangeSignal(database))

        # These parts notice lost commits, and keep track of whether commits survive a failover.
        positions = SqlPositionStore(database.reserved)
        detector = RollbackDetector(positions, SystemClock())
        durability = Durability(database, is_stated=settings.database.durable)
        levels = LevelKeeper(SqlLevelStore(database))
        await levels.start()
        manifests = AwaitedManifests(
            SqlManifestDemand(database, signal), durability, lambda: levels.level, SystemClock()
        )
        attendance = Attendance(SqlRosterStore(database), SystemClock())  # Keeps the roster.
        intake = Intake()

        server = GrpcServer(
            settings.grpc,
            name="metadata",
            zone=settings.zone,
            probes={DATABASE: database.reserved.probe},
            stalls={DATABASE_LOGIN: database.connector.login_refusal},
            endless_methods=_ENDLESS_METHODS,
            guard=IntakeGuard(AwaitingGuard(DatabaseGuard(detector, levels), manifests), intake),
            # A client that watches each partition on its own reopens all its watches at once.
            max_waiting_calls=2 * REPLICA_WATCHES.most,
        )
        server.add(
            add_DatabaseServiceServicer_to_server,
            DatabaseServicer(
                detector,
                positions,
                durability.report,
                partial(_watch_refusal, server),
                manifests.overdue_s,
            ),
        )

        for loop in (
            SupervisedLoop(
                "rollback detection",
                detector.verify,
                interval_s=1.0,
                backoff_max_s=2.0,
                run_deadline_s=options.statement_timeout_ms / 1000,
            ),
            SupervisedLoop(
                "standby detection", durability.poll, interval_s=POLL_INTERVAL_S, backoff_max_s=2.0
            ),
            SupervisedLoop("trial login", database.connector.try_login, interval_s=LOGIN_TRIAL_S),
            *_serve_cluster(
                settings, server, database, signal, manifests, levels=levels, intake=intake
            ),
            *_serve_remote_logs(settings, server, database, signal),
            *_serve_reports(
                server, database, signal, attendance, levels, fates=_fates(settings, database)
            ),
            _serve_trash(settings, server, database, signal),
            _serve_conversions(server, database, signal),
            _serve_links(settings, server, database, signal),
        ):
            await stack.enter_async_context(loop)

        await epochs.set_epoch_length(database, settings.cluster.wal_epoch_ms)
        # Bring the WAL epoch and floor up to date before serving. If the database was restored from
        # a backup, brokers must not get the backup's old floor.
        await epochs.tick(database, signal)
        journal = SqlJournalStore(database, detector, durability)
        for loop in _serve_diskless(settings, server, database, signal, journal):
            await stack.enter_async_context(loop)

        yield await stack.enter_async_context(
            serving(
                server,
                "metadata",
                attendance.report,
                Peers(settings.zone),
                lambda: Load(database_wait_s=database.commit_wait_s),
            )
        )


def database_options(settings: MetadataSettings) -> DatabaseOptions:
    """Converts the settings to the adapter's options."""
    database = settings.database
    return DatabaseOptions(
        dsn=database.dsn.get_secret_value(),
        reserved_connections=_RESERVED_CONNECTIONS,
        **database.model_dump(exclude={"auto_migrate", "dsn", "durable"}),
    )


def _watch_refusal(server: GrpcServer) -> str:
    """Returns why segment watches were refused in the last seconds; empty if none were."""
    return next(filter(None, map(server.stream_refusal, _SEGMENT_WATCHES)), "")


def _topic_defaults(settings: MetadataSettings) -> TopicDefaults:
    cluster = settings.cluster
    return TopicDefaults(
        num_partitions=cluster.default_partitions,
        replication_factor=cluster.default_replication_factor,
        max_partitions=cluster.max_partitions_per_topic,
        max_replication_factor=cluster.max_replication_factor,
    )


def _topic_store(
    settings: MetadataSettings, database: Database, signal: ChangeSignal
) -> SqlTopicStore:
    return SqlTopicStore(
        database,
        signal,
        _topic_defaults(settings),
        clock=SystemClock(),
        trace_id=current_trace_id,
        trash=_trash_policy(settings),
    )


def _cluster_stores(
    settings: MetadataSettings,
    database: Database,
    signal: ChangeSignal,
    manifests: AwaitedManifests,
) -> ClusterStores:
    """Builds the PostgreSQL stores behind `ClusterMetadataService`."""
    cluster = settings.cluster
    return ClusterStores(
        brokers=SqlBrokerStore(
            database,
            signal,
            lease_ms=cluster.broker_lease_ms,
            stateless_lease_ms=cluster.stateless_lease_ms,
        ),
        topics=_topic_store(settings, database, signal),
        configs=SqlConfigStore(
            database,
            signal,
            clock=SystemClock(),
            trace_id=current_trace_id,
            fates=_fates(settings, database),
        ),
        partitions=SqlPartitionStore(
            database, signal, max_replication_factor=cluster.max_replication_factor
        ),
        clocks=SqlClockStore(database, SystemClock()),
        groups=SqlGroupStore(database, manifests),
        producer_ids=SqlProducerIdStore(database),
        watch=SqlClusterWatch(
            database,
            signal,
            SystemClock(),
            poll_s=cluster.watch_poll_s,
            heartbeat_s=cluster.watch_heartbeat_s,
            trash=_trash_policy(settings),
        ),
    )


def _remote_log_manager(
    settings: MetadataSettings, database: Database, signal: ChangeSignal
) -> PostgresRemoteLogMetadataManager:
    """Builds the PostgreSQL store of remote segments' metadata, which implements Kafka's RLMM."""
    remote_log = settings.remote_log
    return PostgresRemoteLogMetadataManager(
        database,
        signal,
        clock=SystemClock(),
        trace_id=current_trace_id,
        page_size=remote_log.page_size,
        watch_poll_s=remote_log.watch_poll_s,
        forget_batch=remote_log.forget_batch,
        history_ms=remote_log.history_days * _DAY_MS,
        diskless_history_ms=remote_log.diskless_history_days * _DAY_MS,
        prune_batch=remote_log.prune_batch,
        undelete_grace_ms=_trash_policy(settings).grace_ms or 0,
        on_log_start=_fates(settings, database).log_start_moved,
    )


def _fates(settings: MetadataSettings, database: Database) -> Fates:
    return Fates(database, _trash_policy(settings), SystemClock())


def _trash_policy(settings: MetadataSettings) -> TrashPolicy:
    grace_s = settings.remote_log.undelete_grace_s
    return TrashPolicy(
        grace_ms=None if grace_s is None else round(grace_s * 1000),
        final_topics=settings.remote_log.final_deletion_topics,
    )


def _serve_trash(
    settings: MetadataSettings, server: GrpcServer, database: Database, signal: ChangeSignal
) -> SupervisedLoop:
    """Adds the trash service, and returns the loop that looks after deleted topics.

    The loop releases the topics whose grace period has ended. It also turns the trashed topics that
    a rebuild has only saved into hidden topics, which brokers host.
    """
    policy, clock, defaults = _trash_policy(settings), SystemClock(), _topic_defaults(settings)
    store = SqlTrashStore(
        database, signal, policy, clock=clock, trace_id=current_trace_id, defaults=defaults
    )
    reservations = SqlReservations(
        database, signal, policy, defaults.max_partitions, clock, current_trace_id
    )
    topics = _topic_store(settings, database, signal)
    requests = SqlTrashRequests(database, signal, reservations, topics)
    kept_starts = SqlKeptStarts(database, policy, clock)
    servicer = TrashServicer(store, reservations, kept_starts, requests, clock)
    server.add(add_TrashServiceServicer_to_server, servicer)

    async def maintain_trash() -> None:
        await store.release_due()
        await store.hide_saved()

    return SupervisedLoop("release of deleted topics", maintain_trash, interval_s=5.0)


def _serve_conversions(
    server: GrpcServer, database: Database, signal: ChangeSignal
) -> SupervisedLoop:
    """Adds the conversion service, and returns the loop that drives conversions."""
    driver = ConversionDriver(database, signal)
    servicer = ConversionServicer(SqlConversionStore(database), driver.wake)
    server.add(add_ConversionServiceServicer_to_server, servicer)
    return driver.loop


def _serve_links(
    settings: MetadataSettings, server: GrpcServer, database: Database, signal: ChangeSignal
) -> SupervisedLoop:
    """Adds the link service, and returns the loop that records the links' findings."""
    topics, defaults = _topic_store(settings, database, signal), _topic_defaults(settings)
    servicer = LinkServicer(
        SqlLinkStore(
            database, signal, topics, defaults, clock=SystemClock(), trace_id=current_trace_id
        )
    )
    server.add(add_LinkServiceServicer_to_server, servicer)
    return SupervisedLoop("link health", servicer.record_findings, interval_s=10.0)


def _serve_reports(
    server: GrpcServer,
    database: Database,
    signal: ChangeSignal,
    attendance: Attendance,
    levels: LevelKeeper,
    *,
    fates: Fates,
) -> list[SupervisedLoop]:
    """Adds the services for Apache Kafka, read replicas and the roster, and returns their loops."""
    replica_source = SqlReadReplicaSource(database)
    read_replica = ReadReplicaServicer(SqlReadReplicaStore(database, signal))
    server.add(add_ReplicaSourceServiceServicer_to_server, ReplicaSourceServicer(replica_source))
    server.add(add_ReadReplicaServiceServicer_to_server, read_replica)
    clusters = SqlKafkaClusters(database, fates)
    kafka = KafkaClusterServicer(clusters)
    server.add(add_KafkaClusterServiceServicer_to_server, kafka)
    gauges = KafkaGauges(
        kafka.brokers, revisions=clusters.revisions, watch_refusal=partial(_watch_refusal, server)
    )
    roster = RosterServicer(attendance, gauges, levels)
    server.add(add_RosterServiceServicer_to_server, roster)
    return [
        SupervisedLoop("roster", roster.survey, interval_s=STORE_INTERVAL_S, backoff_max_s=2.0),
        SupervisedLoop("Kafka health", gauges.record, interval_s=10.0),
        SupervisedLoop("replica health", read_replica.record_findings, interval_s=10.0),
    ]


def _serve_cluster(
    settings: MetadataSettings,
    server: GrpcServer,
    database: Database,
    signal: ChangeSignal,
    manifests: AwaitedManifests,
    *,
    levels: LevelKeeper,
    intake: Intake,
) -> list[SupervisedLoop]:
    """Adds the services for the state of broker nodes, and returns their loops."""
    stores = _cluster_stores(settings, database, signal, manifests)
    server.add(
        add_ClusterMetadataServiceServicer_to_server,
        ClusterMetadataServicer(stores, lambda: levels.level),
    )
    transactions = TransactionServicer(SqlTransactionLog(database), manifests)
    groups = GroupStateServicer(SqlGroupStateStore(database), manifests)
    server.add(add_TransactionServiceServicer_to_server, transactions)
    server.add(add_GroupStateServiceServicer_to_server, groups)
    server.add(
        add_WriteBatchServiceServicer_to_server,
        WriteBatchServicer(stores.groups, transactions, groups, intake),
    )
    server.add(add_GroupLagServiceServicer_to_server, GroupLagServicer(SqlGroupLagStore(database)))
    access = SqlAccessStore(database, signal)
    server.add(add_AccessControlServiceServicer_to_server, AccessControlServicer(access))
    fates = _fates(settings, database)
    recovery = SqlRecoveryStore(
        database,
        signal,
        fates,
        max_partitions=settings.cluster.max_partitions_per_topic,
        has_grace=bool(_trash_policy(settings).grace_ms),
        are_markers_mirrored=manifests.are_markers_mirrored,
    )
    server.add(
        add_AwaitedManifestServiceServicer_to_server, AwaitedManifestServicer(manifests, recovery)
    )
    server.add(
        add_ClusterRecoveryServiceServicer_to_server,
        ClusterRecoveryServicer(
            recovery,
            SqlRebuiltSegments(database, signal, SystemClock(), current_trace_id),
            SqlKeptStartCopies(database, fates),
        ),
    )
    audit = AuditServicer(SqlAuditStore(database, signal, fates))
    server.add(add_AuditServiceServicer_to_server, audit)
    change_defaults = partial(change_due_defaults, database, signal)
    return [
        SupervisedLoop("change marks", MarkPruner(database).prune, interval_s=PRUNE_INTERVAL_S),
        SupervisedLoop("cluster defaults", change_defaults, interval_s=2.0),
        SupervisedLoop("unrecorded deletions", fates.record_missed, interval_s=60.0),
        _lease_loop(settings, stores.brokers),
        SupervisedLoop("partition health", PartitionHealth(database).record, interval_s=5.0),
    ]


def _serve_remote_logs(
    settings: MetadataSettings, server: GrpcServer, database: Database, signal: ChangeSignal
) -> list[SupervisedLoop]:
    """Adds the services for the metadata of remote segments, and returns their loops."""
    store_servicer = RemoteStoreServicer(
        SqlRemoteStore(database, SystemClock()), SqlJournalInspection(database)
    )
    server.add(add_RemoteStoreServiceServicer_to_server, store_servicer)
    metadata_topic = SqlMetadataTopicStore(
        database, signal, _topic_defaults(settings), SystemClock()
    )
    server.add(add_MetadataTopicServiceServicer_to_server, MetadataTopicServicer(metadata_topic))
    manager = _remote_log_manager(settings, database, signal)
    segment_servicer = RemoteLogHistoryServicer(
        manager, manager.past, metadata_topic.ownership, summaries=manager, pauses=manager
    )
    # If Apache Kafka's first copy of a partition begins below the log start, the records below that
    # start were deleted before tiering began. They are recorded as having no grace period.
    segment_servicer.on_partly_deleted = _fates(settings, database).copy_begins_below
    server.add(add_RemoteLogMetadataServiceServicer_to_server, segment_servicer)
    watch_servicer = SegmentWatchServicer(manager.watches, metadata_topic.ownership)
    server.add(add_SegmentWatchServiceServicer_to_server, watch_servicer)
    server.add(add_SegmentReplacementServiceServicer_to_server, SegmentReplacementServicer(manager))
    # A deleted topic is remembered for the length of the history, and at least for the grace period,
    # because segments that retention deleted just before the topic stay in the trash that long.
    kept_ms = max(settings.remote_log.history_days * _DAY_MS, _trash_policy(settings).grace_ms or 0)
    topic_forgetting = TopicForgetting(database, signal, SystemClock(), kept_ms=kept_ms)

    async def prune() -> None:
        await manager.pruning.prune()
        await topic_forgetting.forget()

    return [
        SupervisedLoop(
            "metadata back end",
            metadata_topic.ownership.refresh_if_used,
            interval_s=1.0,
            backoff_max_s=2.0,
        ),
        SupervisedLoop(
            "forgetting of deleted partitions",
            manager.forgetting.forget_left_over,
            interval_s=settings.remote_log.forget_interval_s,
        ),
        SupervisedLoop(
            "pruning of the history", prune, interval_s=settings.remote_log.prune_interval_s
        ),
    ]


def _serve_diskless(
    settings: MetadataSettings,
    server: GrpcServer,
    database: Database,
    signal: ChangeSignal,
    journal: SqlJournalStore,
) -> list[SupervisedLoop]:
    """Adds the services for the journal and for WAL files, and returns their loops."""
    server.add(add_JournalServiceServicer_to_server, JournalServicer(journal))
    catalog = SqlWalCatalog(database)
    wal = WalMetadataServicer(catalog, SqlJournalInspection(database))
    server.add(add_WalMetadataServiceServicer_to_server, wal)
    loop_four_times_per_epoch = partial(
        SupervisedLoop, interval_s=settings.cluster.wal_epoch_ms / 1000 / 4
    )
    return [
        loop_four_times_per_epoch("WAL epoch", partial(epochs.tick, database, signal)),
        loop_four_times_per_epoch("WAL pins of deleted topics", catalog.release_deleted_topics),
        loop_four_times_per_epoch("WAL pins of converted topics", catalog.release_converted_topics),
        loop_four_times_per_epoch(
            "release of coordinated logs", LogRelease(database, SystemClock()).run
        ),
    ]


def _lease_loop(settings: MetadataSettings, brokers: BrokerStore) -> SupervisedLoop:
    """Returns the loop that expires overdue broker leases.

    The guard postpones expiry after a pause of this service or its database, during which brokers
    could not renew their leases.
    """
    guard = LeaseExpiryGuard(
        SystemClock(),
        lease_ms=settings.cluster.broker_lease_ms,
        shortest_ms=settings.cluster.stateless_lease_ms,
    )

    async def check_leases() -> None:
        try:
            checked_s, next_expiry_in_s, has_overdue = await brokers.check_leases()
            if not guard.may_expire(checked_s):
                return
            # Only leases that had ended at `checked_s` expire. This service may pause after the
            # check, and brokers could not renew the leases that end during such a pause.
            expired_ids = await brokers.expire_leases(checked_s) if has_overdue else ()
        except BaseException:
            guard.interrupted()
            raise
        if expired_ids:
            logger.warning("broker_leases_expired", broker_ids=list(expired_ids))
        # Failover should not wait for the next regular check.
        if (
            next_expiry_in_s is not None
            and next_expiry_in_s < settings.cluster.lease_check_interval_s
        ):
            asyncio.get_running_loop().call_later(
                max(next_expiry_in_s, _MIN_LEASE_CHECK_S), loop.wake
            )

    loop = SupervisedLoop(
        "lease expiry",
        check_leases,
        interval_s=settings.cluster.lease_check_interval_s,
        backoff_max_s=2.0,
        run_deadline_s=settings.database.statement_timeout_ms / 1000 * 3,
    )
    return loop
