"""Estimates what each topic costs a month, as it is and as another kind.

A topic's *load* has the inputs of the estimate, above all its write rate. A *bill* is the monthly
cost of that load as one kind of topic. *Crossings* are the followers of a partition in another zone
than its leader. A *diskless mode* is one of the two diskless kinds, leader-based and coordinated.
docs/use/cost.md gives the formulas.
"""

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
"""The size of the entry that says where a diskless batch is."""
_PART_BYTES: Final = 32 << 20
_SMALL_COPY_PUTS: Final = 3
"""The writes that copy a segment of up to two parts."""
_MULTIPART_COPY_PUTS: Final = 5
"""The writes that copy a larger segment, besides one for each part."""
_ANY_BROKER: Final = -1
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
    """The estimated costs of some topics, with their totals and assumptions.

    Attributes:
        topics: the most expensive first, and those without an estimate last.
        notices: what is missing from the figures.
        assumed: what the estimates rest on; one sentence each.
        total_cost: the current cost of the topics that have an estimate. None if that is 0 while
            some topic has no estimate.
        all_diskless_cost: the total if all `topics` that can be diskless became so together. They
            would share WAL files, so this can be far below the sum of their alternatives.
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
        return [
            f"No estimate for {_listed(topics)}: {cause.text}."
            for cause, topics in names.items()
            if topics
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Load:
    """The inputs of a topic's bills.

    Attributes:
        settings: the topic's own settings.
        tiered_settings: the same if the topic is tiered, and otherwise with the advised changes.
        replicas: the average number of replicas of a partition.
        crossings: the average number of a partition's followers in another zone than its leader.
        copy_share: the share of its leaders' storage traffic that crosses zones.
        wal_share: the share of all brokers' storage traffic that crosses zones.
        brokers: how many brokers write WAL files.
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
    """Estimates the monthly costs of all topics, or of `only` those with some names. Makes no calls.

    `extents` must have all topics even with `only`, because diskless topics share the cost of WAL
    files. `measured` has current write rates by topic id, for the topics whose records are too
    young to give a rate.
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
    loads_by_mode = {
        kind: [load for load in loads if load.topic.kind is kind] for kind in _DISKLESS
    }
    writers = {kind: cluster.writers(kind, loads_by_mode) for kind in _DISKLESS}
    # The WAL uploads above are shared by all topics. From here on, only the wanted topics count.
    loads = [load for load in loads if only is None or load.topic.name in only]
    estimates = [(load, cluster.estimate(load, writers)) for load in loads]
    estimates.sort(key=lambda pair: -pair[1].current.total_cost)
    all_diskless = _all_diskless_bills(cluster, estimates, writers[Kind.COORDINATED])

    def total(bills: Iterable[Bill]) -> float | None:
        """Sums the bills. A sum of 0 would mislead if a topic has no estimate, so it is None."""
        amount = sum(bill.total_cost for bill in bills)
        return None if omitted and not amount else amount

    return Costs(
        prices=prices,
        topics=[
            TopicCost(extents=load.topic, estimate=topic_estimate)
            for load, topic_estimate in estimates
        ]
        + omitted,
        notices=extents.notices,
        assumed=_storage_assumptions(loads) + cluster.assumed(loads) if loads else [],
        total_cost=total(estimate.current for _, estimate in estimates),
        all_diskless_cost=total(all_diskless),
    )


def _all_diskless_bills(
    cluster: _Cluster, estimates: Sequence[tuple[_Load, Estimate]], coordinated: _WalWriters
) -> list[Bill]:
    """Returns each topic's bill if all topics that can become coordinated did so together.

    The converted topics would share the WAL files of the topics that are `coordinated` today. A
    leader-based topic, or a topic that cannot be diskless, keeps its current bill.
    """
    would_convert = [
        load for load, priced in estimates if priced.diskless and load.topic.kind not in _DISKLESS
    ]
    writers = {Kind.COORDINATED: coordinated.joined_by(would_convert)}
    bills = []
    for load, priced in estimates:
        if priced.diskless and load.topic.kind is not Kind.LEADER_BASED:
            bills.append(cluster.bill(load, Kind.COORDINATED, writers))
        else:
            bills.append(priced.current)
    return bills


class _WalWriters:
    """The WAL uploads of one diskless mode.

    The topics of that mode, its *members*, share the uploads, and pay in proportion to their bytes.
    """

    def __init__(
        self,
        limits: WalLimits,
        kind: Kind,
        members: Sequence[_Load],
        measured_per_s: float = 0,
        *,
        awaits_mirror: bool = False,
    ) -> None:
        """Sums up the write rates of the members.

        Args:
            measured_per_s: the brokers' actual uploads per second. It counts only if it is above
                the configured rate, as it is while producers are behind.
            awaits_mirror: each commit waits for its write of the journal's mirror.
        """
        self._limits = limits
        self._measured_per_s = measured_per_s
        self._kind = kind
        self._awaits_mirror = awaits_mirror
        self._loads = members
        self._members = {member.topic.topic_id for member in members}
        # Each shard that gets batches writes its own mirror.
        layouts = (member.topic.layout for member in members if member.rate.bytes_per_s)
        shards = {info.shard for layout in layouts if layout for info in layout.partitions}
        self._shards = max(1, len(shards))
        # The sums are keyed by `is_apache_kafka`, because Apache Kafka's topics would share files
        # only with each other.
        self._bytes_per_s = {False: 0.0, True: 0.0}
        self._batches_per_s = {False: 0.0, True: 0.0}
        for member in members:
            self._bytes_per_s[member.topic.is_apache_kafka] += member.rate.bytes_per_s
            self._batches_per_s[member.topic.is_apache_kafka] += member.rate.batches_per_s

    def joined_by(self, loads: Sequence[_Load]) -> _WalWriters:
        """Returns the same uploads with further members."""
        return _WalWriters(
            self._limits,
            self._kind,
            [*self._loads, *loads],
            self._measured_per_s,
            awaits_mirror=self._awaits_mirror,
        )

    def share_of(self, load: _Load) -> tuple[float, float]:
        """Returns a topic's share of the WAL files, and of the mirror's writes, per second.

        A topic that is not a member is priced as if it joined the members.
        """
        if not load.rate.bytes_per_s:
            return 0, 0
        bytes_per_s = self._bytes_per_s[load.topic.is_apache_kafka]
        batches_per_s = self._batches_per_s[load.topic.is_apache_kafka]
        if load.topic.topic_id not in self._members:
            bytes_per_s += load.rate.bytes_per_s
            batches_per_s += load.rate.batches_per_s
        measured_per_s = 0 if load.topic.is_apache_kafka else self._measured_per_s
        # Brokers upload at their configured or measured pace, but every file needs a batch. They
        # upload more often than that if the files would be full.
        pace_per_s = max(load.brokers * self._limits.puts_per_second, measured_per_s)
        timed_files_per_s = min(batches_per_s, pace_per_s)
        files_per_s = max(timed_files_per_s, bytes_per_s / self._limits.file_bytes)
        share = load.rate.bytes_per_s / bytes_per_s
        return files_per_s * share, self._mirror_puts_per_s(files_per_s) * share

    def _mirror_puts_per_s(self, files_per_s: float) -> float:
        """Returns the PUTs per second with which all shards copy their journals to the bucket.

        A shard makes at most one PUT for each WAL file, and normally at most one a second. If each
        commit waits for the mirror, a shard instead uploads back to back, and all shards together
        make at least one PUT for each WAL file.
        """
        if self._kind is not Kind.COORDINATED:
            return 0
        max_per_shard = _MIRROR_PUTS_PER_S
        if self._awaits_mirror:
            max_per_shard = max(_AWAITED_PUTS_PER_S, files_per_s / self._shards)
        return min(files_per_s, max_per_shard) * self._shards


class _Brokers(NamedTuple):
    """A cluster's racks by broker id, and its numbers of live brokers and of their zones."""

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
    """Prices topics, given the brokers, zones and WAL settings of the clusters that have them.

    Brokers that are set up for a store with free requests are priced at the default rate of
    uploads.
    """

    def __init__(self, extents: Extents, prices: Prices, assumptions: Assumptions) -> None:
        self._prices = prices
        self._assumptions = assumptions
        views = extents.clusters.views
        self._by_cluster = {view: _Brokers.of(view.snapshot.brokers) for view in views}
        self._storage_zones = extents.storage_zones
        self._awaits_mirror = extents.awaits_mirror
        # Apache Kafka cluster -> broker id -> the zone whose storage replicas the broker prefers.
        self._preferred_zones: dict[ClusterView | None, Mapping[int, str]] = {
            view: view.preferred_zones for view in extents.clusters.of_kafka
        }
        # Caches the results of `_storage_shares`, by cluster and number of zones.
        self._crossing_shares: dict[tuple[ClusterView | None, int], dict[int, float]] = {}
        # The first broker's WAL settings stand for those of all brokers.
        reported = next(iter(extents.wal_limits), DEFAULT_WAL_LIMITS)
        self.limits = reported
        # The measured WAL uploads per second of all brokers together.
        self._puts_per_s = wal_puts_per_s(extents.traffic.values())
        self._has_free_requests = reported.puts_per_second >= FREE_PUTS_PER_S
        if self._has_free_requests:
            self.limits = WalLimits(
                puts_per_second=DEFAULT_WAL_LIMITS.puts_per_second,
                file_bytes=reported.file_bytes,
                segment_ms=reported.segment_ms,
            )

    def writers(self, kind: Kind, sharing: Mapping[Kind, Sequence[_Load]]) -> _WalWriters:
        """Returns the WAL uploads of the diskless mode `kind`. `sharing` has the loads of each mode.

        Brokers measure the uploads of both modes as one rate, so that rate is split equally between
        the modes that are being written.
        """
        written_modes = [
            mode for mode, loads in sharing.items() if any(load.rate.bytes_per_s for load in loads)
        ]
        # The measured rate does not apply if another setup is priced than the one that runs: a
        # store that bills its requests in place of a free one, or an assumed number of brokers.
        prices_other_setup = self._has_free_requests or bool(self._assumptions.brokers)
        uses_measured_rate = kind in written_modes and not prices_other_setup
        measured_per_s = self._puts_per_s / len(written_modes) if uses_measured_rate else 0
        return _WalWriters(
            self.limits, kind, sharing[kind], measured_per_s, awaits_mirror=self._awaits_mirror
        )

    def load_of(self, topic: TopicExtents, rate: WriteRate) -> _Load:
        """Collects the inputs of a topic's bills: its settings, replicas, and traffic between zones."""
        settings = _settings(topic, rate)
        changes = {} if topic.kind is Kind.TIERED else settings.changes_to_tier()
        zones = self._assumptions.zones or max(1, self._brokers(topic).zones)
        replicas, crossings = self._placement(topic, zones)
        if (topic.cluster, zones) not in self._crossing_shares:
            self._crossing_shares[topic.cluster, zones] = self._storage_shares(topic.cluster, zones)
        share_by_broker = self._crossing_shares[topic.cluster, zones]
        # A share is the part of a broker's storage traffic that crosses zones. Only the topic's
        # leaders copy its segments, whereas any broker may upload its WAL files.
        leader_shares = [
            share_by_broker[part.leader]
            for part in topic.partitions
            if part.leader in share_by_broker
        ]
        return _Load(
            topic=topic,
            rate=rate,
            settings=settings,
            tiered_settings=settings.changed(changes),
            replicas=replicas,
            crossings=crossings,
            copy_share=fmean(leader_shares or share_by_broker.values()),
            wal_share=fmean(share_by_broker.values()),
            zones=zones,
            brokers=self._assumptions.brokers or self._brokers(topic).live,
        )

    def estimate(self, load: _Load, writers: Mapping[Kind, _WalWriters]) -> Estimate:
        """Returns a topic's bills as a classic, a tiered and a diskless topic, one of which is current.

        A topic that is not diskless has the coordinated kind as its diskless alternative.
        """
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
        """Returns a sentence for each assumption about clients, zones, uploads and write rates."""
        consumers, zones = self._assumptions.consumers, self._assumptions.zones
        texts = [
            f"Each record is read {'once' if consumers == 1 else f'{consumers} times'} while it is"
            " new (--consumers). Clients of diskless topics stay in their zone; others do not."
        ]
        texts += self._assumed_of_zones(loads)
        texts += self._assumed_of_uploads(loads)
        if without_settings := [load.topic for load in loads if not load.topic.has_settings]:
            has_unknown_replicas = any(topic.layout is None for topic in without_settings)
            replicas = f"{_USUAL_REPLICAS} replicas" if has_unknown_replicas else "replicas"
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
        if any(rate.window_ms and rate.window_ms < RELIABLE_WINDOW_MS for rate in averaged):
            texts.append(
                "Some write rates rest on less than an hour, because older records are deleted."
            )
        return texts

    def _assumed_of_uploads(self, loads: Sequence[_Load]) -> list[str]:
        """Says at which rate WAL uploads are priced. Returns nothing if no topic is diskless."""
        writer_count = max(
            (load.brokers for load in loads if load.topic.kind in _DISKLESS), default=0
        )
        if not writer_count:
            return []
        puts_per_s = self.limits.puts_per_second  # Each broker's configured rate.
        measured_per_s = self._puts_per_s  # The actual rate of all brokers together.
        cost = self._prices.of_requests(puts=puts_per_s * MONTH_S, gets=0)
        texts = [
            f"Diskless writes are spread over {writer_count} broker(s), counting each worker of a "
            f"unit (--brokers). Each uploads up to {puts_per_s:g} partly filled WAL files a "
            f"second, for {cost:,.2f} {self._prices.currency} a month."
        ]
        if self._has_free_requests:
            cost = self._prices.of_requests(puts=measured_per_s * MONTH_S, gets=0)
            texts.append(
                "That is the rate for a store that bills requests. These brokers are set up "
                f"for free ones, and upload {measured_per_s:,.1f} files a second now, which "
                f"would cost {cost:,.2f} {self._prices.currency} a month."
            )
        elif measured_per_s > writer_count * puts_per_s and not self._assumptions.brokers:
            texts.append(
                f"In the last minutes they uploaded {measured_per_s:,.1f} files a second in "
                "all, so that rate is used."
            )
        return texts

    def _assumed_of_zones(self, loads: Sequence[_Load]) -> list[str]:
        """Returns a sentence for each assumption about the zones of replicas, clients and storage."""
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
        """Returns the share of each live broker's storage traffic that crosses zones, by broker id.

        If the result does not depend on the broker, it has only the key `_ANY_BROKER`.
        """
        if self._storage_zones is None or self._assumptions.zones is not None:
            # Storage was not asked, or `--zones` assumes that every zone has its own storage.
            return {_ANY_BROKER: 0}
        shares = {}
        brokers = cluster.snapshot.brokers if cluster else ()
        for broker in brokers:
            if broker.alive:
                preferred = self._preferred_zones.get(cluster, {}).get(
                    broker.broker_id, broker.rack
                )
                shares[broker.broker_id] = crossing_share(
                    self._storage_zones,
                    rack=broker.rack or preferred,
                    preferred=preferred,
                    zones=zones,
                )
        # If no live broker is known, a broker and its storage are taken to be in random zones.
        return shares or {_ANY_BROKER: 1 - 1 / zones}

    def _placement(self, topic: TopicExtents, zones: int) -> tuple[float, float]:
        """Returns a partition's average number of replicas, and of followers outside the leader's zone.

        A coordinated topic has no replicas, so it gets the usual number for its bills as another
        kind. So does a topic whose replicas are unknown.

        The brokers' actual racks are used, unless `--zones` was given or the topic's settings are
        unknown. In those cases the replicas are taken to be spread evenly: with 3 replicas in 2
        zones, the leader's zone has ceil(3 / 2) = 2 of them, and 1 follower is outside it.
        """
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
        """Returns the monthly storage, requests and traffic of a load as a topic of `kind`, with prices.

        The rates are per second until the `Bill` is built.
        """
        segment = self._segment(load, kind)
        disk_bytes, store_bytes = map(round, _stored(load, kind, segment))
        # The chance that two machines are in different zones.
        other_zone_share = 1 - 1 / load.zones
        if kind in _DISKLESS:
            wal_files, mirror_puts = writers[kind].share_of(load)
            puts = wal_files + mirror_puts + _segment_puts_per_s(load.rate, segment)
            gets = wal_files * load.zones  # Each zone reads each WAL file once.
            # A leader-based topic sends placeholders to its followers in other zones. A
            # coordinated topic sends them to every other zone, of which there are zones - 1.
            crossings = (
                load.crossings if kind is Kind.LEADER_BASED else other_zone_share * load.zones
            )
            # Before that, each placeholder is sent for its commit, which may also cross zones.
            traffic = load.rate.batches_per_s * _PLACEHOLDER_BYTES * (crossings + other_zone_share)
            # A record is uploaded in a WAL file, read in each other zone, and copied in a segment.
            traffic += load.rate.bytes_per_s * (load.zones * load.wal_share + load.copy_share)
        else:
            is_copied = kind is Kind.TIERED and load.tiered_settings.is_copied
            puts = _segment_puts_per_s(load.rate, segment) if is_copied else 0
            clients = 1 + self._assumptions.consumers  # the producer and the consumers
            gets = 0
            # A record goes to each follower, and clients may be in another zone than the leader.
            traffic = load.rate.bytes_per_s * (load.crossings + clients * other_zone_share)
            if is_copied:
                traffic += load.rate.bytes_per_s * load.copy_share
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
    """Returns the settings with which a topic is priced.

    On broker nodes, the segment size and age are those that a broker reports. If the settings of an
    Apache Kafka topic are unknown, they are guessed: the segment size is the average of its remote
    segments, and the retention is the age of its oldest records, but at least the default while
    nothing has expired.
    """
    overrides = {}
    logs = (partition.log for partition in topic.partitions if partition.log is not None)
    if not topic.is_apache_kafka and (log := next(logs, None)):
        overrides = {"segment.bytes": log.segment_bytes, "segment.ms": log.segment_ms}
    elif not topic.has_settings:
        has_expired = any(partition.start_offset for partition in topic.partitions)
        min_retention_ms = 0 if has_expired else topic.retention["retention.ms"]
        average_segment_bytes = (topic.remote_bytes or 0) // (topic.remote_segments or 1)
        overrides = {
            "segment.bytes": average_segment_bytes or topic.retention["segment.bytes"],
            "retention.ms": max(rate.window_ms or 0, min_retention_ms),
            "local.retention.ms": ADVISED_LOCAL_MS,
        }
    return topic.retention.changed(overrides)


