"""Composition root of a broker node."""

import asyncio
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Final

import structlog
from aquifer_core.cluster_metadata.topology import (
    LEADER_RECOVERY_FEATURE,
    REPLICATION_FEATURE,
    BrokerInfo,
)
from aquifer_core.cluster_metadata.transactions import CHECKED_MARKERS_FEATURE, TRANSACTIONS_FEATURE
from aquifer_core.errors import AquiferError, InvalidConfigurationError
from aquifer_core.formats.log_dir.segment_files import META_PROPERTIES_NAME
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import Clock
from aquifer_core.remote_log.metadata_topic import METADATA_TOPIC_FEATURE
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.channel import connect
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.clock_check import ClockCheck
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.id_claim import BrokerIdClaim
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.metadata_link import BrokerLease, ClusterWatch
from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.preferred_leaders import reclaim_leadership
from aquifer_broker.cluster.recovery import DATABASE_REPLACED, report_local_logs
from aquifer_broker.cluster.replica_reporter import ReplicaReporter
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.plugins import Plugins, check_plugins
from aquifer_broker.config.suite_tls import client_settings
from aquifer_broker.coordination.classic.values import GroupSettings
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.offsets.cleanup import OffsetCleanup
from aquifer_broker.coordination.producer_ids import ProducerIdAllocator
from aquifer_broker.handlers.admin.topic_creation import TopicCreation
from aquifer_broker.handlers.registry import build_handlers
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.listening import endpoints_told, inter_broker_listener, listen, peer_endpoint
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.maintenance import LogManagerSettings
from aquifer_broker.log.manager import LogManager
from aquifer_broker.peers.client import PeerClient
from aquifer_broker.peers.dispatch import PeerDispatcher
from aquifer_broker.peers.identity import PeerIdentity
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_broker.protocol.client import Client, Deferred, Reply
from aquifer_broker.protocol.dispatch import Dispatcher
from aquifer_broker.protocol.server import KafkaServer
from aquifer_broker.replication.hosted_partitions import HostedPartitions
from aquifer_broker.replication.isr_updater import IsrUpdater
from aquifer_broker.replication.manager import ReplicaManager
from aquifer_broker.security.components import Security
from aquifer_broker.share.manager import ShareManager
from aquifer_broker.transactions.components import Transactions

if TYPE_CHECKING:
    from aquifer_broker.tiering.metadata_topic import MetadataTopicKeeper
    from aquifer_broker.tiering.tiering import TieringComponents

logger = structlog.get_logger(__name__)

_HANDOVER_WAIT_S: Final = 1.0
_REGISTRATION_WAIT_S: Final = 10.0


