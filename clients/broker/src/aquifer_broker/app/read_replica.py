"""Starts a read replica's side of a broker. Other brokers do not import this module.

A read replica serves the tiered records of another cluster, its *source*. It has a metadata service
of its own, which is *bound* to one source: it records that cluster's id.
"""

from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial

from aquifer_client import RemoteRoleConfig
from aquifer_core.config.withholding import withheld_findings
from aquifer_core.errors import (
    AquiferError,
    InvalidConfigurationError,
    PermissionDeniedError,
    UnauthenticatedError,
)
from aquifer_core.health.findings import Finding
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness

from aquifer_broker.app.dynamic_config import DynamicConfig
from aquifer_broker.app.parts import Foundation
from aquifer_broker.cluster.id_claim import acquire_id
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.keys.remote_keys import GRPC_STORAGE_MANAGER
from aquifer_broker.config.plugins import Plugins
from aquifer_broker.config.read_replica import ONLY_CLUSTER, REPLICA_TOPICS
from aquifer_broker.read_replica.clients import ReadReplicaClient, SourceClient, check_storage
from aquifer_broker.read_replica.health import ReadHealth
from aquifer_broker.read_replica.log_ends import SourceLogEnds
from aquifer_broker.read_replica.new_topics import NewTopics
from aquifer_broker.read_replica.partitions import SourcePartitions
from aquifer_broker.read_replica.probe import SourceProbe
from aquifer_broker.read_replica.store_outage import store_outage
from aquifer_broker.read_replica.tiered_end import TieredEnds
from aquifer_broker.read_replica.topics import SourceTopicsFollower
from aquifer_broker.tiering.copy.broker_log_server import BrokerLogServer
from aquifer_broker.tiering.copy.broker_log_service import BrokerLogs
from aquifer_broker.tiering.copy.broker_log_servicer import BrokerLogServicer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.plugin_properties import metadata_properties, storage_properties
from aquifer_broker.tiering.reads.assembly import RemoteReading
from aquifer_broker.tiering.reads.interface import RemoteLog


@dataclass(frozen=True, slots=True)
class ReadReplica:
    """The running parts of a read replica's broker."""

    source_cluster_id: str
    remote_log: RemoteLog
    topics: SourceTopicsFollower
    new_topics: NewTopics
    broker_logs: BrokerLogs
    broker_log_address: str

    async def follow_topics(self, running: AsyncExitStack) -> None:
        """Starts following the source's topics. Call it once the broker is registered.

        On return the replica has the source's topics, unless the source is unavailable.
        """
        with suppress(AquiferError):  # the loop reports it
            await self.topics.follow()
        await running.enter_async_context(self.topics.loop)
        await running.enter_async_context(self.topics.reports)


