"""Assembles the broker's tiered storage components."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import structlog
from aquifer.broker.v1.broker_log_service_pb2_grpc import (
    add_BrokerLogServiceServicer_to_server,
)
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.subscriptions import subscription_loop
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_rpc.channel import connect
from aquifer_rpc.server.lifecycle import GrpcServer

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.remote_keys import (
    GRPC_METADATA_MANAGER,
    GRPC_STORAGE_MANAGER,
    METADATA_PREFIX,
    STORAGE_PREFIX,
)
from aquifer_broker.config.suite_tls import client_settings, role_tls, server_settings
from aquifer_broker.diskless.components import DisklessComponents
from aquifer_broker.diskless.messages import Commit
from aquifer_broker.diskless.store import connect_store
from aquifer_broker.handlers.hot_traffic import HotTraffic
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.values import AppendInfo
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.replication.partition import Partition
from aquifer_broker.tiering.copy.broker_log_service import BrokerLogs
from aquifer_broker.tiering.copy.broker_log_servicer import BrokerLogServicer
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.manager.hosted_roles import HostedRoles
from aquifer_broker.tiering.metadata_topic import MetadataTopicKeeper, check_topic_unused
from aquifer_broker.tiering.plugin_properties import plugin_properties
from aquifer_broker.tiering.reads.backpressure import ReadBackpressure
from aquifer_broker.tiering.reads.fetch_paths import DirectFetchPath, FetchPath, ManagerFetchPath
from aquifer_broker.tiering.reads.purgatory import RemoteReads
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.reads.stall_detection import StallDetector, WatchedFetchPath
from aquifer_broker.tiering.restore.log_restoration import LogRestoration
from aquifer_broker.tiering.restore.lost_logs import LostLogs
from aquifer_broker.tiering.restore.released_tail import ReleasedTails
from aquifer_broker.transactions.appender import VerifyingAppender

logger = structlog.get_logger(__name__)

_READ_DEADLINE_S: Final = 30.0
# Longer than a slow store's read, shorter than client timeouts. The read continues, and the next fetch gets its result.
_STALLED_AFTER_S: Final = 5.0
_READ_BUDGET_BYTES: Final = 256 << 20
_LISTENER_KEY: Final = "aquifer.broker.log.service.listener"
_YIELD_KEY: Final = "aquifer.remote.fetch.max.loop.delay.ms"
_ADVERTISED_KEY: Final = "aquifer.broker.log.service.advertised"


class TieringComponents:
    """The plugin object, the client of the manager, the announcements, BrokerLogService and remote reads.

    An async context manager. Entering configures the plugin and starts everything; it does not wait for the
    manager. Leaving stops in the opposite order: announcements, serving (copies in progress may finish within
    the drain), reads, plugin.

    Attributes:
        remote_log: For the handlers; valid while the context is open.
        bootstrap: For followers that are behind their leader's local log; None before the start.
        read_yield: Backpressure on remote reads; None before the start or if disabled.
    """

    def __init__(
        self,
        *,
        config: BrokerConfig,
        cluster_id: str,
        logs: LogManager,
        partitions: HostedPartitions,
        storage_class: type[RemoteStorageManager],
        metadata_class: type[RemoteLogMetadataManager],
        hot: HotTraffic,
        make_yield: Callable[..., ReadBackpressure] = ReadBackpressure,
    ) -> None:
        """Nothing is made yet.

        Args:
            config: The broker's configuration, with remote storage enabled.
            cluster_id: Passed to the plugin.
            logs: The local logs.
            partitions: The hosted partitions.
            storage_class: `remote.log.storage.manager.class.name`, imported and checked.
            metadata_class: `remote.log.metadata.manager.class.name`, likewise.
            hot: Traffic that has priority over remote reads.
            make_yield: Creates the backpressure controller.
        """
        self._config = config
        self._cluster_id = cluster_id
        self._logs = logs
        self._partitions = partitions
        self._storage_class = storage_class
        self._metadata_class = metadata_class
        self._hot = hot
        self._make_yield = make_yield
        self.read_yield: ReadBackpressure | None = None
        self.bootstrap: RemoteBootstrap | None = None
        self._running = AsyncExitStack()
        self._diskless_parts: tuple[RemoteLogMetadataManager, ManagerClient, BrokerLogs]
        self._lost_logs: LostLogs
        self._server: GrpcServer | None = None
        self._announcer: Announcer | None = None
        self._remote_log: TieredRemoteLog | None = None

    @property
    def remote_log(self) -> TieredRemoteLog:
        """The remote part of the logs."""
        assert self._remote_log is not None, "the context is not open"
        return self._remote_log

    @property
    def registered(self) -> bool:
        """Whether the manager knew this broker last time."""
        return self._announcer is not None and self._announcer.registered

    @property
    def broker_log_address(self) -> str:
        """`host:port` as the manager reaches BrokerLogService."""
        advertised: str | None = self._config.values[_ADVERTISED_KEY]
        if advertised:
            return advertised
        host, _, port = self._config.values[_LISTENER_KEY].rpartition(":")
        bound = self._server.port if self._server is not None else int(port)
        return f"{host}:{bound}"

    async def __aenter__(self) -> "TieringComponents":
        """Starts.

        Raises:
            InvalidConfigurationError: The plugin refuses its configuration, or the listener cannot be bound.
        """
        async with AsyncExitStack() as starting:
            await self._start(starting)
            self._running = starting.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    async def check_metadata_backend(
        self, running: AsyncExitStack, services: BrokerServices
    ) -> MetadataTopicKeeper | None:
        """Returns the keeper of the metadata topic, if this broker uses one. Call it before entering.

        Raises:
            InvalidConfigurationError: The cluster uses another back end.
        """
        if not self._metadata_class.uses_metadata_topic:
            check_topic_unused(services.view)
            return None
        config = self._config
        channel = await running.enter_async_context(
            connect(config.metadata_endpoints, settings=client_settings(config.values))
        )
        properties = TopicManagerConfig.parse(self._metadata_properties())
        keeper = MetadataTopicKeeper(
            properties,
            channel,
            node_id=config.node_id,
            view=services.view,
            cluster=services.metadata,
        )
        await keeper.check()
        properties.check_listener(
            {
                each.name: config.security_protocols[each.name]
                for each in config.advertised_listeners
            }
        )
        return keeper

    async def start_diskless(self, running: AsyncExitStack, services: BrokerServices) -> None:
        """Enables diskless topics if the broker can reach the storage service; `running` stops them."""
        values = self._config.values
        is_grpc = values["remote.log.storage.manager.class.name"] == GRPC_STORAGE_MANAGER
        properties = self._storage_properties() if is_grpc else role_tls(values)
        store = await connect_store(
            running, self._cluster_id, properties, values["diskless.storage.endpoints"]
        )
        if store is None:
            return
        channel = await running.enter_async_context(
            connect(self._config.metadata_endpoints, settings=client_settings(values))
        )
        self._lost_logs.released_tails = ReleasedTails(channel, store, services.view)
        metadata, manager, broker_logs = self._diskless_parts
        diskless = DisklessComponents(
            values,
            node_id=self._config.node_id,
            view=services.view,
            logs=self._logs,
            partitions=self._partitions,
            clock=services.clock,
            peer=services.peers.peer,
            append=partial(append_placeholder, services.transactions.appender),
            store=store,
            metadata=metadata,
            register=manager.register_wal_file,
        )
        await running.enter_async_context(diskless)
        services.wal, broker_logs.wal_reports = diskless.writer, diskless.reports
        for kind, handler in diskless.peer_handlers.items():
            services.peer_requests.register(kind, handler)

    async def _start(self, starting: AsyncExitStack) -> None:
        config = self._config
        storage = self._storage_class()
        starting.push_async_callback(storage.close)
        await storage.configure(self._storage_properties())
        metadata = self._metadata_class()
        starting.push_async_callback(metadata.close)
        await metadata.configure(self._metadata_properties())
        settings = client_settings(config.values)
        channel = await starting.enter_async_context(
            connect(config.manager_endpoints, settings=settings)
        )
        manager = ManagerClient(
            channel,
            broker_id=config.node_id,
            incarnation=KafkaUuid.random(),
            uses_metadata_topic=metadata.uses_metadata_topic,
        )
        silence = StallDetector(_STALLED_AFTER_S)
        read_yield = await self._read_yield(starting)
        reads = RemoteReads(
            WatchedFetchPath(self._fetch_path(manager, storage), silence),
            max_reads=config.values["remote.log.reader.max.pending.tasks"],
            budget_bytes=_READ_BUDGET_BYTES,
            deadline_s=_READ_DEADLINE_S,
            read_ahead_bytes=config.values["aquifer.remote.fetch.read.ahead.bytes"],
            read_yield=read_yield,
        )
        starting.push_async_callback(reads.close)
        roles = HostedRoles(self._partitions)
        if metadata.uses_metadata_topic:
            await starting.enter_async_context(subscription_loop(metadata, self._tiered_partitions))
        broker_logs = BrokerLogs(roles.find, storage)
        self._diskless_parts = (metadata, manager, broker_logs)
        self._server = await starting.enter_async_context(self._broker_log_server(broker_logs))
        announcer = self._announcer = Announcer(
            manager,
            broker_log_address=lambda: self.broker_log_address,
            hosted=roles.roles,
            delete_when_stopped=roles.lost_tiering_with_deletion,
        )
        self._remote_log = TieredRemoteLog(manager, reads, announcer, silence)
        await starting.enter_async_context(announcer.loop)
        self._listen(announcer)
        self.bootstrap = LogRestoration(metadata, storage).bootstrap_follower
        self._lost_logs = await starting.enter_async_context(
            LostLogs(self._partitions, metadata, storage, completed=announcer.changed)
        )

    def _tiered_partitions(self) -> list[TopicIdPartition]:
        hosted = self._partitions.hosted()
        return [each.topic_id_partition for each in hosted if each.log.tiering_enabled]

    async def _read_yield(self, starting: AsyncExitStack) -> ReadBackpressure | None:
        target_ms = self._config.values[_YIELD_KEY]
        if not target_ms:
            return None
        self.read_yield = self._make_yield(
            target_s=target_ms / 1000,
            most_reads=self._config.values["remote.log.reader.max.pending.tasks"],
            hot=self._hot,
        )
        await starting.enter_async_context(self.read_yield.loop)
        return self.read_yield

    def _storage_properties(self) -> dict[str, str]:
        properties = plugin_properties(
            self._config.storage_manager_configs(self._cluster_id), STORAGE_PREFIX
        )
        if self._config.values["remote.log.storage.manager.class.name"] == GRPC_STORAGE_MANAGER:
            return self._with_tls(properties)
        return properties

    def _metadata_properties(self) -> dict[str, str]:
        properties = plugin_properties(
            self._config.metadata_manager_configs(self._cluster_id), METADATA_PREFIX
        )
        class_name = self._config.values["remote.log.metadata.manager.class.name"]
        if class_name == GRPC_METADATA_MANAGER or self._metadata_class.uses_metadata_topic:
            properties.setdefault("endpoints", ",".join(self._config.metadata_endpoints))
            return self._with_tls(properties)
        return properties

    def _with_tls(self, properties: dict[str, str]) -> dict[str, str]:
        """Apply the shared TLS settings and token, each unless the plugin has its own."""
        shared = role_tls(self._config.values)
        if any(key.startswith("tls.") for key in properties):
            shared = {key: value for key, value in shared.items() if not key.startswith("tls.")}
        return shared | properties

    def _fetch_path(self, manager: ManagerClient, storage: RemoteStorageManager) -> FetchPath:
        if self._config.values["aquifer.remote.fetch.path"] == "direct":
            return DirectFetchPath(manager, storage)
        return ManagerFetchPath(manager)

    def _broker_log_server(self, logs: BrokerLogs) -> GrpcServer:
        values = self._config.values
        settings = server_settings(values, values[_LISTENER_KEY])
        server = GrpcServer(settings, name="broker log")
        server.add(add_BrokerLogServiceServicer_to_server, BrokerLogServicer(logs))
        return server

    def _listen(self, announcer: Announcer) -> None:
        """Subscribes to the hosted partitions. After closing, the callbacks only set flags."""
        leaders: dict[TopicIdPartition, bool] = {}

        def hosted(partition: Partition) -> None:
            if partition.log.tiering_enabled:
                leaders[partition.topic_id_partition] = partition.is_leader
            announcer.changed()

        def stopped(topic_id_partition: TopicIdPartition, deleted: bool) -> None:
            # Only the last leader has the remote data deleted, once.
            if leaders.pop(topic_id_partition, False) and deleted:
                announcer.delete_remote(topic_id_partition)
            announcer.changed()

        self._partitions.add_listener(LeadershipListener(on_hosted=hosted, on_stopped=stopped))
        self._logs.on_rolled(announcer.rolled)
        self._logs.on_config_changed(lambda _: announcer.changed())


async def append_placeholder(
    appender: VerifyingAppender, partition: Partition, commit: Commit
) -> AppendInfo:
    """Appends a diskless batch on its leader, under the same checks as a classic one."""
    return await appender.append(
        partition,
        commit.placeholder,
        transactional_id=commit.options.transactional_id,
        produce_version=commit.options.version,
        leader_epoch=commit.leader_epoch,
        require_min_isr=commit.options.acks_all,
    )
