"""The life cycle of a broker node.

`starting` is the exit stack of the start-up. Whatever is pushed on it runs at shutdown, or after a
failed start, in the opposite order. A *withdrawn* broker stays registered, but asks that other
brokers serve its clients. A *unit* is several stateless brokers that run as workers of one parent
process.
"""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import structlog
from aquifer_client.process.clock_check import ClockCheck
from aquifer_client.process.presence import known_replicas, present
from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.identity import USED_STORE_KEY
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE
from aquifer_core.cluster_metadata.metadata_topic import METADATA_TOPIC_FEATURE
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE
from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT
from aquifer_core.errors import AquiferError, InvalidConfigurationError, UnavailableError
from aquifer_core.formats.log_dir.segment_files import META_PROPERTIES_NAME
from aquifer_core.health.roster import Load
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.logs import COORDINATED_FEATURE
from aquifer_core.ports import Clock
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.runtime.recent_waits import RecentWaits
from aquifer_rpc.auth.audit import reporting_suppressed
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness

from aquifer_broker.app import parts
from aquifer_broker.app.components import Components, start_components
from aquifer_broker.app.deleted_topics import end_series_of_deleted_topics
from aquifer_broker.app.drain_clients import send_clients_away
from aquifer_broker.app.dynamic_config import DynamicConfig
from aquifer_broker.app.exclusion import Exclusion
from aquifer_broker.app.listening import advertised_endpoints, inter_broker_listener, listen
from aquifer_broker.app.new_address import wait_for_dns_caches
from aquifer_broker.app.probation.review import Probation
from aquifer_broker.cluster.id_claim import BrokerIdClaim, acquire_id
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.metadata_link import BrokerLease, ClusterWatch
from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.predecessor import end_predecessors
from aquifer_broker.cluster.recovery import DATABASE_REPLACED, report_local_logs
from aquifer_broker.cluster.rejoining import Rejoining
from aquifer_broker.cluster.topic_kind import has_coordinated_topics, kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.plugins import Plugins, check_plugins
from aquifer_broker.config.settings import missing_setting
from aquifer_broker.config.suite_tls import client_settings
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.handlers.admin.topic_creation import TopicCreation
from aquifer_broker.handlers.authorization.protection import guard_of
from aquifer_broker.handlers.registry import build_handlers
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.log.dirs.scratch import scratch_dirs
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.manager import LogManager
from aquifer_broker.peers.dispatch import PeerDispatcher
from aquifer_broker.peers.reachability import watch_brokers
from aquifer_broker.protocol.client import Client, Deferred, Reply
from aquifer_broker.protocol.dispatch import Dispatcher
from aquifer_broker.protocol.listener.server import KafkaServer
from aquifer_broker.security.components import Security

logger = structlog.get_logger(__name__)

_HANDOVER_WAIT_S: Final = 1.0
_REGISTRATION_WAIT_S: Final = 10.0


