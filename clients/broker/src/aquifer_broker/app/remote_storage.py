"""Starts tiering and diskless topics. A broker without remote storage does not import this module.

`running` is the broker's exit stack, which stops what is entered on it. A `Dependency` is something
that the broker needs, with a test of whether it seems troubled and a probe that confirms it. A
broker that cannot reach a dependency while other brokers can *withdraws*, so that they serve its
clients.
"""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial

from aquifer_client import RemoteRoleConfig
from aquifer_client.journal.shard_clients import ShardClients
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_client.tiered_ranges import TieredRanges
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_core.cluster_metadata.metadata_topic import USE_POSTGRESQL, find_metadata_topic
from aquifer_core.cluster_metadata.wal import WalStore
from aquifer_core.config.definitions import refusal
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.logs import wal_namespace
from aquifer_core.journal.shards import MAX_SHARDS, name_in_shard
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.identity import ClusterIdentity

from aquifer_broker.app.parts import Foundation
from aquifer_broker.app.same_cluster import ask_manager, ask_storage, require_same_cluster
from aquifer_broker.cluster.conversion_client import ConversionClient, HandOverClient
from aquifer_broker.cluster.topic_kind import Sequencer, has_coordinated_topics
from aquifer_broker.config.plugins import Plugins
from aquifer_broker.config.stateless import STATELESS
from aquifer_broker.config.suite_tls import client_settings
from aquifer_broker.diskless.components import CoordinatedPorts, DisklessComponents
from aquifer_broker.diskless.coordinated.votes import CoordinatorVotes
from aquifer_broker.diskless.leader_based.messages import CommitRequest
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.storage_probe import probe_storage
from aquifer_broker.diskless.store import PatientStore, connect_store
from aquifer_broker.diskless.withdrawal import Dependency, Withdrawal
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.values import AppendInfo
from aquifer_broker.peers.client import PeerClient
from aquifer_broker.peers.dispatch import PeerDispatcher
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.replication.zone_crossings import zone_crossings
from aquifer_broker.tiering.conversion import Conversions
from aquifer_broker.tiering.copy.verification import VerificationPorts
from aquifer_broker.tiering.led_partitions import LedPartitions
from aquifer_broker.tiering.linked_logs import LinkedLogs
from aquifer_broker.tiering.metadata_topic import MetadataTopicKeeper, check_topic_unused
from aquifer_broker.tiering.plugin_properties import metadata_properties, wal_store_properties
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic
from aquifer_broker.tiering.restore.released_tail import ReleasedTails
from aquifer_broker.tiering.tiering import TieringComponents
from aquifer_broker.transactions.appender import VerifyingAppender
from aquifer_broker.transactions.components import Transactions


