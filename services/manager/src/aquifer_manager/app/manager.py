"""Assembles and runs the manager."""

import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Self

import structlog
from aquifer.manager.v1.audit_report_service_pb2_grpc import (
    add_AuditReportServiceServicer_to_server,
)
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import (
    add_RemoteLogManagerServiceServicer_to_server,
)
from aquifer.manager.v1.wal_manager_service_pb2_grpc import add_WalManagerServiceServicer_to_server
from aquifer_client import RemoteRoleConfig
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_client.log_starts import SharedDeclarations
from aquifer_client.process.clock_check import ClockCheck
from aquifer_client.process.identity_guard import IdentityGuard, refresh_identity
from aquifer_client.process.presence import serving
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.subscriptions import subscription_loop
from aquifer_client.wal import GrpcWalStore
from aquifer_core.errors import ErrorReason, InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from aquifer_core.plugins import create_plugin
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.telemetry.findings import FindingsGauge

from aquifer_manager.adapters.audit_follower import AuditFollower
from aquifer_manager.adapters.audit_survey import Surveyor
from aquifer_manager.adapters.broker_logs import GrpcBrokerConnections
from aquifer_manager.adapters.failure_topic import KafkaFailureTopic
from aquifer_manager.adapters.index_cache import DiskIndexCache
from aquifer_manager.adapters.kept_starts import AwaitedRolls, find_kept_start
from aquifer_manager.adapters.late_wal_files import LateWalFiles
from aquifer_manager.adapters.links.leases import CLAIM_INTERVAL_S, Links
from aquifer_manager.adapters.links.parts import LinkParts
from aquifer_manager.adapters.manifest_writer import ManifestWriter
from aquifer_manager.adapters.remote_index import IndexStore
from aquifer_manager.adapters.store_guard import StoreGuard
from aquifer_manager.adapters.telemetry import OtelTelemetry, observe
from aquifer_manager.adapters.wal_catalog import GrpcWalCatalog
from aquifer_manager.adapters.wal_metrics import observe_wal
from aquifer_manager.app.capabilities import MetadataCapabilities
from aquifer_manager.app.parts import PartsFactory
from aquifer_manager.domain.audit import AUDIT_INTERVAL_S, Audits, FindingSource
from aquifer_manager.domain.fetch.aborted_transactions import AbortedTransactions
from aquifer_manager.domain.fetch.fetcher import FETCH_BACKOFF, FetchService
from aquifer_manager.domain.fetch.offset_for_timestamp import OffsetForTimestamp
from aquifer_manager.domain.fetch.reader_pool import ReaderPool
from aquifer_manager.domain.fetch.segment_finder import SegmentFinder
from aquifer_manager.domain.fetch.segment_lookup import SegmentLookup
from aquifer_manager.domain.partitions.batched_describes import BatchedBrokers
from aquifer_manager.domain.partitions.view import CopyLag
from aquifer_manager.domain.ports import IndexSource
from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.remote_log_manager import ManagerParts, RemoteLogManager
from aquifer_manager.domain.retention.deletion_failures import DeletionFailures
from aquifer_manager.domain.scheduling.tasks import TaskHealth, TaskState, TaskType
from aquifer_manager.domain.wal_epochs import EpochCollector
from aquifer_manager.domain.wal_file_manager import WalFileManager
from aquifer_manager.servicer import RemoteLogManagerServicer
from aquifer_manager.servicer.audit_servicer import AuditReportServicer
from aquifer_manager.servicer.wal_servicer import WalManagerServicer
from aquifer_manager.settings import ENV_PREFIX, ManagerSettings, RoleSettings

logger = structlog.get_logger(__name__)

_PAUSES_REFRESH_SHARE = 0.8
_MAX_MANIFEST_BACKOFF_S = 4.0
"""After an outage, a lost database would take its last changes with it until the next manifest is written."""
_WATCH_METHOD = "/aquifer.manager.v1.RemoteLogManagerService/WatchPartitions"


async def serve(settings: ManagerSettings) -> None:
    """Runs the manager service until SIGTERM, then drains its tasks and closes resources in reverse order.

    Raises:
        InvalidConfigurationError: a plugin class or property is invalid.
    """
    async with Manager(settings) as manager:
        await manager.server.run_until_signal()