def _stored(load: _Load, kind: Kind, segment: Limit) -> tuple[float, float]:
    """Returns the bytes on disks and in the store that a load will reach as a topic of `kind`.

    `segment` is the limit at which segments roll. A diskless topic's disks hold only a cache of one
    segment for each partition. The sizes are projected from the write rate even for the topic's
    current kind, except that a compacted topic keeps today's size.
    """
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
        return disk, load.topic.remote_bytes or 0  # Copying is off, so the bucket does not grow.
    return disk, projected_bytes(rate, total)


def _storage_assumptions(loads: Sequence[_Load]) -> list[str]:
    """Returns a sentence for each assumption about how much these topics will store."""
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
    """Returns the PUTs per second that copy a topic's segments to the bucket.

    Segments roll by size or by age, at the limit `segment`. docs/install/sizing.md lists the
    requests of a copy.
    """
    if not rate.bytes_per_s:
        return 0
    written_partitions = sum(partition.bytes_per_s > 0 for partition in rate.partitions)
    # Each written partition rolls once per `segment.age_ms`, but a segment needs at least a batch.
    rolls_by_age_per_s = min(written_partitions * 1000 / segment.age_ms, rate.batches_per_s)
    segments_per_s = max(rate.bytes_per_s / segment.size_bytes, rolls_by_age_per_s)
    size_bytes = rate.bytes_per_s / segments_per_s
    if size_bytes <= 2 * _PART_BYTES:
        return segments_per_s * _SMALL_COPY_PUTS
    # A larger segment is a multipart upload, with one more PUT for each part.
    return segments_per_s * (_MULTIPART_COPY_PUTS + size_bytes / _PART_BYTES)