@dataclass(frozen=True, slots=True)
class RemoteStorage:
    """Running tiering, with the metadata topic's keeper and the store of WAL files if the broker has them."""

    tiering: TieringComponents
    metadata_topic: MetadataTopicKeeper | None
    wal_store: WalStore | None

    async def start_diskless(
        self,
        running: AsyncExitStack,
        base: Foundation,
        transactions: Transactions,
        peers: PeerClient,
        peer_requests: PeerDispatcher,
    ) -> tuple[DisklessComponents, Withdrawal, CoordinatorVotes] | tuple[None, None, None]:
        """Starts the writing and reading of diskless topics, conversions, and the logs of linked topics.

        Returns:
            The diskless components, the `Withdrawal` that watches the broker's dependencies, and
                the `CoordinatorVotes` that reports unreachable batch coordinators. The caller
                starts the loops of the last two. All are None if the broker has no storage service.
        """
        if self.wal_store is None:
            return None, None, None
        shard_clients, coordinated_store = await _connect_coordinator(running, base)
        leader_based_store = PatientStore(self.wal_store)
        diskless = DisklessComponents(
            base.config.read(DisklessSettings),
            node_id=base.config.node_id,
            view=base.view,
            logs=base.logs,
            partitions=base.partitions,
            clock=base.clock,
            peer=peers.peer,
            append=partial(_append_placeholder, transactions.appender),
            store=leader_based_store,
            metadata=self.tiering.metadata,
            register=self.tiering.manager.register_wal_file,
            coordinated=CoordinatedPorts(
                clients=shard_clients,
                store=coordinated_store,
                tails=base.hosting.tails,
                bootstrap=self.tiering.bootstrap,
            ),
        )
        # Tiering has started earlier, and is given the diskless parts that it reports on.
        self.tiering.log_usages.cache = diskless.cache
        await running.enter_async_context(diskless)
        self.tiering.broker_logs.wal_reports = diskless.reports
        self.tiering.broker_logs.producers_behind = diskless.windows.behind
        self.tiering.broker_logs.read_findings = partial(zone_crossings, base.view, base.partitions)
        for kind, handler in diskless.peer_handlers.items():
            peer_requests.register(kind, handler)
        node_id, view = base.config.node_id, base.view
        await self._start_conversions(running, base)
        ranges = TieredRanges(await _connect_metadata(running, base))
        await running.enter_async_context(
            LinkedLogs(ranges, base.partitions, base.hosting.tails, self.tiering.bootstrap)
        )
        stores = {
            Sequencer.LEADER: leader_based_store,
            Sequencer.BATCH_COORDINATOR: coordinated_store,
        }
        storage_dependency = Dependency(
            lambda: leader_based_store.is_troubled or coordinated_store.is_troubled,
            partial(probe_storage, node_id, view, stores),
        )
        withdrawal = Withdrawal(
            {
                "storage service": storage_dependency,
                **_coordinators(shard_clients),
                "manager": _service(base, "manager", ask_manager),
                "storage of segments": _service(base, "storage", ask_storage),
                "log directories": _log_dirs(base),
            },
            node_id=node_id,
            view=view,
            peer=peers.peer,
            on_draining=diskless.give_up,
        )
        peer_requests.register(RequestKind.PROBE_NEED, withdrawal.probe_for)
        identity = ClusterIdentity.current() or ClusterIdentity()
        return diskless, withdrawal, CoordinatorVotes(shard_clients, view, identity.peers)

    async def _start_conversions(self, running: AsyncExitStack, base: Foundation) -> None:
        """Starts this broker's part in the conversion of topics to coordinated ones."""
        conversions = Conversions(
            base.view,
            base.partitions,
            client=ConversionClient(await _connect_metadata(running, base), base.config.node_id),
            hand_overs=await _connect_hand_overs(running, base),
            ports=VerificationPorts(
                metadata=self.tiering.metadata,
                storage=self.tiering.storage,
                manager=self.tiering.manager,
            ),
            announce=self.tiering.announce_rolled,
            clock=base.clock,
        )
        await running.enter_async_context(conversions)


def _coordinators(clients: ShardClients) -> dict[str, Dependency]:
    """Returns a dependency on the batch coordinator of each possible shard, by name.

    Brokers compare their dependencies one by one, so a shard that is down for all makes no broker
    withdraw.
    """

    async def probe(shard: int) -> None:
        await clients.of(shard).commit((), {})  # An empty commit.

    return {
        name_in_shard("batch coordinator", shard): Dependency(
            partial(clients.is_troubled, shard), partial(probe, shard)
        )
        for shard in range(MAX_SHARDS)
    }


def _service(base: Foundation, service: str, ask: Callable[..., Awaitable[None]]) -> Dependency:
    """Returns the dependency of tiering and cold reads on `service`, which `ask` probes.

    The service seems troubled if the broker's channels find none of its replicas usable. The probe
    then only has to confirm that outage, and gets a shorter deadline.
    """
    peers = (ClusterIdentity.current() or ClusterIdentity()).peers
    ask_within = partial(ask, base.config, base.view.cluster_id or "")

    def is_troubled() -> bool:
        return bool(peers.outage(service))

    def probe() -> Awaitable[None]:
        deadline_s = 0.75 if is_troubled() else 2.0
        return ask_within(deadline_s)

    return Dependency(is_troubled, probe)


def _log_dirs(base: Foundation) -> Dependency:
    """Returns the dependency of coordinated partitions on having at least one working log dir."""

    def have_failed() -> bool:
        has_dir = any(online for *_, online in base.logs.log_dir_states())
        return not has_dir and has_coordinated_topics(base.view)

    async def probe() -> None:
        if have_failed():
            raise UnavailableError("all have failed; repair them and restart the broker")

    return Dependency(have_failed, probe)


async def _connect_coordinator(
    running: AsyncExitStack, base: Foundation
) -> tuple[ShardClients, PatientStore]:
    """Connects to the batch coordinators, and to the store of the coordinated topics' WAL files."""
    config, cluster_id = base.config, base.view.cluster_id or ""
    journal = GrpcJournalStore(await _connect_metadata(running, base))
    clients = ShardClients(journal, client_settings(config.values))
    store = await connect_store(
        running,
        wal_namespace(cluster_id),
        wal_store_properties(config, cluster_id),
        config.read(DisklessSettings).storage_endpoints,
    )
    assert store is not None
    return await running.enter_async_context(clients), PatientStore(store)