class Manager:
    """A running manager service: the composition root, as an async context manager.

    It is ready as soon as it listens. It accepts announcements and refuses reads with UNAVAILABLE while
    metadata or storage is down, so that brokers never wait for those.
    """

    server: GrpcServer
    manager: RemoteLogManager
    pool: ReaderPool

    def __init__(
        self,
        settings: ManagerSettings,
        *,
        storage: RemoteStorageManager | None = None,
        metadata: RemoteLogMetadataManager | None = None,
        clock: Clock | None = None,
    ) -> None:
        """`storage` and `metadata` are configured plugins that the caller closes.

        By default the settings' classes are loaded.
        """
        self._settings = settings
        self._storage = storage
        self._metadata = metadata
        self._clock = clock or SystemClock()
        self._telemetry = OtelTelemetry()
        self._identity = ClusterIdentity(zone=settings.zone)
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            with self._identity.presented():
                await self._start(stack)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def lag_by_topic(self) -> dict[str, CopyLag]:
        return self.manager.lag_by_topic()

    def task_states(self) -> list[TaskState]:
        return self.manager.task_states()

    def task_health(self) -> dict[TaskType, TaskHealth]:
        return self.manager.task_health()

    def readers(self) -> tuple[int, int]:
        return self.pool.active, self.pool.pending

    def indexes_behind(self) -> int:
        return self._remote_indexes.behind

    async def _start(self, stack: AsyncExitStack) -> None:
        """Builds all components, starts their background loops, and finally starts the server.

        `stack` closes them in reverse order.
        """
        settings = self._settings
        roles = {"STORAGE": self._storage, "METADATA": self._metadata}
        _require_endpoints(settings, [name for name, given in roles.items() if given is None])
        storage = self._storage or await _storage(settings, stack)
        witness = await stack.enter_async_context(DatabaseWitness([settings.data_dir]))
        with witness.for_plugins():
            metadata = self._metadata or await _metadata(settings, stack)
        clock = await self._check_clock(stack)
        brokers = GrpcBrokerConnections(
            settings.broker_client,
            plaintext_ports=settings.broker_plaintext_ports,
            call_timeout_s=settings.broker_call_timeout_ms / 1000,
            copy_timeout_s=settings.copy_timeout_ms / 1000,
            copy_stall_timeout_s=settings.copy_stall_timeout_ms / 1000,
        )
        stack.push_async_callback(brokers.close)
        batched_brokers = BatchedBrokers(brokers, clock=clock)
        stack.push_async_callback(batched_brokers.close)
        capabilities = MetadataCapabilities.of(metadata)
        indexes = await stack.enter_async_context(
            DiskIndexCache(
                storage,
                settings.data_dir,
                max_bytes=settings.index_cache_bytes,
                max_entries=settings.index_cache_entries,
            )
        )
        store = IndexStore(
            settings.data_dir,
            rotate_bytes=settings.remote_index_rotate_bytes,
            rotate_ms=settings.remote_index_rotate_ms,
        )
        self._remote_indexes = remote_indexes = RemoteIndexes(
            metadata,
            storage,
            stack.enter_context(store),
            generations=capabilities.generations,
            clock=clock,
            unused_for_s=settings.remote_index_unused_ms / 1000,
        )
        failures = DeletionFailures(storage, await _failure_topic(settings, stack), clock=clock)
        channels = self._service_channels(stack, witness)
        # `channels` is empty, or has the metadata channel and then the storage channel.
        require_store = StoreGuard(*channels).require if channels else None
        factory = PartsFactory(
            settings,
            storage,
            metadata,
            batched_brokers,
            failures,
            capabilities=capabilities,
            indexes=remote_indexes,
            clock=clock,
            telemetry=self._telemetry,
            require_store=require_store,
            declare_starts=SharedDeclarations(channels[0]).declare if channels else None,
            find_kept_start=partial(find_kept_start, channels[0]) if channels else None,
        )
        parts = factory.build()
        brokers.incarnation_check = parts.registry.incarnation_check
        self.pool = pool = ReaderPool(
            readers=settings.reader_threads, max_pending=settings.reader_max_pending_tasks
        )
        self.manager = RemoteLogManager(parts)
        guard = IdentityGuard(
            "manager", self._identity, partial(refresh_identity, channels[0]) if channels else None
        )
        self.server = GrpcServer(
            settings.grpc,
            name="manager",
            zone=settings.zone,
            stalls=self._identity.peers.stalls("storage", "metadata"),
            endless_methods=[_WATCH_METHOD],
            guard=guard,
        )
        self.server.add(
            add_RemoteLogManagerServiceServicer_to_server,
            self._servicer(storage, metadata, indexes, remote_indexes, pool),
        )
        observe(self)
        await self._start_tiering(stack, parts, failures, metadata)
        if channels:
            assert require_store is not None
            await self._start_cluster_work(
                stack,
                channels,
                parts=parts,
                factory=factory,
                brokers=brokers,
                metadata=metadata,
                storage=storage,
                require_store=require_store,
            )
        await stack.enter_async_context(
            serving(self.server, "manager", channels[0] if channels else None, self._identity.peers)
        )

    async def _start_tiering(
        self,
        stack: AsyncExitStack,
        parts: ManagerParts,
        failures: DeletionFailures,
        metadata: RemoteLogMetadataManager,
    ) -> None:
        """Starts the scheduler of the partitions' tasks, and the periodic loops that support it."""
        settings = self._settings
        await stack.enter_async_context(parts.scheduler)
        task_interval_s = settings.task_interval_ms / 1000
        for name, body, interval_s in (
            ("leases", self.manager.expire_leases, 1.0),
            ("deletion failures", failures.flush, 1.0),
            ("partition deletions", parts.deletions.schedule_marked, task_interval_s),
            ("idle tasks", parts.scheduler.sweep, task_interval_s),
            # Refresh before the cached pauses become too stale for runs to start.
            ("pauses", parts.pauses.refresh, task_interval_s * _PAUSES_REFRESH_SHARE),
            ("remote indexes", self._remote_indexes.update, 1.0),
            ("logs", parts.observer.observe, settings.observe_interval_ms / 1000),
        ):
            await stack.enter_async_context(self._loop(name, body, interval_s))
        log_start_loop = self._loop("log starts", parts.raised_starts.record, task_interval_s)
        parts.raised_starts.on_pending = log_start_loop.wake
        await stack.enter_async_context(log_start_loop)
        if metadata.uses_metadata_topic:
            registered = parts.registry.partitions
            await stack.enter_async_context(
                subscription_loop(
                    metadata,
                    lambda: (partition.topic_id_partition for partition in registered()),
                    lambda: parts.registry.version,
                )
            )

    async def _start_cluster_work(
        self,
        stack: AsyncExitStack,
        channels: list[Channel],
        *,
        parts: ManagerParts,
        factory: PartsFactory,
        brokers: GrpcBrokerConnections,
        metadata: RemoteLogMetadataManager,
        storage: RemoteStorageManager,
        require_store: Callable[[], Awaitable[None]],
    ) -> None:
        """Starts the work that needs Aquifer's own metadata and storage services.

        That is the cluster manifest, audits, WAL deletion, segment rolls for restores from the
        trash, and links.
        """
        metadata_channel, storage_channel = channels
        manifests = await self._start_manifest_writer(stack, channels)
        # `wal` deletes the files of leader-based topics, and `epochs` those of coordinated topics.
        wal = WalFileManager(
            GrpcWalCatalog(metadata_channel),
            store_of=partial(GrpcWalStore, storage_channel),
            brokers=parts.registry.brokers,
            reports=lambda address, led_partitions: brokers.logs_at(address).wal_reports(
                led_partitions
            ),
        )
        late_files = LateWalFiles(metadata_channel, partial(GrpcWalStore, storage_channel))
        epochs = EpochCollector(
            GrpcJournalStore(metadata_channel).epoch_use,
            late_files.files_of,
            partial(GrpcJournalMirror, storage_channel),
            clock=self._clock,
            scan_interval_s=self._settings.wal_scan_interval_ms / 1000,
        )
        audits = await self._start_audits(
            stack,
            Surveyor(metadata_channel, metadata, brokers.connect, storage_channel),
            metadata_channel,
            (
                manifests.findings,
                wal.deletions.findings,
                epochs.deletions.findings,
                epochs.mirror_deletions.findings,
                late_files.findings,
            ),
        )
        await self._start_wal(stack, wal, epochs)
        await self._start_rolls(stack, AwaitedRolls(metadata_channel, parts.registry, brokers))
        link_parts = LinkParts(
            channels=(metadata_channel, storage_channel),
            metadata=metadata,
            storage=storage,
            history=await _link_history(self._settings, stack) or (metadata, storage),
            deletion=factory.deletion,
            scratch=factory.scratch_file,
            require_store=require_store,
            write_manifest=manifests.write_now,
            audited_loss=audits.loss_in,
            clock=self._clock,
            telemetry=self._telemetry,
            retention=factory.overrides,
        )
        links = await self._start_links(stack, link_parts)
        # A partition's periodic tasks wait while a link's promotion is waiting for the partition.
        parts.scheduler.gives_way = links.is_hurried

    async def _start_links(self, stack: AsyncExitStack, parts: LinkParts) -> Links:
        links = await stack.enter_async_context(Links(parts))
        await stack.enter_async_context(self._loop("links", links.claim, CLAIM_INTERVAL_S))
        return links

    async def _check_clock(self, stack: AsyncExitStack) -> Clock:
        """Starts checking the clock against the metadata service's, and returns the clock to use.

        With the checked clock, no data expires until the service has reported its time. Other
        metadata plugins do not report a time, so the local clock is used unchecked with them.
        """
        if self._metadata or not self._settings.metadata.is_grpc:
            logger.info("clock_check_disabled", requires="the metadata service")
            return self._clock
        config = _service_config(self._settings.metadata)
        channel = connect(config.endpoints, settings=config.client_settings())
        stack.push_async_callback(channel.close)
        name = f"manager on {socket.gethostname()} ({self._settings.grpc.listen})"
        check = await stack.enter_async_context(ClockCheck(channel, self._clock, process=name))
        self._clock = check.clock
        return self._clock

    def _service_channels(self, stack: AsyncExitStack, witness: DatabaseWitness) -> list[Channel]:
        """Opens channels to the metadata service and the storage service, in that order.

        Returns none if another plugin replaces either service. `witness` remembers the database's
        position to notice lost commits, and so applies only to the metadata channel.
        """
        roles = (self._settings.metadata, self._settings.storage)
        if self._metadata or self._storage or not all(role.is_grpc for role in roles):
            logger.info("cluster_manifest_disabled", requires="the metadata and storage services")
            logger.info("wal_deletion_disabled", requires="the metadata and storage services")
            return []
        configs = [_service_config(role) for role in roles]
        channels = [
            connect(config.endpoints, settings=config.client_settings(), witness=its_witness)
            for config, its_witness in zip(configs, (witness, None), strict=True)
        ]
        for channel in channels:
            stack.push_async_callback(channel.close)
        return channels

    async def _start_rolls(self, stack: AsyncExitStack, rolls: AwaitedRolls) -> None:
        await stack.enter_async_context(self._loop("rolls for restores", rolls.roll, 2.0))

    async def _start_wal(
        self, stack: AsyncExitStack, wal: WalFileManager, epochs: EpochCollector
    ) -> None:
        """Starts the loops that delete unneeded WAL files, and adds their service and metrics."""
        self.server.add(add_WalManagerServiceServicer_to_server, WalManagerServicer(wal))
        observe_wal(wal, epochs)
        for name, body, interval_ms in (
            ("WAL scan", wal.scan, self._settings.wal_scan_interval_ms),
            ("WAL sweep", wal.sweep, self._settings.wal_interval_ms),
            ("WAL epochs", epochs.collect, self._settings.wal_interval_ms),
        ):
            loop = self._loop(name, body, interval_ms / 1000)
            await stack.enter_async_context(loop)

    async def _start_audits(
        self,
        stack: AsyncExitStack,
        surveyor: Surveyor,
        metadata: Channel,
        others: Sequence[FindingSource],
    ) -> Audits:
        """Starts the periodic audit of offsets, and adds the service for its reports.

        `others` supply the findings of other components, which the report includes.
        """
        follower = AuditFollower(surveyor, metadata, self._clock)
        audits = Audits(
            surveyor.survey, FindingsGauge().record, self._clock, others, follower.survey
        )
        self.server.add(
            add_AuditReportServiceServicer_to_server, AuditReportServicer(audits, self._clock)
        )
        await stack.enter_async_context(self._loop("audit", audits.run, AUDIT_INTERVAL_S))
        return audits

    async def _start_manifest_writer(
        self, stack: AsyncExitStack, channels: list[Channel]
    ) -> ManifestWriter:
        """Starts the loop that writes the cluster manifest. It is written a last time at shutdown."""
        interval_s = self._settings.manifest_interval_ms / 1000
        writer = ManifestWriter(*channels, clock=self._clock, interval_s=interval_s)
        stack.push_async_callback(writer.write_last)
        await stack.enter_async_context(
            SupervisedLoop(
                "manager cluster manifest",
                writer.write_if_due,
                interval_s=min(interval_s, 1.0),
                backoff_max_s=_MAX_MANIFEST_BACKOFF_S,
            )
        )
        return writer

    def _servicer(
        self,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        indexes: IndexSource,
        remote_indexes: RemoteIndexes,
        pool: ReaderPool,
    ) -> RemoteLogManagerServicer:
        """Builds the gRPC servicer, with the components for remote fetches and timestamp searches."""
        settings, clock = self._settings, self._clock
        finder = SegmentFinder(metadata, remote_indexes, clock=clock, telemetry=self._telemetry)
        fetches = FetchService(
            storage,
            SegmentLookup(finder, clock=clock, ttl_s=settings.segment_lookup_ttl_ms / 1000),
            AbortedTransactions(finder, indexes),
            finder=finder,
            indexes=remote_indexes,
            pool=pool,
            quota=ByteQuota(
                settings.fetch_max_bytes_per_second,
                reason=ErrorReason.FETCH_QUOTA,
                clock=clock,
                window_s=settings.quota_window_seconds,
            ),
            clock=clock,
            telemetry=self._telemetry,
        )
        timestamps = OffsetForTimestamp(
            storage, finder, indexes, pool=pool, clock=clock, backoff=FETCH_BACKOFF
        )
        return RemoteLogManagerServicer(
            self.manager,
            fetches,
            timestamps,
            incarnation=str(KafkaUuid.random()),
            default_timeout_s=settings.fetch_timeout_ms / 1000,
            uses_metadata_topic=metadata.uses_metadata_topic,
        )

    def _loop(
        self, name: str, body: Callable[[], Awaitable[None]], interval_s: float
    ) -> SupervisedLoop:
        return SupervisedLoop(f"manager {name}", body, interval_s=interval_s)


