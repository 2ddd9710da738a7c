"""What each topic costs a month, as it is and as another kind. docs/use/cost.md gives the formulas."""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final, NamedTuple

from aquifer.broker.v1.broker_log_service_pb2 import WalLimits
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.runtime.clock import SystemClock

from aquifer_admin.cluster.retention import ADVISED_LOCAL_MS, Limit, Retention
from aquifer_admin.costs.extents import Extents, TopicExtents
from aquifer_admin.costs.prices import DEFAULT_PRICES, FREE_PUTS_PER_S, GIB, MONTH_S, Prices
from aquifer_admin.costs.rates import (
    RELIABLE_WINDOW_MS,
    NoEstimate,
    Rate,
    WriteRate,
    wal_puts_per_s,
    write_rate,
)
from aquifer_admin.costs.storage import projected_bytes
from aquifer_admin.costs.zones import assumed_of_storage, crossing_share
from aquifer_admin.output.kinds import Kind
from aquifer_admin.views.cluster_view import ClusterView

DEFAULT_WAL_LIMITS: Final = WalLimits(puts_per_second=4, file_bytes=8 << 20, segment_ms=600_000)
"""The broker's defaults, for when no broker reports its own."""

_USUAL_REPLICAS: Final = 3
"""The usual replication factor, and the number of zones and brokers assumed of an Apache Kafka
cluster that was not asked.
"""
_MAX_NAMED: Final = 3
_PLACEHOLDER_BYTES: Final = 112
_PART_BYTES: Final = 32 << 20
_MIRROR_PUTS_PER_S: Final = 1.0
_AWAITED_PUTS_PER_S: Final = 25.0
"""A shard's uploads, one after another, on a store that takes 40 ms for each."""
_DISKLESS: Final = (Kind.LEADER_BASED, Kind.COORDINATED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Assumptions:
    """The inputs of an estimate that cannot be read from the cluster.

    Attributes:
        consumers: how many times each record is read, soon after it is written.
        zones: prices replicas as if spread evenly over this many zones; None uses `broker.rack`.
        brokers: prices WAL files as if this many brokers wrote them; None counts the live ones.
    """

    consumers: int = 1
    zones: int | None = None
    brokers: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Bill:
    """A topic as one kind: the bytes that it will store, its monthly requests and traffic, and their monthly costs."""

    disk_bytes: int
    store_bytes: int
    puts: int
    gets: int
    cross_zone_bytes: int
    disk_cost: float
    store_cost: float
    request_cost: float
    traffic_cost: float

    @property
    def total_cost(self) -> float:
        """The monthly cost, in the currency of the prices."""
        return self.disk_cost + self.store_cost + self.request_cost + self.traffic_cost


@dataclass(frozen=True, slots=True, kw_only=True)
class Estimate:
    """A month of a topic at its write rate, once it has filled its retention.

    Attributes:
        retention: what all bills assume; None if compaction decides the size.
        local_retention: what `tiered` assumes.
        untiered, tiered, diskless: `current` for the topic's own kind. None if the topic cannot be tiered.
    """

    rate: WriteRate
    retention: Limit | None
    local_retention: Limit | None
    current: Bill
    untiered: Bill
    tiered: Bill | None
    diskless: Bill | None


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicCost:
    """One topic: its measured `extents`, and either an `estimate` or the reason for none."""

    extents: TopicExtents
    estimate: Estimate | None = None
    no_estimate: NoEstimate | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Costs:
    """The answer of `estimate_costs`.

    Attributes:
        topics: the most expensive first, and those without an estimate last.
        notices: what is missing from the figures.
        assumed: what the estimates rest on; one sentence each.
        total_cost: of the topics that have an estimate, as they are. None if that leaves out all that cost anything.
        all_diskless_cost: if all `topics` that can became diskless together. They would share WAL files,
            so it can be far below the sum of their alternatives.
    """

    prices: Prices
    topics: Sequence[TopicCost]
    notices: Sequence[str]
    assumed: Sequence[str]
    total_cost: float | None
    all_diskless_cost: float | None

    @property
    def estimated_topics(self) -> int:
        """How many topics the totals cover."""
        return sum(topic.estimate is not None for topic in self.topics)

    @property
    def omissions(self) -> list[str]:
        """Which topics have no estimate; one sentence for each reason."""
        names: dict[NoEstimate, list[str]] = {reason: [] for reason in NoEstimate}
        for topic in self.topics:
            if topic.no_estimate:
                names[topic.no_estimate].append(topic.extents.name)
        return [f"No estimate for {_listed(own)}: {why.text}." for why, own in names.items() if own]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Load:
    """The inputs of a topic's bills.

    Attributes:
        settings: the topic's own.
        tiered_settings: its own if it is tiered, and otherwise with the advised changes.
        crossings: followers in another zone than their leader, per partition.
        copy_share, wal_share: how much of the storage traffic of its leaders, and of all brokers, crosses zones.
    """

    topic: TopicExtents
    rate: WriteRate
    settings: Retention
    tiered_settings: Retention
    replicas: float
    crossings: float
    copy_share: float
    wal_share: float
    zones: int
    brokers: int


def estimate_costs(
    extents: Extents,
    prices: Prices = DEFAULT_PRICES,
    assumptions: Assumptions | None = None,
    *,
    only: Collection[str] | None = None,
    now_ms: int | None = None,
    measured: Mapping[str, Rate] | None = None,
) -> Costs:
    """Prices topics, or `only` those with some names, without any call. `extents` must have all topics.

    `measured` has current rates by topic id, for the topics whose records are too young to tell one.
    """
    cluster = _Cluster(extents, prices, assumptions or Assumptions())
    now_ms = SystemClock().now_ms() if now_ms is None else now_ms
    loads, omitted = [], []
    for topic in extents.topics:
        rate = write_rate(topic, now_ms, (measured or {}).get(topic.topic_id))
        if isinstance(rate, WriteRate):
            loads.append(cluster.load_of(topic, rate))
        elif only is None or topic.name in only:
            omitted.append(TopicCost(extents=topic, no_estimate=rate))
    sharing = {kind: [load for load in loads if load.topic.kind is kind] for kind in _DISKLESS}
    writers = {kind: cluster.writers(kind, sharing) for kind in _DISKLESS}
    loads = [load for load in loads if only is None or load.topic.name in only]
    estimates = [(load, cluster.estimate(load, writers)) for load in loads]
    estimates.sort(key=lambda pair: -pair[1].current.total_cost)
    # For the total with every eligible topic diskless: the classic ones would share WAL files with
    # those that already are.
    joining = [
        load for load, priced in estimates if priced.diskless and load.topic.kind not in _DISKLESS
    ]
    together = _WalWriters(cluster.limits, Kind.COORDINATED, sharing[Kind.COORDINATED] + joining)
    all_diskless = (
        cluster.bill(load, Kind.COORDINATED, {Kind.COORDINATED: together})
        if priced.diskless and load.topic.kind is not Kind.LEADER_BASED
        else priced.current
        for load, priced in estimates
    )

    def total(bills: Iterable[Bill]) -> float | None:
        amount = sum(bill.total_cost for bill in bills)
        return None if omitted and not amount else amount

    return Costs(
        prices=prices,
        topics=[TopicCost(extents=load.topic, estimate=own) for load, own in estimates] + omitted,
        notices=extents.notices,
        assumed=_assumed_storage(loads) + cluster.assumed(loads) if loads else [],
        total_cost=total(estimate.current for _, estimate in estimates),
        all_diskless_cost=total(all_diskless),
    )


class _WalWriters:
    """The uploads of one diskless mode. Its topics share them, and pay in proportion to their bytes."""

    def __init__(
        self,
        limits: WalLimits,
        kind: Kind,
        members: Sequence[_Load],
        measured_per_s: float = 0,
        *,
        awaits_mirror: bool = False,
    ) -> None:
        """`measured_per_s` counts where it is above the usual rate, as while producers are behind."""
        self._limits = limits
        self._measured_per_s = measured_per_s
        self._kind = kind
        self._awaits_mirror = awaits_mirror
        self._members = {member.topic.topic_id for member in members}
        # Each shard that gets batches writes its own mirror.
        layouts = (member.topic.layout for member in members if member.rate.bytes_per_s)
        shards = {info.shard for layout in layouts if layout for info in layout.partitions}
        self._shards = max(1, len(shards))
        # Apache Kafka's topics share files only with each other.
        self._bytes_per_s = {False: 0.0, True: 0.0}
        self._batches_per_s = {False: 0.0, True: 0.0}
        for member in members:
            self._bytes_per_s[member.topic.is_apache_kafka] += member.rate.bytes_per_s
            self._batches_per_s[member.topic.is_apache_kafka] += member.rate.batches_per_s

    def share_of(self, load: _Load) -> tuple[float, float]:
        """WAL files and writes of the journal's mirror per second, for a member or a topic that joins them."""
        if not load.rate.bytes_per_s:
            return 0, 0
        bytes_per_s = self._bytes_per_s[load.topic.is_apache_kafka]
        batches_per_s = self._batches_per_s[load.topic.is_apache_kafka]
        if load.topic.topic_id not in self._members:
            bytes_per_s += load.rate.bytes_per_s
            batches_per_s += load.rate.batches_per_s
        measured_per_s = 0 if load.topic.is_apache_kafka else self._measured_per_s
        paced = min(batches_per_s, max(load.brokers * self._limits.puts_per_second, measured_per_s))
        files = max(paced, bytes_per_s / self._limits.file_bytes)
        most = (
            max(_AWAITED_PUTS_PER_S, files / self._shards)
            if self._awaits_mirror
            else _MIRROR_PUTS_PER_S
        )
        mirror = min(files, most) * self._shards if self._kind is Kind.COORDINATED else 0
        share = load.rate.bytes_per_s / bytes_per_s
        return files * share, mirror * share


class _Brokers(NamedTuple):
    racks: Mapping[int, str]
    live: int
    zones: int

    @classmethod
    def of(cls, brokers: Sequence[BrokerInfo]) -> _Brokers:
        live = [broker for broker in brokers if broker.alive] or brokers
        racks = {broker.broker_id: broker.rack for broker in brokers}
        return cls(racks, max(1, len(live)), len({broker.rack for broker in live if broker.rack}))


_ASSUMED_BROKERS: Final = _Brokers({}, _USUAL_REPLICAS, _USUAL_REPLICAS)


class _Cluster:
    def __init__(self, extents: Extents, prices: Prices, assumptions: Assumptions) -> None:
        self._prices = prices
        self._assumptions = assumptions
        views = extents.clusters.views
        self._by_cluster = {view: _Brokers.of(view.snapshot.brokers) for view in views}
        self._storage_zones = extents.storage_zones
        self._awaits_mirror = extents.awaits_mirror
        self._preferred: dict[ClusterView | None, Mapping[int, str]] = {
            view: view.preferred_zones for view in extents.clusters.of_kafka
        }
        self._shares: dict[tuple[ClusterView | None, int], dict[int, float]] = {}
        self.limits = reported = next(iter(extents.wal_limits), DEFAULT_WAL_LIMITS)
        self._puts_per_s = wal_puts_per_s(extents.traffic.values())
        self._has_free_requests = reported.puts_per_second >= FREE_PUTS_PER_S
        if self._has_free_requests:
            self.limits = WalLimits(
                puts_per_second=DEFAULT_WAL_LIMITS.puts_per_second,
                file_bytes=reported.file_bytes,
                segment_ms=reported.segment_ms,
            )

    def writers(self, kind: Kind, sharing: Mapping[Kind, Sequence[_Load]]) -> _WalWriters:
        """The uploads of a mode. Brokers count those of both together, so modes that are written share them equally."""
        written = [
            mode for mode, loads in sharing.items() if any(load.rate.bytes_per_s for load in loads)
        ]
        counts = kind in written and not (self._has_free_requests or self._assumptions.brokers)
        measured_per_s = self._puts_per_s / len(written) if counts else 0
        return _WalWriters(
            self.limits, kind, sharing[kind], measured_per_s, awaits_mirror=self._awaits_mirror
        )

    def load_of(self, topic: TopicExtents, rate: WriteRate) -> _Load:
        settings = _settings(topic, rate)
        changes = {} if topic.kind is Kind.TIERED else settings.changes_to_tier()
        zones = self._assumptions.zones or max(1, self._brokers(topic).zones)
        replicas, crossings = self._placement(topic, zones)
        if (topic.cluster, zones) not in self._shares:
            self._shares[topic.cluster, zones] = self._storage_shares(topic.cluster, zones)
        shares = self._shares[topic.cluster, zones]
        led = [shares[part.leader] for part in topic.partitions if part.leader in shares]
        return _Load(
            topic=topic,
            rate=rate,
            settings=settings,
            tiered_settings=settings.changed(changes),
            replicas=replicas,
            crossings=crossings,
            copy_share=fmean(led or shares.values()),
            wal_share=fmean(shares.values()),
            zones=zones,
            brokers=self._assumptions.brokers or self._brokers(topic).live,
        )

    def estimate(self, load: _Load, writers: Mapping[Kind, _WalWriters]) -> Estimate:
        topic = load.topic
        diskless = topic.kind if topic.kind in _DISKLESS else Kind.COORDINATED
        bills = {
            kind: self.bill(load, kind, writers) for kind in (Kind.CLASSIC, Kind.TIERED, diskless)
        }
        can_be_tiered = load.settings.can_be_tiered
        return Estimate(
            rate=load.rate,
            retention=None if load.settings.is_compacted else load.settings.total,
            local_retention=load.tiered_settings.local if can_be_tiered else None,
            current=bills[topic.kind],
            untiered=bills[Kind.CLASSIC],
            tiered=bills[Kind.TIERED] if can_be_tiered and not load.settings.is_compacted else None,
            diskless=bills[diskless] if can_be_tiered else None,
        )

    def assumed(self, loads: Sequence[_Load]) -> list[str]:
        consumers, zones = self._assumptions.consumers, self._assumptions.zones
        texts = [
            f"Each record is read {'once' if consumers == 1 else f'{consumers} times'} while it is"
            " new (--consumers). Clients of diskless topics stay in their zone; others do not."
        ]
        texts += self._assumed_of_zones(loads)
        if writers := max(
            (load.brokers for load in loads if load.topic.kind in _DISKLESS), default=0
        ):
            puts_per_s = self.limits.puts_per_second
            cost = self._prices.of_requests(puts=puts_per_s * MONTH_S, gets=0)
            texts.append(
                f"Diskless writes are spread over {writers} broker(s), counting each worker of a "
                f"unit (--brokers). Each uploads up to {puts_per_s:g} partly filled WAL files a "
                f"second, for {cost:,.2f} {self._prices.currency} a month."
            )
            if self._has_free_requests:
                cost = self._prices.of_requests(puts=self._puts_per_s * MONTH_S, gets=0)
                texts.append(
                    "That is the rate for a store that bills requests. These brokers are set up "
                    f"for free ones, and upload {self._puts_per_s:,.1f} files a second now, which "
                    f"would cost {cost:,.2f} {self._prices.currency} a month."
                )
            elif self._puts_per_s > writers * puts_per_s and not self._assumptions.brokers:
                texts.append(
                    f"In the last minutes they uploaded {self._puts_per_s:,.1f} files a second in "
                    "all, so that rate is used."
                )
        if unasked := [load.topic for load in loads if not load.topic.has_settings]:
            is_assumed = any(topic.layout is None for topic in unasked)
            replicas = f"{_USUAL_REPLICAS} replicas" if is_assumed else "replicas"
            texts.append(
                f"Without --bootstrap, Apache Kafka's settings are not visible. Its topics are taken to have {replicas}"
                f" in {zones or _USUAL_REPLICAS} zone(s) and local.retention.ms=1h. Their retention.ms is"
                " taken to be the age of their oldest segment, and at least 7d while they start at offset 0."
            )
        if any(load.topic.remote_bytes is None for load in loads):
            texts.append("Records in segments are taken to be as large as those on the brokers.")
        if names := [load.topic.name for load in loads if load.rate.is_measured]:
            texts.append(
                f"Topics with less than an hour of records ({_listed(names)}) are priced at their current rate."
            )
        averaged = (load.rate for load in loads if not load.rate.is_measured)
        if any((rate.window_ms or RELIABLE_WINDOW_MS) < RELIABLE_WINDOW_MS for rate in averaged):
            texts.append(
                "Some write rates rest on less than an hour, because older records are deleted."
            )
        return texts

    def _assumed_of_zones(self, loads: Sequence[_Load]) -> list[str]:
        zones, texts = self._assumptions.zones, []
        if zones is not None:
            texts.append(
                f"Replicas and clients are spread evenly over {zones} zone(s), each with its own storage."
            )
        elif any(not self._brokers(load.topic).zones for load in loads):
            texts.append("No broker sets broker.rack, so no traffic crosses zones (--zones).")
        if any(load.wal_share for load in loads):
            texts.append(assumed_of_storage(self._storage_zones or ()))
        return texts

    def _brokers(self, topic: TopicExtents) -> _Brokers:
        if topic.cluster and topic.has_settings:
            return self._by_cluster[topic.cluster]
        return _ASSUMED_BROKERS

    def _storage_shares(self, cluster: ClusterView | None, zones: int) -> dict[int, float]:
        """The `crossing_share` of each live broker.

        The id -1 stands for all if they need not or cannot be told apart.
        """
        if self._storage_zones is None or self._assumptions.zones is not None:
            return {-1: 0}
        shares = {}
        brokers = cluster.snapshot.brokers if cluster else ()
        for broker in brokers:
            if broker.alive:
                preferred = self._preferred.get(cluster, {}).get(broker.broker_id, broker.rack)
                shares[broker.broker_id] = crossing_share(
                    self._storage_zones,
                    rack=broker.rack or preferred,
                    preferred=preferred,
                    zones=zones,
                )
        return shares or {-1: 1 - 1 / zones}

    def _placement(self, topic: TopicExtents, zones: int) -> tuple[float, float]:
        """Replicas and crossings. A coordinated topic has no replicas, so its alternatives get the usual number."""
        brokers, layout = self._brokers(topic), topic.layout
        if layout is None or topic.kind is Kind.COORDINATED:
            usual = min(_USUAL_REPLICAS, brokers.live)
            return usual, usual - math.ceil(usual / zones)
        replicas = crossings = 0
        for partition in layout.partitions:
            count = len(partition.replicas)
            replicas += count
            if self._assumptions.zones is not None or not topic.has_settings:
                crossings += count - math.ceil(count / zones)
            elif count > 1:
                leader = partition.leader if partition.leader >= 0 else partition.replicas[0]
                racks = [brokers.racks.get(replica) for replica in partition.replicas]
                crossings += count - racks.count(brokers.racks.get(leader))
        partitions = max(1, len(layout.partitions))
        return replicas / partitions, crossings / partitions

    def bill(self, load: _Load, kind: Kind, writers: Mapping[Kind, _WalWriters]) -> Bill:
        segment = self._segment(load, kind)
        disk_bytes, store_bytes = map(round, _stored(load, kind, segment))
        elsewhere = 1 - 1 / load.zones
        if kind in _DISKLESS:
            files, mirror = writers[kind].share_of(load)
            puts = files + mirror + _segment_puts_per_s(load.rate, segment)
            gets = files * load.zones
            crossings = load.crossings if kind is Kind.LEADER_BASED else elsewhere * load.zones
            traffic = load.rate.batches_per_s * _PLACEHOLDER_BYTES * (crossings + elsewhere)
            # A record is uploaded in a WAL file, read in each other zone, and copied in a segment.
            traffic += load.rate.bytes_per_s * (load.zones * load.wal_share + load.copy_share)
        else:
            is_copied = kind is Kind.TIERED and load.tiered_settings.is_copied
            puts = _segment_puts_per_s(load.rate, segment) if is_copied else 0
            clients = 1 + self._assumptions.consumers
            gets, traffic = 0, load.rate.bytes_per_s * (load.crossings + clients * elsewhere)
            traffic += load.rate.bytes_per_s * load.copy_share if is_copied else 0
        prices = self._prices
        return Bill(
            disk_bytes=disk_bytes,
            store_bytes=store_bytes,
            puts=round(puts * MONTH_S),
            gets=round(gets * MONTH_S),
            cross_zone_bytes=round(traffic * MONTH_S),
            disk_cost=disk_bytes / GIB * prices.disk_per_gib_month,
            store_cost=store_bytes / GIB * prices.store_per_gib_month,
            request_cost=prices.of_requests(puts=puts * MONTH_S, gets=gets * MONTH_S),
            traffic_cost=prices.of_traffic(traffic * MONTH_S),
        )

    def _segment(self, load: _Load, kind: Kind) -> Limit:
        """Returns the age and size at which a segment rolls."""
        settings = load.tiered_settings if kind is Kind.TIERED else load.settings
        age_ms = min(
            settings["segment.ms"], self.limits.segment_ms if kind in _DISKLESS else math.inf
        )
        return Limit(age_ms=age_ms, size_bytes=settings["segment.bytes"])


def _settings(topic: TopicExtents, rate: WriteRate) -> Retention:
    """The topic's settings, with what a broker reports, or what Apache Kafka's segments suggest."""
    seen = {}
    logs = (partition.log for partition in topic.partitions if partition.log is not None)
    if not topic.is_apache_kafka and (log := next(logs, None)):
        seen = {"segment.bytes": log.segment_bytes, "segment.ms": log.segment_ms}
    elif not topic.has_settings:
        has_expired = any(partition.start_offset for partition in topic.partitions)
        least_ms = 0 if has_expired else topic.retention["retention.ms"]
        seen = {
            "segment.bytes": (topic.remote_bytes or 0) // (topic.remote_segments or 1)
            or topic.retention["segment.bytes"],
            "retention.ms": max(rate.window_ms or 0, least_ms),
            "local.retention.ms": ADVISED_LOCAL_MS,
        }
    return topic.retention.changed(seen)


def _stored(load: _Load, kind: Kind, segment: Limit) -> tuple[float, float]:
    """Bytes on disks and in the store. The topic's own kind is projected like the others."""
    rate, total = load.rate, load.settings.total
    if load.settings.is_compacted:
        retained_bytes = sum(partition.retained_bytes for partition in rate.partitions)
        if kind is Kind.COORDINATED:
            return projected_bytes(rate, segment), retained_bytes
        return retained_bytes * load.replicas, 0
    if kind is Kind.CLASSIC:
        return projected_bytes(rate, total, segment) * load.replicas, 0
    if kind in _DISKLESS:
        return projected_bytes(rate, segment), projected_bytes(rate, total)
    disk = projected_bytes(rate, load.tiered_settings.local, segment) * load.replicas
    if not load.tiered_settings.is_copied:
        return disk, load.topic.remote_bytes or 0
    return disk, projected_bytes(rate, total)


def _assumed_storage(loads: Sequence[_Load]) -> list[str]:
    texts = [
        "Every cost is for a month at the write rate, once the topic has grown to its retention.ms or"
        " retention.bytes, or after one more year if that comes first."
    ]
    if any(load.settings.can_be_tiered and load.topic.kind is not Kind.TIERED for load in loads):
        texts.append(
            "As an alternative, tiered means local.retention.ms=1h unless a local retention is set, and"
            " segment.ms of at most 1h. Tiering frees no disk without a local retention."
        )
    if any(load.settings.can_be_tiered for load in loads):
        texts.append(
            "Diskless topics pay for diskless.segment.ms of cache, not for all of diskless.cache.bytes."
        )
    if names := [load.topic.name for load in loads if load.settings.is_compacted]:
        texts.append(
            f"Compacted topics ({_listed(names)}) are taken to stay at today's size."
            " Their write rate counts only the records that compaction has left."
        )
    return texts


def _listed(names: Sequence[str]) -> str:
    more = len(names) - _MAX_NAMED
    return ", ".join(names[:_MAX_NAMED]) + (f" and {more:,} more" if more > 0 else "")


def _segment_puts_per_s(rate: WriteRate, segment: Limit) -> float:
    """Segments roll by size or by age, and a copy takes the requests that docs/install/sizing.md lists."""
    if not rate.bytes_per_s:
        return 0
    written = sum(partition.bytes_per_s > 0 for partition in rate.partitions)
    by_age = min(written * 1000 / segment.age_ms, rate.batches_per_s)
    segments = max(rate.bytes_per_s / segment.size_bytes, by_age)
    size_bytes = rate.bytes_per_s / segments
    return segments * (3 if size_bytes <= 2 * _PART_BYTES else 5 + size_bytes / _PART_BYTES)
