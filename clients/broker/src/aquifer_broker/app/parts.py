"""Builds the components of every broker, whether or not it has tiered storage.

`starting` is the broker's exit stack, which stops what is entered on it.
"""

from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from contextvars import copy_context
from dataclasses import dataclass, replace
from functools import cache, partial

from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.ports import Clock
from aquifer_rpc.channel import Channel
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.app.deleted_topics import ask_fates
from aquifer_broker.app.dynamic_config import DynamicConfig
from aquifer_broker.app.listening import inter_broker_listener, peer_endpoint
from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.preferred_leaders import reclaim_leadership
from aquifer_broker.cluster.replica_reporter import ReplicaReporter
from aquifer_broker.cluster.start_declarations import StartDeclarations
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.suite_tls import client_settings
from aquifer_broker.coordination.classic.values import GroupSettings
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.coordination.offset_cleanup import OffsetCleanup
from aquifer_broker.coordination.producer_ids import ProducerIdAllocator
from aquifer_broker.hosting.components import Hosting
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.maintenance import LogManagerSettings
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.resources import Declare, declare_nothing
from aquifer_broker.peers.client import PeerClient
from aquifer_broker.peers.identity import PeerIdentity
from aquifer_broker.replication.isr_updater import IsrUpdater
from aquifer_broker.replication.settings import ReplicationSettings
from aquifer_broker.security.components import Security
from aquifer_broker.share.manager import ShareManager
from aquifer_broker.transactions.components import Transactions, TransactionSettings
from aquifer_broker.transactions.coordinated_markers import CoordinatedMarkers, Journal


@dataclass(frozen=True, slots=True, kw_only=True)
class Foundation:
    """What exists once the log dirs are open, and all later components are built from.

    Attributes:
        metadata_channel: The channel to the metadata service, whose calls carry the database
            position. None if `metadata` is not that service.
        is_ready: The broker's answer to a health check.
    """

    config: BrokerConfig
    clock: Clock
    view: ClusterView
    metadata: ClusterMetadata
    logs: LogManager
    hosting: Hosting
    metadata_channel: Channel | None = None
    is_ready: Callable[[], bool] = lambda: True

    @property
    def partitions(self) -> HostedPartitions:
        """The registry of the hosted partitions."""
        return self.hosting.partitions


@dataclass(frozen=True, slots=True, kw_only=True)
class Coordinators:
    """The coordinators of groups, share partitions and transactions."""

    placement: GroupPlacement
    groups: UnifiedCoordinator
    shares: ShareManager
    producer_ids: ProducerIdAllocator
    transactions: Transactions


async def start_declarations(
    starting: AsyncExitStack, channel: Channel | None, config: BrokerConfig
) -> Declare:
    """Starts the loop that tells the audit which records this broker deletes.

    It returns the function with which logs declare a new start offset. Without a `channel` to the
    metadata service, that function does nothing.
    """
    if channel is None:
        return declare_nothing
    directory = None if config.is_stateless else config.log_dirs[0]
    declarations = StartDeclarations(
        MetadataServiceClient(channel).declare_log_starts, directory=directory
    )
    await starting.enter_async_context(declarations.loop)
    return declarations.declare


def log_manager(
    config: BrokerConfig,
    cluster_id: str,
    clock: Clock,
    declare_starts: Declare = declare_nothing,
    metadata: Channel | None = None,
) -> LogManager:
    """Builds the manager of the configured log dirs.

    With a `metadata` channel, it keeps the logs of deleted topics, and asks the service whether
    they are still in the trash.
    """
    return LogManager(
        config.log_dirs,
        broker_id=config.node_id,
        cluster_id=cluster_id,
        default_config=config.log_defaults,
        settings=replace(config.read(LogManagerSettings), cleaner=config.read(CleanerSettings)),
        clock=clock,
        declare_starts=declare_starts,
        ask_fates=partial(ask_fates, metadata) if metadata else None,
    )


async def foundation(
    starting: AsyncExitStack,
    dynamic: DynamicConfig,
    *,
    clock: Clock,
    view: ClusterView,
    metadata: ClusterMetadata,
    logs: LogManager,
    is_withdrawing: Callable[[], bool],
) -> Foundation:
    """Builds the `Foundation`, with the `Hosting` of this broker's partitions, which the caller must start.

    It starts the loop that submits ISR changes, and makes the logs follow dynamic settings.
    """
    config, isr_updater = dynamic.current(), IsrUpdater(metadata)
    await starting.enter_async_context(isr_updater.loop)
    hosting = Hosting(
        node_id=config.node_id,
        view=view,
        logs=logs,
        defaults=config.log_defaults,
        remote_storage=config.remote_storage_enabled,
        submit_isr=isr_updater.submit,
        max_lag_s=config.read(ReplicationSettings).max_lag_ms / 1000,
        is_withdrawing=is_withdrawing,
    )
    dynamic.follow(lambda current: logs.limit_moves(current.log_move_max_bytes_per_s))
    dynamic.follow(lambda current: hosting.reconciler.update_defaults(current.log_defaults))
    return Foundation(
        config=config, clock=clock, view=view, metadata=metadata, logs=logs, hosting=hosting
    )