def _require_endpoints(settings: ManagerSettings, roles: list[str]) -> None:
    """Raises `InvalidConfigurationError` if a gRPC plugin among `roles` has no address.

    A role is "STORAGE" or "METADATA". The error names the environment variables to set.
    """
    missing = []
    for name in roles:
        role: RoleSettings = getattr(settings, name.lower())
        if role.is_grpc and not role.configs().get("endpoints", "").strip():
            missing.append(f"{ENV_PREFIX}{name}__ENDPOINTS")
    if missing:
        raise InvalidConfigurationError(
            f"a service's address is missing; set {' and '.join(missing)} to host:port, or to "
            "several separated by commas"
        )


def _service_config(role: RoleSettings) -> RemoteRoleConfig:
    """A plugin's connection settings, without those of the metadata topic."""
    return RemoteRoleConfig.parse(TopicManagerConfig.parse(role.configs()).service)


async def _storage(settings: ManagerSettings, stack: AsyncExitStack) -> RemoteStorageManager:
    """Creates and configures the storage plugin that the settings name. `stack` closes it."""
    key = "remote.log.storage.manager.class.name"
    plugin: RemoteStorageManager = create_plugin(
        settings.storage.class_name, RemoteStorageManager, key
    )
    await plugin.configure(settings.storage.configs())
    stack.push_async_callback(plugin.close)
    return plugin


