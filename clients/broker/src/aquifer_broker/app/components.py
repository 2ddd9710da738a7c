"""Starts the components that serve requests, from the lowest layer up."""

from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import TYPE_CHECKING

from aquifer_broker.app import parts
from aquifer_broker.app.dynamic_config import DynamicConfig
from aquifer_broker.config.plugins import Plugins
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.withdrawal import Withdrawal
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.lag.metrics import reporting_lag
from aquifer_broker.peers.dispatch import PeerDispatcher
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_broker.quotas.cache import QuotaCache
from aquifer_broker.quotas.rate import QuotaWindows
from aquifer_broker.replication.departure import Departure, DepartureSettings
from aquifer_broker.replication.manager import ReplicaManager
from aquifer_broker.replication.settings import ReplicationSettings
from aquifer_broker.security.components import Security
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic

if TYPE_CHECKING:
    from aquifer_broker.app.read_replica import ReadReplica
    from aquifer_broker.diskless.coordinated.votes import CoordinatorVotes
    from aquifer_broker.tiering.metadata_topic import MetadataTopicKeeper
    from aquifer_broker.tiering.tiering import TieringComponents


@dataclass(frozen=True, slots=True, kw_only=True)
class Components:
    """What the listeners, the registration and the shutdown need."""

    services: BrokerServices
    peer_requests: PeerDispatcher
    departure: Departure
    withdrawal: Withdrawal | None
    votes: CoordinatorVotes | None
    tiering: TieringComponents | None
    metadata_topic: MetadataTopicKeeper | None
    broker_log_address: str
    read_replica: ReadReplica | None = None


async def start_components(
    starting: AsyncExitStack,
    base: parts.Foundation,
    dynamic: DynamicConfig,
    *,
    security: Security,
    plugins: Plugins | None,
    incarnation: str,
) -> Components:
    """Builds and starts the components that serve requests, and returns those that the node needs.

    The exit stack `starting` stops them in the opposite order.

    Args:
        base: the configuration, cluster view, metadata client and logs, which already exist.
        plugins: the RSM's and the RLMM's classes; None if remote storage is off.
        incarnation: identifies this run of the process to other brokers.
    """
    enter = starting.enter_async_context
    identity, peers = parts.peer_network(base.config, base.view, security, incarnation)
    coordinators = parts.coordinators(base, peers, parts.coordinated_markers(starting, base))
    transactions = coordinators.transactions
    hot = HotTraffic()  # Tracks the latency-sensitive clients: producers and local readers.
    await base.hosting.start()
    await enter(base.hosting.reconciler.loop)
    # With remote storage, a broker is either a read replica, or has tiering and diskless topics
    # (`remote`). The parts that it does not have stay None.
    remote = diskless = withdrawal = votes = read_replica = remote_log = None
    if plugins is not None and base.config.read_replica_of:
        from aquifer_broker.app.read_replica import start_read_replica  # noqa: PLC0415

        read_replica = await start_read_replica(starting, base, plugins, dynamic)
        remote_log = read_replica.remote_log
    elif plugins is not None:
        from aquifer_broker.app.remote_storage import start_remote_storage  # noqa: PLC0415

        remote = await start_remote_storage(starting, base, plugins, hot, transactions)
        dynamic.follow(remote.tiering.reconfigure)
        remote_log = remote.tiering.remote_log
    # Both kinds run the broker's log service, which also reports its findings about sign-ins.
    tiering = remote.tiering if remote else None
    if log_service_owner := read_replica or tiering:
        name = f"broker {base.config.node_id}"
        log_service_owner.broker_logs.sign_in_findings = lambda: security.findings(name)
    replication = ReplicaManager(
        base.config.read(ReplicationSettings),
        view=base.view,
        logs=base.logs,
        partitions=base.partitions,
        peer=peers.peer,
        bootstrap=remote.tiering.bootstrap if remote else None,
    )
    dynamic.follow(lambda config: replication.reconfigure(config.read(ReplicationSettings)))
    departure = Departure(
        base.config.read(DepartureSettings),
        view=base.view,
        partitions=base.partitions,
        peer=peers.peer,
    )
    # The handlers of the requests that other brokers send to this one.
    peer_requests = PeerDispatcher(identity)
    peer_requests.register(RequestKind.DESCRIBE_INTENT, departure.describe_intent)
    peer_requests.register(RequestKind.INTERRUPT_FETCH, replication.interrupt_fetch)
    peer_requests.register(RequestKind.FIND_LOCAL_START, replication.find_local_start)
    peer_requests.register(RequestKind.COMPARE_USERS, security.comparison.answer)
    peer_requests.register(RequestKind.WRITE_MARKERS, transactions.markers.receive)
    peer_requests.register(RequestKind.VERIFY_TRANSACTION, transactions.coordinators.receive)
    await enter(peers)
    await enter(replication)
    if remote is not None:
        diskless, withdrawal, votes = await remote.start_diskless(
            starting, base, transactions, peers, peer_requests
        )
    if diskless is not None:
        dynamic.follow(lambda config: diskless.windows.reconfigure(config.read(DisklessSettings)))
    for loop in parts.group_loops(base, coordinators):
        await enter(loop)
    await enter(transactions.running())
    await enter(reporting_lag(base.config.node_id, base.partitions, base.metadata))
    quotas = QuotaCache(base.metadata.access, base.config.read(QuotaWindows), base.clock)
    await quotas.start(starting, base.view)
    services = BrokerServices(
        current_config=dynamic.current,
        clock=base.clock,
        view=base.view,
        metadata=base.metadata,
        logs=base.logs,
        partitions=base.partitions,
        placement=coordinators.placement,
        groups=coordinators.groups,
        shares=coordinators.shares,
        producer_ids=coordinators.producer_ids,
        transactions=transactions,
        response_budget=ResponseBudget(base.config.response_budget_bytes),
        security=security,
        quotas=quotas,
        identity=identity,
        peers=peers,
        replication=replication,
        remote=remote_log,
        wal_writers=diskless.writers if diskless else {},
        windows=diskless.windows if diskless else None,
        hot=hot,
        source_cluster_id=read_replica.source_cluster_id if read_replica else None,
        wait_for_topics=read_replica.new_topics.wait_for if read_replica else None,
    )
    return Components(
        services=services,
        peer_requests=peer_requests,
        departure=departure,
        withdrawal=withdrawal,
        votes=votes,
        tiering=tiering,
        metadata_topic=remote.metadata_topic if remote else None,
        broker_log_address=log_service_owner.broker_log_address if log_service_owner else "",
        read_replica=read_replica,
    )