def peer_network(
    config: BrokerConfig, view: ClusterView, security: Security, incarnation: str
) -> tuple[PeerIdentity, PeerClient]:
    """Returns the identity by which this broker recognises other brokers, and the client that calls them."""
    settings = config.read(ReplicationSettings)
    tls = security.tls.get(config.security.inter_broker.name)
    identity = PeerIdentity(
        view,
        node_id=config.node_id,
        incarnation=incarnation,
        listeners=config.security.other_protocol_listeners | {inter_broker_listener(config)},
        is_authorized=security.may_act_as_broker,
    )
    return identity, PeerClient(
        view,
        client_id=identity.client_id,
        timeout_s=settings.socket_timeout_ms / 1000,
        # A response exceeds its limit by at most one batch, which once fitted into a request.
        max_response_bytes=settings.response_max_bytes + config.max_request_bytes,
        tls=tls.client_context if tls is not None else None,
        endpoint_of=partial(peer_endpoint, config),
        log_in=security.log_in,
    )


def coordinated_markers(starting: AsyncExitStack, base: Foundation) -> CoordinatedMarkers | None:
    """Builds the sender of transaction markers to coordinated partitions; None without the metadata service.

    Any broker may coordinate a transaction with coordinated partitions, even one without remote
    storage. The sender connects to the batch coordinators on first use.
    """
    if (channel := base.metadata_channel) is None:
        return None
    connections = starting.push_async_exit(AsyncExitStack())

    @cache
    def connect() -> Journal:
        # Imported on use: a broker without remote storage rarely needs the clients.
        from aquifer_client.journal.shard_clients import ShardClients  # noqa: PLC0415
        from aquifer_client.journal.store import GrpcJournalStore  # noqa: PLC0415

        clients = ShardClients(GrpcJournalStore(channel), client_settings(base.config.values))
        connections.push_async_exit(clients)
        return Journal(
            clients.store,
            # Waits until the bucket's mirror has these logs. `paced` lets requests share an upload.
            lambda shard, keys: clients.of(shard).sync(keys, mirrored=True, paced=True),
            lambda shard, *request: clients.of(shard).end_transaction(*request),
        )

    # `connect` runs later, but needs the cluster's identity from the start-up's context variables.
    return CoordinatedMarkers(base.view, partial(copy_context().run, connect))


def coordinators(
    base: Foundation, peers: PeerClient, markers: CoordinatedMarkers | None
) -> Coordinators:
    """Builds the coordinators, without starting them."""
    config, metadata = base.config, base.metadata
    configs = GroupConfigs(base.view, config.values)
    placement = GroupPlacement(node_id=config.node_id, view=base.view)
    groups = UnifiedCoordinator(
        placement=placement,
        view=base.view,
        offsets=metadata,
        states=metadata.group_states,
        configs=configs,
        clock=base.clock,
        settings=config.read(GroupSettings),
    )
    producer_ids = ProducerIdAllocator(metadata, config.node_id)
    return Coordinators(
        placement=placement,
        groups=groups,
        shares=ShareManager(
            partitions=base.partitions,
            store=metadata.group_states,
            configs=configs,
            clock=base.clock,
            max_sessions=config.max_share_sessions,
        ),
        producer_ids=producer_ids,
        transactions=Transactions(
            config.read(TransactionSettings),
            node_id=config.node_id,
            view=base.view,
            log=metadata.transactions,
            await_manifest=metadata.await_manifest,
            partitions=base.partitions,
            groups=groups,
            placement=placement,
            producer_ids=producer_ids,
            peers=peers,
            coordinated=markers,
            clock=base.clock,
        ),
    )


def group_loops(base: Foundation, coordinators: Coordinators) -> Iterator[SupervisedLoop]:
    """Yields the loops that load groups, and that expire offsets, groups, members and share locks."""
    groups = coordinators.groups
    retention_ms = base.config.offsets_retention_minutes * 60_000
    interval_s = base.config.offsets_retention_check_interval_ms / 1000
    cleanup = OffsetCleanup(
        groups=groups,
        placement=coordinators.placement,
        metadata=base.metadata,
        view=base.view,
        clock=base.clock,
        retention_ms=retention_ms,
        rejoin_s=interval_s,
    )
    yield SupervisedLoop("offset cleanup", cleanup.run, interval_s=interval_s)
    loading = SupervisedLoop(
        "group loading", groups.load_all, interval_s=interval_s, backoff_max_s=2
    )
    coordinators.placement.on_moved(lambda _: loading.wake())
    yield loading
    yield SupervisedLoop("member expiry", groups.expire_members, interval_s=0.5, backoff_max_s=2)
    yield SupervisedLoop("share lock expiry", coordinators.shares.sweep, interval_s=0.5)


async def start_elections(starting: AsyncExitStack, base: Foundation) -> None:
    """Starts the loops that serve leader elections.

    One reports the state of this broker's replicas to the metadata service. The other, if
    `auto_leader_rebalance` is on, reclaims the partitions whose preferred leader this broker is.
    """
    config = base.config
    reporter = ReplicaReporter(
        node_id=config.node_id, view=base.view, logs=base.logs, metadata=base.metadata
    )
    base.hosting.replicas.on_checked(reporter.loop.wake)
    starting.push_async_callback(reporter.send_last)
    await starting.enter_async_context(reporter.loop)
    if config.auto_leader_rebalance:
        await starting.enter_async_context(
            SupervisedLoop(
                "leader rebalance",
                partial(reclaim_leadership, config.node_id, base.view, base.metadata),
                interval_s=config.leader_imbalance_check_interval_s,
            )
        )