async def _metadata(settings: ManagerSettings, stack: AsyncExitStack) -> RemoteLogMetadataManager:
    """Creates and configures the metadata plugin that the settings name. `stack` closes it."""
    key = "remote.log.metadata.manager.class.name"
    plugin: RemoteLogMetadataManager = create_plugin(
        settings.metadata.class_name, RemoteLogMetadataManager, key
    )
    configs = settings.metadata.configs()
    if plugin.uses_metadata_topic:
        settings.data_dir.mkdir(parents=True, exist_ok=True)
        configs.setdefault("log.dir", str(settings.data_dir))
    await plugin.configure(configs)
    stack.push_async_callback(plugin.close)
    return plugin


async def _link_history(
    settings: ManagerSettings, stack: AsyncExitStack
) -> tuple[RemoteLogMetadataManager, RemoteStorageManager] | None:
    """Connects to the services that hold the tiered segments of a link's source cluster.

    The connections have no more rights than that cluster's read replicas. Returns None if no such
    services are configured.
    """
    if not settings.link_source_metadata.endpoints:
        return None
    source_settings = settings.model_copy(
        update={"metadata": settings.link_source_metadata, "storage": settings.link_source_storage}
    )
    with ClusterIdentity(as_read_replica=True, zone=settings.zone).presented():
        return await _metadata(source_settings, stack), await _storage(source_settings, stack)


async def _failure_topic(
    settings: ManagerSettings, stack: AsyncExitStack
) -> KafkaFailureTopic | None:
    """Opens the Kafka topic to which failed deletions are published; None if none is configured."""
    servers = settings.deletion_failure_bootstrap_servers
    if servers is None:
        return None
    return await stack.enter_async_context(
        KafkaFailureTopic(
            servers,
            settings.deletion_failure_topic_name,
            {
                key: value.get_secret_value()
                for key, value in settings.deletion_failure_client_properties.items()
            },
        )
    )
