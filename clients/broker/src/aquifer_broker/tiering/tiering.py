"""Assembles the broker's tiered storage components."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Annotated

from aquifer_client.topic_metadata.subscriptions import subscription_loop
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_rpc.channel import connect
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.suite_tls import client_settings
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.hosting.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.manager import LogManager
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.tiering.copy.broker_log_server import BrokerLogServer
from aquifer_broker.tiering.copy.broker_log_service import BrokerLogs
from aquifer_broker.tiering.copy.broker_log_servicer import BrokerLogServicer
from aquifer_broker.tiering.copy.log_usage import LogUsages
from aquifer_broker.tiering.led_partitions import LedPartitions
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.manager.hosted_roles import HostedRoles
from aquifer_broker.tiering.plugin_properties import (
    metadata_properties,
    shares_cluster_database,
    storage_properties,
)
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.backpressure import ReadBackpressure
from aquifer_broker.tiering.reads.assembly import RemoteReading
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.restore.log_restoration import LogRestoration
from aquifer_broker.tiering.restore.lost_logs import LostLogs
from aquifer_broker.tiering.restore.released_tail import ReleasedTails


@dataclass(frozen=True, slots=True, kw_only=True)
class TieringSettings:
    """The broker's settings for copies to remote storage."""

    copy_bytes_per_s: Annotated[int, "remote.log.manager.copy.max.bytes.per.second"]