async def start_read_replica(
    running: AsyncExitStack, base: Foundation, plugins: Plugins, dynamic: DynamicConfig
) -> ReadReplica:
    """Connects to the source's services, and starts the parts that read its partitions and check its health.

    It waits for the source only at the replica's first start. The exit stack `running` stops
    everything. `plugins` has the RSM's and the RLMM's classes.

    Raises:
        InvalidConfigurationError: The source is unknown, or the replica's metadata service is
            another cluster's.
    """
    config, enter = base.config, running.enter_async_context
    assert base.metadata_channel is not None
    own_metadata = ReadReplicaClient(base.metadata_channel)
    properties = metadata_properties(config, "", uses_metadata_topic=False)
    role = RemoteRoleConfig.parse(properties)

    async def channel(*endpoints: str, witness: DatabaseWitness | None = None) -> Channel:
        return await enter(connect(endpoints, settings=role.client_settings(), witness=witness))

    # Whatever the broker's credential allows, these channels can only read.
    with ClusterIdentity(as_read_replica=True, zone=config.rack or "").presented():
        source = SourceClient(
            await channel(*role.endpoints, witness=await enter(DatabaseWitness([]))),
            [await channel(endpoint) for endpoint in config.manager_endpoints],
        )
        cluster_id = await acquire_id(partial(_bind, config, source, own_metadata))
        storage_class, metadata_class = plugins
        storage, metadata = storage_class(), metadata_class()
        running.push_async_callback(storage.close)
        await storage.configure(storage_properties(config, cluster_id))
        running.push_async_callback(metadata.close)
        await metadata.configure(properties)
        manager = ManagerClient(
            await channel(*config.manager_endpoints),
            broker_id=config.node_id,
            incarnation=KafkaUuid.random(),
        )
    # These parts read the source's tiered records, and follow its partitions' ends.
    reading = await enter(RemoteReading(config, manager, storage, metadata))
    dynamic.follow(reading.reconfigure)
    log_ends = SourceLogEnds(source)
    await enter(log_ends.loop)
    partitions = SourcePartitions(
        base.partitions,
        base.hosting.tails,
        node_id=config.node_id,
        view=base.view,
        source=source,
        own=own_metadata,
        ends=TieredEnds(metadata, storage),
        log_ends=log_ends,
        clock=base.clock,
    )
    running.push_async_callback(partitions.close)
    await enter(partitions.loop)
    base.partitions.demand.register_follower(partitions.catch_up)
    # The replica's log service offers no log to copy, but answers probes and `aquifer status`.
    logs = BrokerLogs(lambda _: None, storage)
    name = f"broker {config.node_id}"
    channels = await _storage_channels(running, config, cluster_id)
    probe = SourceProbe(
        broker=name,
        partitions=lambda: [topic.id_of(info.partition) for topic, info in base.view.partitions()],
        is_known=lambda tip: base.view.topic_by_id(tip.topic_id) is not None,
        ranges=source.ranges,
        check_storage=partial(check_storage, channels),
        manager=manager,
        metadata=metadata,
        storage=storage,
    )

    def lasting_findings() -> list[Finding]:
        withheld = withheld_findings(base.view.live_brokers(), base.view.topics.values())
        return [*withheld, *partitions.losses()]

    health = ReadHealth(probe.run, lasting_findings, partial(store_outage, name, channels))
    await enter(health.loop)
    logs.read_findings = health.findings
    server = await enter(BrokerLogServer(config, BrokerLogServicer(logs), base.is_ready))
    # These parts follow the source's topics. `follow_topics` starts them after the registration.
    topics = SourceTopicsFollower(
        cluster_id=cluster_id,
        pattern=config.values[REPLICA_TOPICS],
        view=base.view,
        source=source,
        own=own_metadata,
    )
    new_topics = NewTopics(
        pattern=config.values[REPLICA_TOPICS],
        view=base.view,
        listing=partial(source.topics, cluster_id),
    )
    return ReadReplica(
        cluster_id, reading.remote_log(None), topics, new_topics, logs, server.advertised
    )


async def _storage_channels(
    running: AsyncExitStack, config: BrokerConfig, cluster_id: str
) -> list[Channel]:
    """Returns a channel for the health checks of each storage service; none if the broker has another plugin."""
    if config.storage_manager_class != GRPC_STORAGE_MANAGER:
        return []
    role = RemoteRoleConfig.parse(storage_properties(config, cluster_id))
    # These channels present an empty cluster identity, since the replica's own is not the source's.
    with ClusterIdentity().presented():
        return [
            await running.enter_async_context(connect([endpoint], settings=role.client_settings()))
            for endpoint in role.endpoints
        ]


async def _bind(config: BrokerConfig, source: SourceClient, own: ReadReplicaClient) -> str:
    """Binds the read replica's metadata service to the source, and returns the source's cluster id."""
    wanted_id = config.read_replica_of or ""
    if wanted_id == ONLY_CLUSTER:
        wanted_id = ""  # An empty id asks for the only cluster that the source's services have.
    bound_id = await own.source()
    if bound_id and wanted_id in ("", bound_id):
        return bound_id  # It is bound already, so the source need not be available.
    try:
        cluster_id = (await source.topics(wanted_id)).cluster_id
    except (PermissionDeniedError, UnauthenticatedError) as error:
        raise InvalidConfigurationError(
            f"the source refuses this broker: {error.message}; give its credential the role replica there"
        ) from error
    await own.bind(cluster_id)
    return cluster_id
