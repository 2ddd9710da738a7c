"""The console's queries, which reuse those of the `aquifer` command.

They use only RPCs that a viewer may call. Each returns a `Reading`: the cached value or error, with
its age. A reading's `current` is the same reading, or a pending one if the result is stale.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel
from aquifer_admin.cluster.topic_settings import Setting
from aquifer_admin.costs.extents import Extents, read_extents
from aquifer_admin.costs.model import Costs, estimate_costs
from aquifer_admin.costs.prices import Prices
from aquifer_admin.health.coordinators import CoordinatorStatus, coordinator_status
from aquifer_admin.health.processes import ServiceState, probe_service, without_nodes
from aquifer_admin.health.read_replica import ReadReplicaState, read_replica_state
from aquifer_admin.health.reader import Health, read_health
from aquifer_admin.health.roster import read_roster
from aquifer_admin.health.service_watch import ServiceWatch
from aquifer_admin.kafka.positions import TopicPositions
from aquifer_admin.links.status import LinkStatus, read_links
from aquifer_admin.moves.load import BrokerLoad, read_broker_loads
from aquifer_admin.moves.progress import MoveInProgress, read_moves
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.segments.explanations import Explanation
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Role
from aquifer_admin.topics.conversion import ConversionState, read_conversion
from aquifer_admin.trash.contents import Trash, read_trash
from aquifer_admin.views.cluster_view import ClusterView
from aquifer_admin.views.groups import GroupClusters, Groups, find_group_clusters
from aquifer_admin.wal.pins import Pin, coordinated_pins, leader_pins
from aquifer_admin.web.attention import findings
from aquifer_admin.web.group_rows import GroupDetail, GroupRow, read_detail, read_rows
from aquifer_admin.web.history import TrafficHistory
from aquifer_admin.web.plots import Plot, plots_of
from aquifer_admin.web.readings import SLOW_S, WAIT_S, Reading, Readings
from aquifer_admin.web.traffic import Traffic, TrafficMeter

_HEALTH_DEADLINE_S: Final = 2.0
_LARGE_CLUSTER: Final = 2_000
"""Partitions from which a quick query may queue behind slow ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Brokers:
    """The broker nodes, and whether the cluster has ever had one. Apache Kafka's brokers are part of `Usage`."""

    has_nodes: bool

    loads: Sequence[BrokerLoad]
    moves: Sequence[MoveInProgress]


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Where the records of all topics are, how fast they arrive, and what that costs.

    A total is None if no topic's is known, and `remote_bytes` also if Kafka keeps segment metadata
    itself.
    """

    extents: Extents
    costs: Costs
    traffic: Traffic
    plots: Sequence[Plot]
    partitions: int
    remote_bytes: int | None
    wal_bytes: int | None
    disk_bytes: int | None


class Queries(AbstractAsyncContextManager["Queries"]):
    """Runs and caches the console's queries.

    An async context manager. No query raises: a failure is the `error` of its reading.

    A stale result would mislead if it says that a service works, or how far a group has read. Those
    queries return `current`, which withholds it. Stale sizes and lists are returned with their age.
    """

    def __init__(self, session: Session, prices: Prices) -> None:
        self._session = session
        self._prices = prices
        # Separate caches, so that browsing many topics does not evict the costly cluster readings.
        self._of_cluster = Readings()
        self._of_topics = Readings()
        self._of_groups = Readings()
        self._traffic = TrafficMeter()
        self._history = TrafficHistory()
        # The cluster's number of partitions, and whether it has broker nodes, as last read.
        self._partitions = 0
        self._has_nodes = False
        # The last known state if the cluster is a read replica, and the loop time of that reading.
        self._read_replica: ReadReplicaState | None = None
        self._read_replica_at_s = 0.0

    async def __aexit__(self, *_: object) -> None:
        await self._of_cluster.aclose()
        await self._of_topics.aclose()
        await self._of_groups.aclose()

    async def services(self) -> Reading[list[ServiceState]]:
        """Probes the services apart from `health`, so that an outage shows while that waits for its deadlines."""
        return (await self._read_of_cluster("services", self._services)).current

    async def _services(self) -> list[ServiceState]:
        """Probes every replica of every service.

        If a service has both serving and failed replicas, the failed ones may have been stopped on
        purpose. The metadata service's roster tells which were, and those are left out.
        """
        session = await self._session.by_address()
        peers = [peer for role in Role for peer in session.replicas(role)]
        rows = await in_parallel(probe_service(peer, _HEALTH_DEADLINE_S) for peer in peers)
        down = {row.address: row.role for row in rows if not row.is_serving}
        is_partly_down = any(row.is_serving and row.role in down.values() for row in rows)
        if is_partly_down:
            with suppress(AquiferError, TimeoutError):  # Without the roster, all count as down.
                async with asyncio.timeout(_HEALTH_DEADLINE_S):
                    roster = await read_roster(session.without(down).metadata, rows)
                return roster.without_stopped(rows)
        return rows

    async def outage(self) -> Reading[list[Finding]]:
        """Lists the findings about the services that the cluster needs.

        Unlike `health`, it is cheap enough for every page.
        """
        reading = await self.services()
        services = reading.value or []
        # A read replica needs only the metadata service, and Apache Kafka alone needs no manager.
        if await self.read_replica():
            services = [service for service in services if service.role is Role.METADATA]
        elif not self._has_nodes:
            services = without_nodes(services)
        return Reading(
            value=None if reading.value is None else findings(services, None),
            error=reading.error,
            age_ms=reading.age_ms,
            is_pending=reading.is_pending,
        )

    async def coordinator_outage(self, cluster: ClusterView, shards: set[int]) -> list[Finding]:
        """Lists the error findings about the batch coordinators of `shards`.

        The list is empty while the coordinators' status is unknown. A check that could not run is
        not counted as an outage.
        """

        async def read() -> CoordinatorStatus:
            watch = await ServiceWatch.begin(self._session)
            return await coordinator_status(watch, cluster.snapshot)

        status = (await self._read_of_cluster("coordinators", read)).current.value
        found = status.findings_of(shards) if status else ()
        return [each for each in found if each.is_error and each.code != FindingCode.CHECK_FAILED]

    async def health(self) -> Reading[Health]:
        return (await self._read_of_cluster("health", lambda: read_health(self._session))).current

    async def read_replica(self) -> ReadReplicaState | None:
        """Describes the read replica. Returns None if the cluster is not one, or while that is unknown.

        During an outage it returns the last known state, whose `age_ms` goes on growing.
        """

        async def read() -> list[ReadReplicaState]:
            # A list of one state or none, because a reading whose value is None counts as pending.
            found = await read_replica_state(self._session.metadata)
            return [found] if found else []

        # A cluster never stops being a replica, so its last state outlasts an outage.
        reading = await self._of_cluster.read("replica", read, SLOW_S)
        now_s = asyncio.get_running_loop().time()
        if reading.value:
            [self._read_replica] = reading.value
            self._read_replica_at_s = now_s - reading.age_ms / 1000
        if (state := self._read_replica) is None:
            return None
        since_reading_ms = round(1000 * (now_s - self._read_replica_at_s))
        return replace(state, age_ms=state.age_ms + since_reading_ms)

    async def brokers(self) -> Reading[Brokers]:
        return (await self._read_of_cluster("brokers", self._brokers)).current

    async def wal(self) -> Reading[list[Pin]]:
        return await self._read_of_cluster("wal", self._wal)

    async def trash(self) -> Reading[Trash]:
        return await self._read_of_cluster("trash", lambda: read_trash(self._session))

    async def links(self) -> Reading[list[LinkStatus]]:
        reading = await self._read_of_cluster("links", lambda: read_links(self._session.metadata))
        return reading.current

    async def usage(self) -> Reading[Usage]:
        """Reads the sizes and costs once for all pages, so that on a large cluster none has to wait for its own."""
        return await self._read_of_cluster("usage", self._usage)

    async def topics_named(self, name: str) -> Reading[Extents]:
        """Reads the topics called `name`, for a topic that was created after `usage` was read."""
        return await self._read_of_topic(("topic", name), lambda: read_extents(self._session, name))

    async def positions(self, cluster: ClusterView, topic: TopicInfo) -> Reading[TopicPositions]:
        key = ("positions", topic.topic_id)
        return (await self._read_of_topic(key, lambda: cluster.group_offsets(topic))).current

    async def settings(self, cluster: ClusterView, topic: TopicInfo) -> Reading[list[Setting]]:
        key = ("settings", topic.topic_id)
        return await self._read_of_topic(key, lambda: cluster.settings(topic))

    async def conversion(self, topic: TopicInfo) -> Reading[list[ConversionState]]:
        """Describes a topic's conversion in a list, which is empty if it has ended."""

        async def read() -> list[ConversionState]:
            return list(filter(None, [await read_conversion(self._session.metadata, topic)]))

        return await self._read_of_topic(("conversion", topic.topic_id), read)

    async def segments(self, where: TopicIdPartition) -> Reading[list[RemoteLogSegmentMetadata]]:
        metadata = self._session.metadata
        return await self._read_of_topic(("segments", where), lambda: metadata.segments(where))

    async def history(self, segment_id: RemoteLogSegmentId) -> Reading[list[Document]]:
        async def read() -> list[Document]:
            events = await self._session.metadata.segment_history(segment_id)
            return list(map(documents.segment_event, events))

        return await self._read_of_topic(("history", segment_id), read)

    async def why(
        self, cluster: ClusterView, where: TopicIdPartition, offset: int | None
    ) -> Reading[list[Explanation]]:
        key = ("why", where, offset)
        return (await self._read_of_topic(key, lambda: cluster.explain(where, offset))).current

    async def group_clusters(self) -> Reading[GroupClusters]:
        return await self._read_of_cluster("group clusters", self._group_clusters)

    async def group_ids(self, groups: Groups) -> Reading[list[str]]:
        return await self._read_of_groups(groups, "ids", groups.ids)

    async def group_rows(self, groups: Groups, ids: Sequence[str]) -> Reading[list[GroupRow]]:
        key = ("rows", *ids)
        return (await self._read_of_groups(groups, key, lambda: read_rows(groups, ids))).current

    async def group(
        self, groups: Groups, group_id: str, search: str, page: int
    ) -> Reading[GroupDetail]:
        """Reads a group, with one page of its partitions in the topics whose names contain `search`."""
        key = ("group", group_id, search, page)
        reading = await self._read_of_groups(
            groups, key, lambda: read_detail(groups, group_id, search, page)
        )
        return reading.current

    @property
    def _wait_s(self) -> float:
        return SLOW_S if self._partitions >= _LARGE_CLUSTER else WAIT_S

    async def _read_of_cluster[T](self, key: str, query: Callable[[], Awaitable[T]]) -> Reading[T]:
        return await self._of_cluster.read(key, query, self._wait_s)

    async def _read_of_topic[T](
        self, key: Hashable, query: Callable[[], Awaitable[T]]
    ) -> Reading[T]:
        return await self._of_topics.read(key, query, self._wait_s)

    async def _read_of_groups[T](
        self, groups: Groups, key: Hashable, query: Callable[[], Awaitable[T]]
    ) -> Reading[T]:
        return await self._of_groups.read((type(groups), key), query, self._wait_s)

    async def _group_clusters(self) -> GroupClusters:
        snapshot = await self._session.metadata.snapshot()
        self._has_nodes = has_broker_nodes(snapshot)
        return await find_group_clusters(self._session, snapshot)

    async def _brokers(self) -> Brokers:
        snapshot = await self._session.metadata.snapshot()
        return Brokers(
            has_nodes=has_broker_nodes(snapshot),
            loads=await read_broker_loads(self._session, snapshot),
            moves=await read_moves(self._session, snapshot),
        )

    async def _wal(self) -> list[Pin]:
        """Returns the partitions that keep WAL files, the oldest first."""
        pins = await leader_pins(self._session)
        if (await self._session.metadata.shards()).shards:
            pins += await coordinated_pins(self._session)
        return sorted(pins, key=lambda pin: -pin.oldest_age_ms)

    async def _usage(self) -> Usage:
        extents = await read_extents(self._session, ask_storage=True)
        self._partitions = sum(len(topic.partitions) for topic in extents.topics)
        self._has_nodes = has_broker_nodes(extents.clusters.nodes.snapshot)
        # In a thread, so that pages are served while thousands of topics are priced.
        return await asyncio.to_thread(_usage, extents, self._prices, self._traffic, self._history)