class TieringComponents:
    """The plugin object, the client of the manager, the announcements, BrokerLogService and remote reads.

    An async context manager. Entering configures the plugin and starts everything; it does not wait for the
    manager. Leaving stops in the opposite order: announcements, serving (copies in progress may finish within
    the drain), reads, plugin.

    `hot` is the traffic that has priority over remote reads. `released_tails` is None if this broker cannot reach WAL
    files. `is_broker_ready` gives the health status of BrokerLogService's port.

    Attributes, valid while the context is open:
        remote_log: The remote part of the logs, for the handlers.
        bootstrap: Restarts followers that are behind their leader's local log.
        read_admission: Decides when each remote read starts.
    """

    storage: RemoteStorageManager
    metadata: RemoteLogMetadataManager
    manager: ManagerClient
    broker_logs: BrokerLogs
    remote_log: TieredRemoteLog
    bootstrap: RemoteBootstrap
    read_admission: ReadAdmission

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
        led: LedPartitions | None = None,
        released_tails: ReleasedTails | None = None,
        make_backpressure: Callable[..., ReadBackpressure] = ReadBackpressure,
        is_broker_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        self._config = config
        self._cluster_id = cluster_id
        self._logs = logs
        self._partitions = partitions
        self._storage_class = storage_class
        self._metadata_class = metadata_class
        self._hot = hot
        self._led = led
        self._released_tails = released_tails
        self._make_backpressure = make_backpressure
        self._is_broker_ready = is_broker_ready
        self.log_usages = LogUsages(partitions.hosted, logs)
        self._running = AsyncExitStack()
        self._server: BrokerLogServer | None = None
        self._announcer: Announcer | None = None
        self._reading: RemoteReading | None = None

    @property
    def registered(self) -> bool:
        """Whether the manager knew this broker at the last call."""
        return self._announcer is not None and self._announcer.registered

    @property
    def broker_log_address(self) -> str:
        """`host:port` as the manager reaches BrokerLogService."""
        assert self._server is not None
        return self._server.advertised

    def reconfigure(self, config: BrokerConfig) -> None:
        """Applies the dynamic settings: the rate limits of copies and remote reads."""
        settings = config.read(TieringSettings)
        self.log_usages.reconfigure(config.read(DisklessSettings))
        if self._announcer is not None and self._reading is not None:
            bytes_per_s = settings.copy_bytes_per_s
            self._announcer.limit_copies(None if bytes_per_s == LONG_MAX else bytes_per_s)
            self._reading.reconfigure(config)

    async def __aenter__(self) -> TieringComponents:
        """Starts the components.

        Raises:
            InvalidConfigurationError: The plugin refuses its configuration, or the listener cannot be bound.
        """
        async with AsyncExitStack() as starting:
            await self._start(starting)
            self._running = starting.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    async def _start(self, starting: AsyncExitStack) -> None:
        """Creates and starts the components in dependency order. Closing `starting` stops them."""
        config = self._config
        await self._configure_plugins(starting)
        storage, metadata = self.storage, self.metadata
        manager = self.manager = await self._connect_to_manager(starting)
        reading = self._reading = RemoteReading(
            config,
            manager,
            storage,
            metadata,
            hot=self._hot,
            make_backpressure=self._make_backpressure,
        )
        await starting.enter_async_context(reading)
        self.read_admission = reading.admission
        roles = HostedRoles(self._partitions)
        if metadata.uses_metadata_topic:
            await starting.enter_async_context(self._subscriptions(metadata))
        self.broker_logs = BrokerLogs(roles.find, storage, config.read(DisklessSettings).segment_ms)
        self.broker_logs.wait_settled = self._partitions.wait_settled
        servicer = BrokerLogServicer(
            self.broker_logs, self.log_usages, self._led, lambda: manager.incarnation
        )
        self._server = BrokerLogServer(self._config, servicer, self._is_broker_ready)
        await starting.enter_async_context(self._server)
        announcer = self._announcer = Announcer(
            manager,
            broker_log_address=lambda: self.broker_log_address,
            hosted=roles.roles,
            delete_when_stopped=roles.lost_tiering_with_deletion,
            are_deletions_recorded=shares_cluster_database(config, self._cluster_id),
        )
        self.remote_log = reading.remote_log(announcer)
        self.reconfigure(config)
        await starting.enter_async_context(announcer.loop)
        self._listen(announcer)
        self.bootstrap = LogRestoration(metadata, storage).bootstrap_follower
        await starting.enter_async_context(
            LostLogs(
                self._partitions,
                metadata,
                storage,
                completed=announcer.changed,
                released_tails=self._released_tails,
            )
        )

    async def _configure_plugins(self, starting: AsyncExitStack) -> None:
        """Creates and configures `storage` and `metadata`. Closing `starting` closes them."""
        config = self._config
        storage = self.storage = self._storage_class()
        starting.push_async_callback(storage.close)
        await storage.configure(storage_properties(config, self._cluster_id))
        metadata = self.metadata = self._metadata_class()
        starting.push_async_callback(metadata.close)
        await metadata.configure(
            metadata_properties(
                config, self._cluster_id, uses_metadata_topic=metadata.uses_metadata_topic
            )
        )

    async def _connect_to_manager(self, starting: AsyncExitStack) -> ManagerClient:
        """Returns a client of the manager. Closing `starting` closes its two channels.

        Reads have their own channel, so that a read that times out does not move the broker's
        registration to another manager replica.
        """
        config = self._config
        settings = client_settings(config.values)
        channel, reads = [
            await starting.enter_async_context(connect(config.manager_endpoints, settings=settings))
            for _ in range(2)
        ]
        return ManagerClient(
            channel,
            broker_id=config.node_id,
            incarnation=KafkaUuid.random(),
            uses_metadata_topic=self.metadata.uses_metadata_topic,
            reads=reads,
        )

    def _subscriptions(self, metadata: RemoteLogMetadataManager) -> SupervisedLoop:
        """Returns the loop that keeps the metadata plugin subscribed to the tiered partitions.

        `version` counts changes of hosting and configs, which tells the loop when to look again.
        """
        version = 0

        def changed(*_: object) -> None:
            nonlocal version
            version += 1

        self._partitions.add_listener(LeadershipListener(on_hosted=changed, on_stopped=changed))
        self._logs.on_config_changed(changed)
        return subscription_loop(metadata, self._tiered_partitions, lambda: version)

    def _tiered_partitions(self) -> list[TopicIdPartition]:
        hosted = self._partitions.tended()
        return [
            partition.topic_id_partition for partition in hosted if partition.log.tiering_enabled
        ]

    def announce_rolled(self, topic_id_partition: TopicIdPartition) -> None:
        """Has the manager look for segments to copy now."""
        if self._announcer is not None:
            self._announcer.rolled(topic_id_partition)

    async def flush_log_starts(self) -> None:
        """Sends the manager the log starts that it does not have yet."""
        if self._announcer is not None:
            await self._announcer.flush_log_starts()

    def _listen(self, announcer: Announcer) -> None:
        """Forwards changes of the hosted partitions to the announcer and the feed of log changes.

        The callbacks are never removed; after closing, they only set flags.
        """
        was_leader: dict[TopicIdPartition, bool] = {}
        changes = self.broker_logs.changes

        def hosted(partition: Partition) -> None:
            changes.watch(partition)
            if partition.log.tiering_enabled:
                was_leader[partition.topic_id_partition] = partition.is_leader
            announcer.changed(partition.topic_id_partition)

        def stopped(topic_id_partition: TopicIdPartition, deleted: bool) -> None:
            changes.forget(topic_id_partition)
            # Only the partition's last leader requests the deletion of the remote data.
            if was_leader.pop(topic_id_partition, False) and deleted:
                announcer.delete_remote(topic_id_partition)
            announcer.changed(topic_id_partition)

        self._partitions.add_listener(LeadershipListener(on_hosted=hosted, on_stopped=stopped))
        self._partitions.on_role_changed(
            lambda partition: changes.mark(partition.topic_id_partition)
        )
        self._logs.on_rolled(changes.mark)
        self._logs.on_rolled(announcer.rolled)
        self._logs.on_config_changed(lambda _: announcer.changed())