async def _connect_hand_overs(running: AsyncExitStack, base: Foundation) -> HandOverClient:
    """Returns the client that stores conversions' hand-overs, the bounds at which logs pass to the journal.

    It connects to the storage service that has the WAL files, through the endpoints that all zones
    share. If none are configured, it uses the endpoints of the broker's own zone.
    """
    cluster_id = base.view.cluster_id or ""
    zone_endpoints = ",".join(base.config.read(DisklessSettings).storage_endpoints)
    properties = wal_store_properties(base.config, cluster_id)
    role = RemoteRoleConfig.parse(
        properties | {"endpoints": properties.get("endpoints") or zone_endpoints}
    )
    channel = connect(role.endpoints, settings=role.client_settings())
    return HandOverClient(await running.enter_async_context(channel), cluster_id)


async def start_remote_storage(
    running: AsyncExitStack,
    base: Foundation,
    plugins: Plugins,
    hot: HotTraffic,
    transactions: Transactions,
) -> RemoteStorage:
    """Checks the broker's remote storage settings against the cluster, and starts tiering.

    `plugins` has the RSM's and the RLMM's classes. The result also has the store of WAL files, if
    the broker has a storage service.

    Raises:
        InvalidConfigurationError: The cluster uses another metadata back end, or a plugin refuses
            its properties.
    """
    config, cluster_id = base.config, base.view.cluster_id or ""
    storage_class, metadata_class = plugins
    if base.metadata_channel is not None:
        await require_same_cluster(config, cluster_id)
    metadata_topic_keeper = released_tails = None
    if metadata_class.uses_metadata_topic:
        metadata_topic_keeper = await _checked_metadata_topic(
            base, await _connect_metadata(running, base)
        )
    else:
        check_topic_unused(base.view)
    wal_store = await connect_store(
        running,
        cluster_id,
        wal_store_properties(config, cluster_id),
        config.read(DisklessSettings).storage_endpoints,
    )
    if wal_store is None and config.is_stateless:
        remedy = "WAL files need the storage service; set diskless.storage.endpoints"
        raise refusal(STATELESS, "true", remedy)
    if wal_store is not None:
        released_tails = ReleasedTails(await _connect_metadata(running, base), wal_store, base.view)
    tiering = TieringComponents(
        config=config,
        cluster_id=cluster_id,
        logs=base.logs,
        partitions=base.partitions,
        storage_class=storage_class,
        metadata_class=metadata_class,
        hot=hot,
        led=LedPartitions(config.node_id, base.view, base.partitions, transactions.hanging),
        released_tails=released_tails,
        is_broker_ready=base.is_ready,
    )
    return RemoteStorage(
        await running.enter_async_context(tiering), metadata_topic_keeper, wal_store
    )


async def _connect_metadata(running: AsyncExitStack, base: Foundation) -> Channel:
    if base.metadata_channel is not None:
        return base.metadata_channel
    channel = connect(base.config.metadata_endpoints, settings=client_settings(base.config.values))
    return await running.enter_async_context(channel)


async def _checked_metadata_topic(base: Foundation, channel: Channel) -> MetadataTopicKeeper:
    """Returns the keeper of the topic that holds segment metadata, after checking that this broker can use it.

    A stateless broker is refused until the topic exists, because it cannot host the topic.
    """
    config = base.config
    properties = TopicManagerConfig.parse(
        metadata_properties(config, base.view.cluster_id or "", uses_metadata_topic=True)
    )
    keeper = MetadataTopicKeeper(
        properties, channel, node_id=config.node_id, view=base.view, cluster=base.metadata
    )
    await keeper.check()
    if config.is_stateless and find_metadata_topic(base.view.topics.values()) is None:
        remedy = f"the metadata topic needs a disk; start a broker that has one first, or {USE_POSTGRESQL}"
        raise refusal(STATELESS, "true", remedy)
    names = (listener.name for listener in config.advertised_listeners)
    properties.check_listener({name: config.security_protocols[name] for name in names})
    return keeper


async def _append_placeholder(
    appender: VerifyingAppender, partition: Replica, commit: CommitRequest
) -> AppendInfo:
    """Appends a diskless batch's placeholder at its leader, with the same checks as a classic batch."""
    return await appender.append(
        partition,
        commit.placeholder,
        transactional_id=commit.options.transactional_id,
        produce_version=commit.options.version,
        leader_epoch=commit.leader_epoch,
        require_min_isr=commit.options.acks_all,
    )