class BrokerNode:
    """A broker, as an async context manager: entering waits until it serves, and exiting drains it.

    Entering gives a stateless broker's `config` its id and log dirs.

    Shutdown order: wait until the ISRs can spare it (unless `skip_grace` is set), unregister (which
    moves leadership), send clients away, drain connections, close logs, close the metadata link.

    Attributes:
        view: The broker's copy of the cluster's metadata.
        stopping: Set when the broker must shut down.
        superseded: Another process has registered with its id.
        database_replaced: The metadata database is not the one that the broker has known, or has
            lost commits. `database_problem` is the message for that.
        failed_scratch: The log dir that a stateless broker has lost, if any.
        is_ready: Tells whether this broker is ready, whatever the rest of its unit is.
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        metadata: ClusterMetadata | None = None,
        clock: Clock | None = None,
        is_unit_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """`metadata` defaults to the service at `aquifer.metadata.endpoints`, and `clock` to the system clock.

        The health check fails while `is_unit_ready` returns false.
        """
        self.config = config
        self.is_ready: Callable[[], bool] = lambda: False
        self._is_unit_ready = is_unit_ready
        self._clock = clock or SystemClock()
        self._incarnation = str(KafkaUuid.random())  # Identifies this run of the process.
        self.view = ClusterView(self._incarnation)
        self.view.on_change(partial(end_series_of_deleted_topics, self.view))
        self.servers: dict[str, KafkaServer] = {}  # By listener name.
        self.stopping = asyncio.Event()
        self.skip_grace = asyncio.Event()
        self.superseded = False
        self.database_replaced = False
        self.database_problem = DATABASE_REPLACED
        self.failed_scratch: Path | None = None
        # Requests wait for `_start_ended`. They are refused if the start has failed to set
        # `_is_serving`.
        self._is_serving = False
        self._start_ended = asyncio.Event()
        self._metadata = metadata
        # The start fills in the following parts.
        self._plugins: Plugins | None = None
        self._security: Security
        self._made_services: BrokerServices | None = None
        self._lease: BrokerLease | None = None
        self._exclusion: Exclusion | None = None
        # Set only during the start, which is aborted by making this timeout expire.
        self._start_up: asyncio.Timeout | None = None
        self._running = AsyncExitStack()

    async def __aenter__(self) -> BrokerNode:
        """Checks the configuration and starts the broker. A failed start undoes what it has done."""
        if not (self.config.log_dirs or self.config.is_stateless):
            raise missing_setting(
                "log.dirs",
                "set it to a directory on a lasting disk, or set broker.stateless=true;"
                " a broker that has run without this setting has its logs in /tmp/kafka-logs",
            )
        for key in self.config.unknown_keys:
            logger.warning("unknown_key", key=key)
        for key, instead in self.config.keys_without_effect.items():
            logger.warning("key_without_effect", key=key, set_instead=instead)
        self._plugins = check_plugins(self.config)
        self._security = Security(self.config)
        async with AsyncExitStack() as starting:
            try:
                # No deadline: `_database_replaced` makes this timeout expire to abort the start.
                async with asyncio.timeout(None) as self._start_up:
                    with ClusterIdentity(zone=self.config.rack or "").presented():
                        await self._start(starting)
            except TimeoutError:
                if not self.database_replaced:
                    raise
                raise InvalidConfigurationError(self.database_problem) from None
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
        """Connects to the metadata service, opens the logs, starts the components, and joins.

        The callbacks that are pushed on `starting` are the steps of the shutdown, last step first.
        """
        enter = starting.enter_async_context
        metadata, channel = await self._connect(starting)
        if self.config.is_stateless:
            await self._become_stateless(starting, metadata)
        elif channel is not None:
            await report_local_logs(channel, self.config.node_id, self.config.log_dirs)
        if channel is not None:
            clock_check = ClockCheck(channel, self._clock, process=f"broker {self.config.node_id}")
            await enter(clock_check)
            self._clock = await clock_check.compared()
        await enter(ClusterWatch(metadata, self.view, on_replaced=self._database_replaced))
        # Retention runs while logs are being opened, so the dynamic settings must already apply.
        dynamic = DynamicConfig(self.config, self.view)
        declare_log_starts = await parts.start_declarations(starting, channel, self.config)
        logs = await enter(
            parts.log_manager(
                dynamic.current(),
                self.view.cluster_id or "",
                self._clock,
                declare_log_starts,
                channel,
            )
        )
        # A configured id is claimed until the broker registers, so that no other process uses it.
        # A stateless broker's id is newly allocated, and needs no claim.
        id_claim = BrokerIdClaim(
            metadata, logs, broker_id=self.config.node_id, incarnation=self._incarnation
        )
        if self.config.is_stateless:
            self._stop_on_failure_of(logs)
        else:
            await enter(id_claim)
        await self._security.start(starting, metadata.access, self.view)
        base = await parts.foundation(
            starting,
            dynamic,
            clock=self._clock,
            view=self.view,
            metadata=metadata,
            logs=logs,
            is_withdrawing=self._is_withdrawing,
        )
        self.is_ready = partial(self._is_ready, logs, Rejoining(self.config.node_id, self.view))
        base = replace(base, metadata_channel=channel, is_ready=self._is_healthy)
        components = await start_components(
            starting,
            base,
            dynamic,
            security=self._security,
            plugins=self._plugins,
            incarnation=self._incarnation,
        )
        self._made_services = components.services
        await self._join_cluster(starting, base, components, dynamic, id_claim)

    async def _join_cluster(
        self,
        starting: AsyncExitStack,
        base: parts.Foundation,
        components: Components,
        dynamic: DynamicConfig,
        id_claim: BrokerIdClaim,
    ) -> None:
        """Opens the listeners, registers the broker, and waits until it serves.

        The callbacks that are pushed on `starting` are the steps of the shutdown, last step first.
        """
        enter = starting.enter_async_context
        metadata, channel, services = base.metadata, base.metadata_channel, components.services
        aliases = await wait_for_dns_caches(
            self.config, self.view, partial(known_replicas, channel)
        )
        # The probation keeps this broker withdrawn while its listeners differ from other brokers'.
        probation = Probation(self.config.node_id, self.view, self._security, services.peers.peer)
        await self._listen(starting, services, components.peer_requests, dynamic, probation)
        # If the start fails, this releases the requests that the listeners hold back.
        starting.callback(self._start_ended.set)
        # At shutdown this runs before connections are drained, so that none waits for a rebalance.
        starting.callback(services.groups.close)
        broker = await self._describe(components)
        if channel is not None and (identity := ClusterIdentity.current()):
            # `present` reports this process to the metadata service's roster while it runs.
            name = f"broker {broker.broker_id}"
            await enter(
                present(
                    channel,
                    "broker",
                    broker.address,
                    identity.peers,
                    name=name,
                    aliases=aliases,
                    waits=partial(_waits, metadata, services, RecentWaits()),
                )
            )
        await end_predecessors(broker, self.view, metadata, peer_listener=INTER_BROKER_ENDPOINT)
        starting.push_async_callback(
            send_clients_away,
            self.view,
            [server for name, server in self.servers.items() if name != INTER_BROKER_ENDPOINT],
            self.skip_grace,
            node_id=self.config.node_id,
            is_stateless=self.config.is_stateless,
            has_homes=partial(has_coordinated_topics, self.view),
        )
        starting.push_async_callback(self._await_handover)
        lease = await self._register(starting, broker, probation)
        if components.tiering is not None:
            # At shutdown this runs before the lease ends, and with it this broker's leadership.
            starting.push_async_callback(components.tiering.flush_log_starts)
        await id_claim.release()  # From here on, the lease holds the id.
        if not components.read_replica:
            await parts.start_elections(starting, base)
        await enter(services.producer_ids.loop)
        await self._start_fitness_checks(starting, components, lease)
        await self._await_registration(starting, lease, components, probation)
        if components.metadata_topic is not None:
            await enter(components.metadata_topic.loop)
        # The first step of the shutdown waits until the ISRs can spare this broker.
        starting.push_async_callback(components.departure.wait, self.skip_grace)
        logger.info(
            "broker_ready",
            node_id=self.config.node_id,
            listeners={
                listener.name: self.port(listener.name) for listener in self.config.listeners
            },
            inter_broker_port=self.port(inter_broker_listener(self.config)),
        )

    async def _connect(self, starting: AsyncExitStack) -> tuple[ClusterMetadata, Channel | None]:
        """Returns the metadata service's client and channel, or the constructor's `metadata` and no channel.

        The channel has a `DatabaseWitness`, which stores the newest database position that it has
        seen in the log dirs. A database that has lost commits is thus noticed even after a restart.
        """
        if self._metadata is not None:
            return self._metadata, None
        settings = client_settings(self.config.values)
        witness = DatabaseWitness(
            self.config.lasting_dirs,
            only_beside=META_PROPERTIES_NAME,  # A dir without it may be an empty mount point.
            on_refused=self._database_refused,
        )
        await starting.enter_async_context(witness)
        channel = await starting.enter_async_context(
            connect(self.config.metadata_endpoints, settings=settings, witness=witness)
        )
        deadline_s = self.config.request_timeout_ms / 1000
        return GrpcClusterMetadata(channel, deadline_s=deadline_s), channel

    async def _become_stateless(self, starting: AsyncExitStack, metadata: ClusterMetadata) -> None:
        """Gives `config` scratch log dirs and a newly allocated broker id.

        The allocation waits for the end of a recovery, which may change the cluster id.
        """
        scratch = ExitStack()
        starting.push_async_callback(on_disk, scratch.close)
        dirs = await on_disk(scratch.enter_context, scratch_dirs(self.config.log_dirs))
        self.config = self.config.started_as(await acquire_id(metadata.allocate_broker_id), dirs)

    async def _register(
        self, starting: AsyncExitStack, broker: topology.BrokerInfo, probation: Probation
    ) -> BrokerLease:
        """Registers the broker, and returns the lease that keeps it registered.

        The probation, which compares this broker's listeners with those of the other brokers,
        begins first. A broker that differs is thus withdrawn from its first registration on.
        """
        lease = BrokerLease(
            self.services.metadata,
            broker,
            on_registered=self._registered,
            on_superseded=self._superseded,
        )
        bound_endpoints = [
            topology.Endpoint(
                listener=listener.name, host=listener.host, port=self.port(listener.name)
            )
            for listener in self.config.listeners
        ]
        await probation.begin(broker, bound_endpoints, lease)
        await starting.enter_async_context(lease)
        await starting.enter_async_context(probation.loop)
        return lease

    async def _start_fitness_checks(
        self, starting: AsyncExitStack, components: Components, lease: BrokerLease
    ) -> None:
        """Starts the loops that react when this broker cannot reach what it needs.

        - `withdrawal` withdraws the broker while it cannot reach a dependency.
        - `votes` announces the batch coordinators that it cannot reach.
        - `watch_brokers` announces the other brokers that it cannot reach.
        - `Exclusion` refuses clients while it is cut off from the metadata service.

        The first three tell the cluster by changing the broker's registration, through `lease`.
        """
        self._lease = lease
        components.services.replication.guard_withdrawals(lease)
        if components.withdrawal is not None:
            components.withdrawal.announce = lease.set_withdrawn
            await starting.enter_async_context(components.withdrawal.loop)
        if components.votes is not None:
            components.votes.announce = partial(lease.announce, topology.MISSED_COORDINATOR)
            await starting.enter_async_context(components.votes.loop)
        if identity := ClusterIdentity.current():
            client = components.services.peers
            watch = watch_brokers(self.config.node_id, self.view, client, lease, identity.peers)
            await starting.enter_async_context(watch)
        self._exclusion = Exclusion(
            node_id=self.config.node_id,
            view=self.view,
            servers=self.servers.values(),
            peer=components.services.peers.peer,
            is_lease_overdue=lease.is_overdue,
            has_homes=partial(has_coordinated_topics, self.view),
        )
        await starting.enter_async_context(self._exclusion.loop)

    def _is_withdrawing(self) -> bool:
        return self._lease is not None and self._lease.is_withdrawing

    def _is_excluded(self) -> bool:
        return self._exclusion is not None and self._exclusion.is_active

    async def _await_handover(self) -> None:
        """Serves until the new leaders are known, so that clients are sent to them (controlled shutdown).

        It runs after the lease has ended. If leadership does not move in time, it unregisters the
        broker again and waits once more. A replicated partition with no other in-sync replica is
        not waited for.
        """

        def handed_over() -> bool:
            if self.view.broker_epoch < 0:  # The view has no registration of this process.
                return True
            return not any(
                len(info.isr) > 1 or not kind_of(topic.configs).is_replicated
                for topic, info in self.view.hosted_partitions()
                if info.leader == self.config.node_id
            )

        if await self.view.wait_until(handed_over, _HANDOVER_WAIT_S):
            return
        try:
            # Thousands of elections can take longer than the lease's own unregistration waits.
            await self.services.metadata.unregister_broker(
                self.config.node_id, self.view.broker_epoch
            )
        except AquiferError as error:
            logger.warning("leadership_not_handed_over", error=str(error))
        else:
            await self.view.wait_until(handed_over, _HANDOVER_WAIT_S)

    def _is_healthy(self) -> bool:
        return self.is_ready() and self._is_unit_ready()

    def _is_ready(self, logs: LogManager, rejoining: Rejoining) -> bool:
        """Whether the cluster can rely on this broker while another one restarts."""
        return (
            self._is_serving
            and not self.stopping.is_set()
            and not self._is_excluded()
            and any(online for *_, online in logs.log_dir_states())
            and rejoining.is_complete()
        )

    def _registered(self, broker_epoch: int) -> None:
        self.services.logs.registered_as(broker_epoch)
        self.services.placement.registered_as(broker_epoch)

    def _database_refused(self, error: AquiferError) -> None:
        if USED_STORE_KEY in error.metadata:
            self.database_problem = error.message
        self._database_replaced()

    def _database_replaced(self) -> None:
        """Stops the broker at once, or aborts its start, because the metadata database was replaced."""
        if self._start_up is not None and not self.database_replaced:
            self._start_up.reschedule(0)  # The start would wait for the service forever.
        self.database_replaced = True
        self.skip_grace.set()
        self.stopping.set()

    def _stop_on_failure_of(self, logs: LogManager) -> None:
        """Stops the broker when a log dir fails.

        The dir stays offline until a restart, which costs a stateless broker nothing.
        """
        loop = asyncio.get_running_loop()

        def from_any_thread(path: Path) -> None:
            self.failed_scratch = path
            loop.call_soon_threadsafe(self.stopping.set)

        logs.on_log_dir_offline(from_any_thread)

    def _superseded(self) -> None:
        self.superseded = True
        self.skip_grace.set()
        self.stopping.set()

    async def _await_registration(
        self,
        starting: AsyncExitStack,
        lease: BrokerLease,
        components: Components,
        probation: Probation,
    ) -> None:
        """Waits until the broker is in its own view and its partitions have settled, and starts serving.

        Only then do its Metadata responses include it. Last, it waits briefly for the probation to
        decide whether the broker may take work.
        """

        def visible() -> bool:
            known = self.view.brokers.get(self.config.node_id)
            return known is not None and known.alive and known.broker_epoch >= lease.broker_epoch

        while not await self.view.wait_until(visible, _REGISTRATION_WAIT_S):
            logger.warning("waiting_for_registration", broker_epoch=lease.broker_epoch)
        if components.metadata_topic is not None:
            await components.metadata_topic.create()
            # Serve early: tiered logs settle only after lookups in the metadata topic, which this
            # broker may lead itself.
            self._serve()
        if components.read_replica is not None:
            await components.read_replica.follow_topics(starting)
        await components.services.partitions.wait_settled(_REGISTRATION_WAIT_S)
        self._serve()
        await probation.until_judged()

    def _serve(self) -> None:
        self._is_serving = True
        self._start_ended.set()

    async def _listen(
        self,
        starting: AsyncExitStack,
        services: BrokerServices,
        peer_requests: PeerDispatcher,
        dynamic: DynamicConfig,
        probation: Probation,
    ) -> None:
        """Opens the listeners. They hold requests back until the start has ended, and then dispatch them."""
        await starting.enter_async_context(reporting_suppressed("Kafka listeners"))
        creation = await starting.enter_async_context(TopicCreation(services))
        dispatch = Dispatcher(
            build_handlers(services, creation), response_budget=services.response_budget
        )

        async def dispatch_when_serving(
            frame: memoryview, client: Client
        ) -> Reply | Deferred[Reply] | None:
            # The broker's probe of its own advertised address gets no response.
            if probation.takes(frame, client):
                return None
            await self._start_ended.wait()
            if not self._is_serving:
                raise UnavailableError("this broker has failed to start")
            if self._is_excluded():
                raise UnavailableError("this broker is cut off from the metadata service")
            if not client.is_authenticated:
                # The authenticator answers a login's requests. It returns None to let one pass.
                reply = await self._security.authenticator.admit(frame, client)
                return reply or await dispatch(frame, client)
            if peer_requests.handles(frame):
                return await peer_requests(frame, client)
            return await dispatch(frame, client)

        self.servers = await listen(
            starting, dispatch_when_serving, self.config, self._security, dynamic
        )

    async def _describe(self, components: Components) -> topology.BrokerInfo:
        """Returns this broker's registration: its endpoints, log dirs and the features that it supports."""
        logs = components.services.logs
        # The guard says to whom this broker serves protected topics.
        features: list[str] = [guard_of(self.config).value]
        if components.metadata_topic:
            features.append(METADATA_TOPIC_FEATURE)
        if components.services.wal_writers:
            features += [COORDINATED_FEATURE, topology.CONVERSION_FEATURE]
        if components.read_replica:
            # A read replica's partitions have homes, as coordinated partitions do.
            features += [READ_REPLICA_FEATURE, COORDINATED_FEATURE]
        if self.config.security.authorizes and not self.config.allow_everyone_if_no_acl:
            features.append(ENFORCED_ACLS_FEATURE)
        if self.config.is_stateless:
            features.append(topology.STATELESS_FEATURE)
        return topology.BrokerInfo(
            broker_id=self.config.node_id,
            incarnation=self._incarnation,
            features=tuple(features),
            previous_broker_epoch=logs.previous_broker_epoch(),
            topic_defaults=self.config.static_topic_defaults(),
            endpoints=await advertised_endpoints(
                self.config, {name: server.port for name, server in self.servers.items()}
            ),
            rack=self.config.rack or "",
            broker_log_address=components.broker_log_address,
            log_dirs=tuple(str(directory_id) for _, directory_id, _ in logs.log_dir_states()),
        )


def _waits(metadata: ClusterMetadata, services: BrokerServices, of_store: RecentWaits) -> Load:
    """Returns the median recent waits for the store and the metadata service, for this process's report.

    Each call also adds a sample to `of_store`: the longest current wait of any WAL writer. The
    durations of finished uploads would be no measure, because on a very slow link few uploads end.
    """
    of_store.note(
        max((writer.store_wait_s for writer in services.wal_writers.values()), default=0.0)
    )
    return Load(
        store_wait_s=of_store.median_s(),
        metadata_wait_s=metadata.calls.waits.median_s()
        if isinstance(metadata, GrpcClusterMetadata)
        else 0.0,
    )