class BrokerNode:
    """A broker, as an async context manager: entering waits until it serves, and exiting drains it.

    `stopping` is set when it must shut down, `superseded` when another process has its id.

    Shutdown order: unregister (which moves leadership), drain connections, close logs, close the
    metadata link.
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        metadata: ClusterMetadata | None = None,
        clock: Clock | None = None,
    ) -> None:
        """`metadata` None: the service at `aquifer.metadata.endpoints`. `clock` None: the system's."""
        self.config = config
        self._clock = clock or SystemClock()
        self._incarnation = str(KafkaUuid.random())
        self.view = ClusterView(self._incarnation)
        self.servers: dict[str, KafkaServer] = {}
        self.stopping = asyncio.Event()
        self.superseded = False
        self.database_replaced = False
        self._serving = asyncio.Event()
        self._metadata = metadata
        self._plugins: Plugins | None = None
        self._metadata_topic: MetadataTopicKeeper | None = None
        self._security: Security
        self._made_services: BrokerServices | None = None
        self._start_up: asyncio.Timeout | None = None
        self._running = AsyncExitStack()

    async def __aenter__(self) -> "BrokerNode":
        for key in self.config.unknown_keys:
            logger.warning("unknown_key", key=key)
        for key, instead in self.config.keys_without_effect.items():
            logger.warning("key_without_effect", key=key, set_instead=instead)
        for key, reason in self.config.fallbacks.items():
            logger.warning("unsupported_value", key=key, reason=reason)
        self._plugins = check_plugins(self.config)
        self._security = Security(self.config)
        async with AsyncExitStack() as starting:
            try:
                async with asyncio.timeout(None) as self._start_up:
                    await self._start(starting)
            except TimeoutError:
                if not self.database_replaced:
                    raise
                raise InvalidConfigurationError(DATABASE_REPLACED) from None
            finally:
                self._start_up = None
            self._running = starting.pop_all()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()
        logger.info("broker_stopped")

    @property
    def services(self) -> BrokerServices:
        """The parts of the running broker."""
        assert self._made_services is not None, "the context is not open"
        return self._made_services

    @property
    def groups(self) -> UnifiedCoordinator:
        """Consumer groups coordinated here."""
        return self.services.groups

    def port(self, listener: str) -> int:
        """The bound port of a listener."""
        return self.servers[listener].port

    async def _start(self, starting: AsyncExitStack) -> None:
        metadata = await self._connect(starting)
        watch = ClusterWatch(metadata, self.view, on_replaced=self._database_replaced)
        await starting.enter_async_context(watch)
        # Retention runs while logs are being opened, so the dynamic settings must already apply.
        config = self._with_dynamic()
        logs = await starting.enter_async_context(self._log_manager(config))
        claim = await starting.enter_async_context(
            BrokerIdClaim(metadata, logs, broker_id=config.node_id, incarnation=self._incarnation)
        )
        await self._security.start(starting, metadata.access, self.view)
        isr_updater = IsrUpdater(metadata)
        await starting.enter_async_context(isr_updater.loop)
        partitions = HostedPartitions(
            node_id=config.node_id,
            view=self.view,
            logs=logs,
            defaults=config.log_defaults,
            remote_storage=self._plugins is not None,
            submit_isr=isr_updater.submit,
            max_lag_s=config.values["replica.lag.time.max.ms"] / 1000,
        )
        services = self._made_services = self._services(config, metadata, logs, partitions)
        services.transactions = Transactions(services)
        self._follow_dynamic_configs(services, partitions)
        await partitions.start()
        await starting.enter_async_context(partitions.loop)
        tiering = await self._tiering(starting, services)
        services.remote = tiering.remote_log if tiering is not None else None
        await self._replicate(starting, services, tiering)
        await self._maintain_groups(starting, services)
        await starting.enter_async_context(services.transactions.running())
        await self._listen(starting, services)
        starting.callback(self._serving.set)
        # Before draining connections, so that none is blocked on a rebalance.
        starting.callback(services.groups.close)
        broker = await self._describe(
            logs, tiering.broker_log_address if tiering is not None else ""
        )
        starting.push_async_callback(self._await_handover)
        lease = await starting.enter_async_context(
            BrokerLease(
                metadata,
                broker,
                on_registered=self._registered,
                on_superseded=self._superseded,
            )
        )
        await claim.release()
        await self._take_part_in_elections(starting, services)
        await starting.enter_async_context(services.producer_ids.loop)
        await self._await_registration(lease, partitions)
        if self._metadata_topic is not None:
            await starting.enter_async_context(self._metadata_topic.loop)
        logger.info(
            "broker_ready",
            node_id=self.config.node_id,
            listeners={each.name: self.port(each.name) for each in self.config.listeners},
            inter_broker_port=self.port(inter_broker_listener(self.config)),
        )

    async def _connect(self, starting: AsyncExitStack) -> ClusterMetadata:
        if self._metadata is not None:
            return self._metadata
        settings = client_settings(self.config.values)
        witness = DatabaseWitness(
            self.config.log_dirs,
            only_beside=META_PROPERTIES_NAME,
            on_refused=lambda _error: self._database_replaced(),
        )
        await starting.enter_async_context(witness)
        channel = await starting.enter_async_context(
            connect(self.config.metadata_endpoints, settings=settings, witness=witness)
        )
        await report_local_logs(channel, self.config.node_id, self.config.log_dirs)
        check = ClockCheck(channel, self._clock, process=f"broker {self.config.node_id}")
        await starting.enter_async_context(check)
        self._clock = await check.compared()
        return GrpcClusterMetadata(channel, deadline_s=self.config.request_timeout_ms / 1000)

    def _log_manager(self, config: BrokerConfig) -> LogManager:
        values = config.values
        return LogManager(
            config.log_dirs,
            broker_id=config.node_id,
            cluster_id=self.view.cluster_id or "",
            default_config=config.log_defaults,
            settings=LogManagerSettings(
                retention_check_interval_ms=values["log.retention.check.interval.ms"],
                checkpoint_interval_ms=values["log.flush.offset.checkpoint.interval.ms"],
                flush_scheduler_interval_ms=values["log.flush.scheduler.interval.ms"],
                producer_id_expiration_ms=values["producer.id.expiration.ms"],
                cleaner=CleanerSettings(
                    enable=values["log.cleaner.enable"],
                    backoff_ms=max(10, values["log.cleaner.backoff.ms"]),
                    dedupe_buffer_size=values["log.cleaner.dedupe.buffer.size"],
                    io_max_bytes_per_second=values["log.cleaner.io.max.bytes.per.second"],
                ),
            ),
            clock=self._clock,
            lost_log_dirs=config.lost_log_dirs,
        )

    async def _take_part_in_elections(
        self, starting: AsyncExitStack, services: BrokerServices
    ) -> None:
        reporter = ReplicaReporter(
            node_id=self.config.node_id,
            view=self.view,
            logs=services.logs,
            metadata=services.metadata,
        )
        services.partitions.on_checked(reporter.loop.wake)
        await starting.enter_async_context(reporter.loop)
        if self.config.values["auto.leader.rebalance.enable"]:
            rebalance = SupervisedLoop(
                "leader rebalance",
                lambda: reclaim_leadership(self.config.node_id, self.view, services.metadata),
                interval_s=self.config.values["leader.imbalance.check.interval.seconds"],
            )
            await starting.enter_async_context(rebalance)

    async def _await_handover(self) -> None:
        """Controlled shutdown: serves until the new leaders are known, so that clients are sent to them."""

        def handed_over() -> bool:
            return self.view.broker_epoch < 0 or not any(
                info.leader == self.config.node_id and len(info.isr) > 1
                for _, info in self.view.partitions()
            )

        if await self.view.wait_until(handed_over, _HANDOVER_WAIT_S):
            return
        try:
            # Thousands of elections can take longer than the lease waits when it ends.
            await self.services.metadata.unregister_broker(
                self.config.node_id, self.view.broker_epoch
            )
        except AquiferError as error:
            logger.warning("leadership_not_handed_over", error=str(error))
        else:
            await self.view.wait_until(handed_over, _HANDOVER_WAIT_S)

    def _registered(self, broker_epoch: int) -> None:
        self.services.logs.registered_as(broker_epoch)
        self.services.groups.registered_as(broker_epoch)

    def _database_replaced(self) -> None:
        if self._start_up is not None and not self.database_replaced:
            self._start_up.reschedule(0)  # it would wait for the metadata service forever
        self.database_replaced = True
        self.stopping.set()

    def _superseded(self) -> None:
        self.superseded = True
        self.stopping.set()

    async def _await_registration(self, lease: BrokerLease, partitions: HostedPartitions) -> None:
        """Wait until this broker is in its own view, so that Metadata responses include it."""

        def visible() -> bool:
            known = self.view.brokers.get(self.config.node_id)
            return known is not None and known.alive and known.broker_epoch >= lease.broker_epoch

        while not await self.view.wait_until(visible, _REGISTRATION_WAIT_S):
            logger.warning("waiting_for_registration", broker_epoch=lease.broker_epoch)
        if self._metadata_topic is not None:
            await self._metadata_topic.create()
            self._serving.set()  # tiered logs wait for lookups in a topic that this broker may lead
        await partitions.wait_settled(_REGISTRATION_WAIT_S)
        self._serving.set()

    async def _tiering(
        self, starting: AsyncExitStack, services: BrokerServices
    ) -> "TieringComponents | None":
        """The tiering components; None if tiering is disabled, in which case they are not imported."""
        if self._plugins is None:
            return None
        from aquifer_broker.tiering.tiering import TieringComponents  # noqa: PLC0415

        tiering = TieringComponents(
            config=self.config,
            cluster_id=self.view.cluster_id or "",
            logs=services.logs,
            partitions=services.partitions,
            storage_class=self._plugins[0],
            metadata_class=self._plugins[1],
            hot=services.hot,
        )
        self._metadata_topic = await tiering.check_metadata_backend(starting, services)
        return await starting.enter_async_context(tiering)

    async def _replicate(
        self,
        starting: AsyncExitStack,
        services: BrokerServices,
        tiering: "TieringComponents | None",
    ) -> None:
        replication = services.replication
        replication.bootstrap = tiering.bootstrap if tiering is not None else None
        services.peer_requests.register(RequestKind.INTERRUPT_FETCH, replication.interrupt_fetch)
        await starting.enter_async_context(services.peers)
        await starting.enter_async_context(replication)
        if tiering is not None:
            await tiering.start_diskless(starting, services)

    def _services(
        self,
        config: BrokerConfig,
        metadata: ClusterMetadata,
        logs: LogManager,
        partitions: HostedPartitions,
    ) -> BrokerServices:
        values = config.values
        tls = self._security.tls.get(config.security.inter_broker.name)
        identity = PeerIdentity(
            self.view,
            node_id=config.node_id,
            incarnation=self._incarnation,
            listeners=config.security.other_protocol_listeners | {inter_broker_listener(config)},
            is_authorized=self._security.may_act_as_broker,
        )
        peers = PeerClient(
            self.view,
            client_id=identity.client_id,
            timeout_s=values["replica.socket.timeout.ms"] / 1000,
            # A response exceeds its limit by at most one batch, which once fitted into a request.
            max_response_bytes=values["replica.fetch.response.max.bytes"]
            + config.max_request_bytes,
            tls=tls.client_context if tls is not None else None,
            endpoint_of=lambda broker: peer_endpoint(config, broker),
            log_in=self._security.log_in,
        )
        group_configs = GroupConfigs(self.view, values)
        return BrokerServices(
            config=config,
            clock=self._clock,
            view=self.view,
            metadata=metadata,
            logs=logs,
            partitions=partitions,
            shares=ShareManager(
                partitions=partitions,
                store=metadata.group_states,
                configs=group_configs,
                clock=self._clock,
                max_sessions=values["group.share.max.share.sessions"],
            ),
            groups=UnifiedCoordinator(
                node_id=self.config.node_id,
                view=self.view,
                offsets=metadata,
                states=metadata.group_states,
                configs=group_configs,
                clock=self._clock,
                settings=GroupSettings(
                    min_session_timeout_ms=values["group.min.session.timeout.ms"],
                    max_session_timeout_ms=values["group.max.session.timeout.ms"],
                    initial_rebalance_delay_ms=values["group.initial.rebalance.delay.ms"],
                    max_size=values["group.max.size"],
                ),
            ),
            producer_ids=ProducerIdAllocator(metadata, self.config.node_id),
            response_budget=ResponseBudget(self.config.response_budget_bytes),
            security=self._security,
            identity=identity,
            peers=peers,
            peer_requests=PeerDispatcher(identity),
            replication=ReplicaManager(
                values, view=self.view, logs=logs, partitions=partitions, peer=peers.peer
            ),
        )

    def _follow_dynamic_configs(
        self, services: BrokerServices, partitions: HostedPartitions
    ) -> None:
        def apply() -> None:
            services.config = self._with_dynamic()
            services.logs.limit_moves(
                services.config.values["replica.alter.log.dirs.io.max.bytes.per.second"]
            )
            partitions.update_defaults(services.config.log_defaults)
            services.replication.reconfigure(services.config.values)

        def follow(change: ClusterChange) -> None:
            if change.configs_changed:
                apply()

        self.view.on_change(follow)
        # Apply the changes made while the log dirs were read.
        apply()

    def _with_dynamic(self) -> BrokerConfig:
        """Applies the valid dynamic settings; one that this version rejects must not block the others."""
        taken: dict[str, str] = {}
        config = self.config
        for key, value in sorted(self.view.broker_configs(self.config.node_id).items()):
            try:
                config = self.config.with_dynamic({**taken, key: value})
                taken[key] = value
            except InvalidConfigurationError as error:
                logger.warning("dynamic_config_ignored", key=key, error=str(error))
        return config

    async def _maintain_groups(self, starting: AsyncExitStack, services: BrokerServices) -> None:
        values = self.config.values
        retention_ms = values["offsets.retention.minutes"] * 60_000
        check_interval_s = values["offsets.retention.check.interval.ms"] / 1000
        cleanup = OffsetCleanup(
            groups=services.groups,
            view=self.view,
            clock=services.clock,
            retention_ms=retention_ms,
        )
        loop = SupervisedLoop(
            "offset cleanup",
            cleanup.run,
            interval_s=check_interval_s,
        )
        await starting.enter_async_context(loop)
        cleanup.on_deleted_topics(loop.wake)
        groups = services.groups
        for each in (
            SupervisedLoop(
                "group expiry",
                lambda: groups.expire_groups(retention_ms),
                interval_s=check_interval_s,
            ),
            SupervisedLoop("member expiry", groups.expire_members, interval_s=0.5, backoff_max_s=2),
            SupervisedLoop("share lock expiry", services.shares.sweep, interval_s=0.5),
        ):
            await starting.enter_async_context(each)

    async def _listen(self, starting: AsyncExitStack, services: BrokerServices) -> None:
        creation = await starting.enter_async_context(TopicCreation(services))
        dispatch = Dispatcher(
            build_handlers(services, creation), response_budget=services.response_budget
        )

        async def dispatch_when_serving(
            frame: memoryview, client: Client
        ) -> Reply | Deferred[Reply] | None:
            await self._serving.wait()
            if not client.is_authenticated:
                reply = await self._security.authenticator.admit(frame, client)
                return reply or await dispatch(frame, client)
            if services.peer_requests.handles(frame):
                return await services.peer_requests(frame, client)
            return await dispatch(frame, client)

        self.servers = await listen(starting, dispatch_when_serving, self.config, self._security)

    async def _describe(self, logs: LogManager, broker_log_address: str) -> BrokerInfo:
        return BrokerInfo(
            broker_id=self.config.node_id,
            incarnation=self._incarnation,
            features=(
                REPLICATION_FEATURE,
                TRANSACTIONS_FEATURE,
                LEADER_RECOVERY_FEATURE,
                CHECKED_MARKERS_FEATURE,
                *((METADATA_TOPIC_FEATURE,) if self._metadata_topic else ()),
            ),
            previous_broker_epoch=logs.previous_broker_epoch(),
            topic_defaults=self.config.static_topic_defaults(),
            endpoints=await endpoints_told(
                self.config, {name: server.port for name, server in self.servers.items()}
            ),
            rack=self.config.values["broker.rack"] or "",
            broker_log_address=broker_log_address,
            log_dirs=tuple(str(directory_id) for _, directory_id, _ in logs.log_dir_states()),
        )
