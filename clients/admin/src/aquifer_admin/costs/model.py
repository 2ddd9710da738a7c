"""What each topic costs a month, as it is and as another kind. docs/use/cost.md gives the formulas."""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import WalLimits
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.runtime.clock import SystemClock

from aquifer_admin.costs.extents import Extents, Kind, TopicExtents, read_extents
from aquifer_admin.costs.prices import DEFAULT_PRICES, GIB, Prices
from aquifer_admin.services.connection import Session

MONTH_S: Final = 730 * 3600
DEFAULT_WAL_LIMITS: Final = WalLimits(puts_per_second=4, file_bytes=8 << 20, segment_ms=600_000)
"""The broker's defaults, for when no broker reports its own."""

_SHORTEST_WINDOW_S: Final = 60
_RELIABLE_WINDOW_MS: Final = 3_600_000
_USUAL_REPLICAS: Final = 3
"""Also the zones and brokers that are assumed of an Apache Kafka cluster."""
_ASSUMED_LOCAL_S: Final = 3600
_PLACEHOLDER_BYTES: Final = 112
_PART_BYTES: Final = 32 << 20
_MIRROR_PUTS_PER_S: Final = 1.0
_DISKLESS: Final = (Kind.DISKLESS, Kind.COORDINATED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Assumptions:
    """What the cluster cannot tell.

    Attributes:
        consumers: how many times each record is read, soon after it is written.
        zones: prices replicas as if spread evenly over this many zones; None uses `broker.rack`.
    """

    consumers: int = 1
    zones: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Bill:
    """A topic as one kind: its stored bytes, its monthly requests and traffic, and their monthly costs."""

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
        """In the currency of the prices."""
        return self.disk_cost + self.store_cost + self.request_cost + self.traffic_cost


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicCost:
    """One topic. The sizes of `extents` are measured; all else is estimated from them.

    Attributes:
        window_ms: the longest time over which a partition's write rate was averaged; None without one.
        untiered, tiered, diskless: `current` for the topic's own kind. None if compaction rules a kind out.
    """

    extents: TopicExtents
    write_bytes_per_s: float
    window_ms: int | None
    current: Bill
    untiered: Bill
    tiered: Bill | None
    diskless: Bill | None

    @property
    def is_known(self) -> bool:
        """False if neither a broker nor a segment tells of the topic, so that its bills say nothing."""
        return self.extents.disk_bytes is not None or bool(self.extents.remote_bytes)


@dataclass(frozen=True, slots=True, kw_only=True)
class Costs:
    """The answer of `read_costs`.

    Attributes:
        topics: the most expensive first.
        notices: what is missing from the figures.
        assumed: what the estimates rest on; one sentence each.
        all_diskless_cost: if all `topics` that can became diskless together. They would share WAL files,
            so it can be far below the sum of their alternatives.
    """

    prices: Prices
    topics: Sequence[TopicCost]
    notices: Sequence[str]
    assumed: Sequence[str]
    all_diskless_cost: float

    @property
    def total_cost(self) -> float:
        """Of all topics as they are, per month."""
        return sum(each.current.total_cost for each in self.topics)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Load:
    """The inputs of a topic's bills.

    Attributes:
        batches_per_s: one per record, unless the broker knows that there are fewer.
        written_partitions: those with a write rate.
        crossings: followers in another zone than their leader, per partition.
    """

    topic: TopicExtents
    bytes_per_s: float
    batches_per_s: float
    window_ms: int | None
    written_partitions: int
    retained_bytes: int
    segment_bytes: int
    segment_s: float
    replicas: float
    crossings: float
    zones: int
    brokers: int


async def read_costs(
    session: Session,
    prices: Prices = DEFAULT_PRICES,
    assumptions: Assumptions | None = None,
) -> Costs:
    """The costs of all topics, which depend on each other because diskless topics share WAL files.

    Raises:
        AquiferError: the metadata service failed.
    """
    return estimate_costs(await read_extents(session), prices, assumptions)


def estimate_costs(
    extents: Extents,
    prices: Prices = DEFAULT_PRICES,
    assumptions: Assumptions | None = None,
    *,
    only: Collection[str] | None = None,
    now_ms: int | None = None,
) -> Costs:
    """Prices topics, or `only` those with some names, without any call. `extents` must have all topics."""
    cluster = _Cluster(extents, prices, assumptions or Assumptions())
    now_ms = SystemClock().now_ms() if now_ms is None else now_ms
    loads = [cluster.load_of(each, now_ms) for each in extents.topics]
    sharing = {kind: [each for each in loads if each.topic.kind is kind] for kind in _DISKLESS}
    writers = {kind: _WalWriters(cluster.limits, kind, sharing[kind]) for kind in _DISKLESS}
    loads = [each for each in loads if only is None or each.topic.name in only]
    topics = [cluster.cost_of(each, writers) for each in loads]
    joining = [
        load
        for load, priced in zip(loads, topics, strict=True)
        if priced.diskless and load.topic.kind not in _DISKLESS
    ]
    together = _WalWriters(cluster.limits, Kind.DISKLESS, sharing[Kind.DISKLESS] + joining)
    all_diskless = (
        cluster.bill(load, Kind.DISKLESS, {Kind.DISKLESS: together})
        if priced.diskless and load.topic.kind is not Kind.COORDINATED
        else priced.current
        for load, priced in zip(loads, topics, strict=True)
    )
    return Costs(
        prices=prices,
        topics=sorted(topics, key=lambda each: -each.current.total_cost),
        notices=extents.notices,
        assumed=cluster.assumed(loads),
        all_diskless_cost=sum(each.total_cost for each in all_diskless),
    )


class _WalWriters:
    """The uploads of one diskless mode. Its topics share them, and pay in proportion to their bytes."""

    def __init__(self, limits: WalLimits, kind: Kind, members: Sequence[_Load]) -> None:
        self._limits = limits
        self._kind = kind
        self._members = {each.topic.topic_id for each in members}
        # Apache Kafka's topics share files only with each other.
        self._bytes_per_s = {False: 0.0, True: 0.0}
        self._batches_per_s = {False: 0.0, True: 0.0}
        for each in members:
            self._bytes_per_s[each.topic.is_apache_kafka] += each.bytes_per_s
            self._batches_per_s[each.topic.is_apache_kafka] += each.batches_per_s

    def share_of(self, load: _Load) -> tuple[float, float]:
        """WAL files and writes of the journal's mirror per second, for a member or a topic that joins them."""
        if not load.bytes_per_s:
            return 0, 0
        bytes_per_s = self._bytes_per_s[load.topic.is_apache_kafka]
        batches_per_s = self._batches_per_s[load.topic.is_apache_kafka]
        if load.topic.topic_id not in self._members:
            bytes_per_s += load.bytes_per_s
            batches_per_s += load.batches_per_s
        paced = min(batches_per_s, load.brokers * self._limits.puts_per_second)
        files = max(paced, bytes_per_s / self._limits.file_bytes)
        mirror = min(files, _MIRROR_PUTS_PER_S) if self._kind is Kind.COORDINATED else 0
        share = load.bytes_per_s / bytes_per_s
        return files * share, mirror * share


class _Cluster:
    def __init__(self, extents: Extents, prices: Prices, assumptions: Assumptions) -> None:
        self._prices = prices
        self._assumptions = assumptions
        brokers = extents.snapshot.brokers
        self._racks = {each.broker_id: each.rack for each in brokers}
        live = [each for each in brokers if each.alive] or brokers
        self._brokers = max(1, len(live))
        self._named_zones = len({each.rack for each in live if each.rack})
        self.limits = next(iter(extents.wal_limits), DEFAULT_WAL_LIMITS)

    def load_of(self, topic: TopicExtents, now_ms: int) -> _Load:
        bytes_per_s = batches_per_s = longest_s = 0.0
        written = 0
        for each in topic.partitions:
            if (growth := each.growth) and growth.size_bytes:
                window_s = max(_SHORTEST_WINDOW_S, (now_ms - growth.since_ms) / 1000)
                batches = growth.records / max(1, each.log.records_per_batch if each.log else 1)
                bytes_per_s += growth.size_bytes / window_s
                batches_per_s += batches / window_s
                longest_s = max(longest_s, window_s)
                written += 1
        log = next((each.log for each in topic.partitions if each.log is not None), None)
        segment_bytes = log.segment_bytes if log else TOPIC_DEFINITIONS["segment.bytes"].default
        segment_ms = log.segment_ms if log else TOPIC_DEFINITIONS["segment.ms"].default
        if log is None and topic.remote_segments and topic.remote_bytes:
            segment_bytes = max(1, topic.remote_bytes // topic.remote_segments)
        zones = self._zones(topic)
        replicas, crossings = self._placement(topic, zones)
        return _Load(
            topic=topic,
            bytes_per_s=bytes_per_s,
            batches_per_s=batches_per_s,
            window_ms=round(longest_s * 1000) or None,
            written_partitions=written,
            retained_bytes=sum(each.retained_bytes for each in topic.partitions),
            segment_bytes=segment_bytes,
            segment_s=segment_ms / 1000,
            replicas=replicas,
            crossings=crossings,
            zones=zones,
            brokers=_USUAL_REPLICAS if topic.is_apache_kafka else self._brokers,
        )

    def cost_of(self, load: _Load, writers: Mapping[Kind, _WalWriters]) -> TopicCost:
        topic = load.topic
        diskless = topic.kind if topic.kind in _DISKLESS else Kind.DISKLESS
        bills = {
            kind: self.bill(load, kind, writers) for kind in (Kind.UNTIERED, Kind.TIERED, diskless)
        }
        policy = "" if topic.known is None else topic.known.configs.get("cleanup.policy", "")
        is_compacted = "compact" in policy
        return TopicCost(
            extents=topic,
            write_bytes_per_s=load.bytes_per_s,
            window_ms=load.window_ms,
            current=bills[topic.kind],
            untiered=bills[Kind.UNTIERED],
            tiered=None if is_compacted else bills[Kind.TIERED],
            diskless=None if is_compacted else bills[diskless],
        )

    def assumed(self, loads: Sequence[_Load]) -> list[str]:
        consumers, zones = self._assumptions.consumers, self._assumptions.zones
        texts = [
            f"Each record is read {'once' if consumers == 1 else f'{consumers} times'} while it is"
            " new (--consumers). Clients of diskless topics stay in their zone; others do not."
        ]
        if zones is not None:
            texts.append(f"Replicas and clients are spread evenly over {zones} zone(s).")
        elif not self._named_zones and not all(each.topic.is_apache_kafka for each in loads):
            texts.append("No broker sets broker.rack, so no traffic crosses zones (--zones).")
        if any(each.topic.is_apache_kafka for each in loads):
            texts.append(
                f"Apache Kafka's disks are not visible. Its topics are taken to have {_USUAL_REPLICAS}"
                f" replicas in {zones or _USUAL_REPLICAS} zone(s), which keep an hour of records."
            )
        if any(each.topic.remote_bytes is None for each in loads):
            texts.append("Records in segments are taken to be as large as those on the brokers.")
        if any((each.window_ms or _RELIABLE_WINDOW_MS) < _RELIABLE_WINDOW_MS for each in loads):
            texts.append("Write rates of less than an hour are taken to last the whole month.")
        return texts

    def _zones(self, topic: TopicExtents) -> int:
        seen = _USUAL_REPLICAS if topic.is_apache_kafka else max(1, self._named_zones)
        return self._assumptions.zones or seen

    def _placement(self, topic: TopicExtents, zones: int) -> tuple[float, float]:
        """Replicas and crossings. A coordinated topic has no replicas, so its alternatives get the usual number."""
        if topic.known is None or topic.kind is Kind.COORDINATED:
            usual = _USUAL_REPLICAS if topic.known is None else min(_USUAL_REPLICAS, self._brokers)
            return usual, usual - math.ceil(usual / zones)
        replicas = crossings = 0
        for each in topic.known.partitions:
            count = len(each.replicas)
            replicas += count
            if self._assumptions.zones is not None:
                crossings += count - math.ceil(count / zones)
            elif count > 1:
                home = self._racks.get(each.leader if each.leader >= 0 else each.replicas[0])
                crossings += sum([self._racks.get(broker) != home for broker in each.replicas])
        partitions = max(1, len(topic.known.partitions))
        return replicas / partitions, crossings / partitions

    def bill(self, load: _Load, kind: Kind, writers: Mapping[Kind, _WalWriters]) -> Bill:
        disk_bytes, store_bytes = self._stored(load, kind)
        elsewhere = 1 - 1 / load.zones
        if kind in _DISKLESS:
            files, mirror = writers[kind].share_of(load)
            segment_s = min(load.segment_s, self.limits.segment_ms / 1000)
            puts, gets = files + mirror + _segment_puts_per_s(load, segment_s), files * load.zones
            crossings = load.crossings if kind is Kind.DISKLESS else elsewhere * load.zones
            traffic = load.batches_per_s * _PLACEHOLDER_BYTES * (crossings + elsewhere)
        else:
            puts = _segment_puts_per_s(load, load.segment_s) if kind is Kind.TIERED else 0
            clients = 1 + self._assumptions.consumers
            gets, traffic = 0, load.bytes_per_s * (load.crossings + clients * elsewhere)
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

    def _stored(self, load: _Load, kind: Kind) -> tuple[int, int]:
        """Bytes on disks and in the store: the measured ones for the topic's own kind."""
        topic, retained = load.topic, load.retained_bytes
        if kind is Kind.UNTIERED:
            disk, store = retained * load.replicas, 0
        elif kind is Kind.TIERED:
            disk, store = (
                min(retained, load.bytes_per_s * _ASSUMED_LOCAL_S) * load.replicas,
                retained,
            )
        else:
            disk, store = min(retained, load.bytes_per_s * self.limits.segment_ms / 1000), retained
        if kind is topic.kind:
            disk = disk if topic.disk_bytes is None else topic.disk_bytes
            in_segments = retained - sum(each.untiered_bytes for each in topic.partitions)
            store = in_segments + (topic.wal_bytes or 0)
        return round(disk), store


def _segment_puts_per_s(load: _Load, segment_s: float) -> float:
    """Segments roll by size or by age, and a copy takes the requests that docs/install/sizing.md lists."""
    if not load.bytes_per_s:
        return 0
    by_age = min(load.written_partitions / segment_s, load.batches_per_s)
    segments = max(load.bytes_per_s / load.segment_bytes, by_age)
    size_bytes = load.bytes_per_s / segments
    return segments * (3 if size_bytes <= 2 * _PART_BYTES else 5 + size_bytes / _PART_BYTES)