def current_traffic(usage: Reading[Usage]) -> Traffic | None:
    """Returns the traffic of a reading, unless that is stale."""
    found = usage.current.value
    return found.traffic if found else None


def _usage(extents: Extents, prices: Prices, meter: TrafficMeter, history: TrafficHistory) -> Usage:
    """Computes the totals, traffic, plots and costs of the topics in `extents`.

    It also adds this reading to `meter` and `history`, which keep the earlier ones.
    """

    def total(sizes: list[int | None]) -> int | None:
        """Sums the known sizes. Returns None if there are sizes and none is known."""
        known = [size for size in sizes if size is not None]
        return sum(known) if known or not sizes else None

    has_unknown_segments = any(topic.why_segments_unknown for topic in extents.topics)
    # Where Apache Kafka was not asked directly, offsets are as old as its brokers' last reports.
    report_ages_ms = {
        view.kafka_cluster_id: view.report_ages_ms
        for view in extents.clusters.of_kafka
        if not view.is_asked
    }
    now_ms = SystemClock().now_ms()
    traffic = meter.measure(extents.topics, now_ms, report_ages_ms)
    remote_sizes = [topic.remote_bytes for topic in extents.topics]
    return Usage(
        extents=extents,
        traffic=traffic,
        plots=plots_of(history.add(extents.traffic, now_ms)),
        costs=estimate_costs(extents, prices, measured=traffic.topics),
        partitions=sum(len(topic.partitions) for topic in extents.topics),
        remote_bytes=None if has_unknown_segments else total(remote_sizes),
        wal_bytes=total([topic.wal_bytes for topic in extents.topics]),
        disk_bytes=total([topic.disk_bytes for topic in extents.topics]),
    )
