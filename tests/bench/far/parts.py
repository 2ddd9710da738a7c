"""Cold reads and copies with a distant store, on Apache Kafka with the plugin, the broker node and the peer.

The parts share one stack and produce each topic once. Figures without a side in their name are the
plugin's. AQUIFER_BENCH_SIDES selects sides, and AQUIFER_BENCH_ROUNDS sets the rounds.
AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import io
import itertools
import os
import statistics
import time
from collections import defaultdict
from dataclasses import dataclass, replace
from datetime import timedelta

from aquifer_broker.protocol.versions import ApiKey
from bench import load, raw_store
from bench.far.relay import FAR, NEAR, SLOW, Relay
from bench.kafka.plugin import running_sides
from bench.kafka.rounds import seeks_ms, tiered
from bench.kafka.sides import Side
from bench.manager.latency import percentile
from bench.replication import _scaled as scaled
from bench.rounds import round_count, round_ratios
from bench.tiered_topics import restart
from fixtures.kafka_wire import KafkaWire

MIB, GIB = 1 << 20, 1 << 30
_FETCH_BYTES = MIB
_SEEK_SPACING = 8 * MIB // load.RECORD_BYTES
_SEEK_PAUSE_S = 0.05
_PEER_CACHE_S = 4
"""The peer's disk cache would hold a whole topic, so its entries expire between passes."""
_HEDGE_RATIO = "AQUIFER_STORAGE_S3__HEDGE_RATIO"


@dataclass(frozen=True)
class _Topic:
    side: Side
    name: str
    segments: list[tuple[int, range]]
    ends: dict[int, int]

    def first_seeks(self):
        """One position near the end of each segment."""
        return [(p, span[-min(len(span), _SEEK_SPACING // 2)]) for p, span in self.segments[::-1]]

    def later_seeks(self):
        """Descending, so that nothing read ahead of one seek serves the next."""
        return [
            (partition, offset)
            for partition, span in self.segments[::-1]
            for offset in span[-_SEEK_SPACING * 3 // 2 :: -_SEEK_SPACING] or span[:1]
        ]


class _Run:
    def __init__(self, suite, sides, relay):
        self._suite, self._sides, self._relay = suite, sides, relay
        self.samples = defaultdict(list)
        self._rounds = range(scaled(round_count()))
        self._peer_read_s = {}
        self._topics_4p: list[_Topic] = []

    async def warm_up(self):
        """Let the JVMs compile the read path, and measure the raw GET."""
        for topic in await self._topics("warm", 1, 12, 4 * MIB, NEAR):
            await self._seek(topic, topic.first_seeks() * scaled(5), NEAR, pause_s=0)
            for _ in range(scaled(3)):
                await asyncio.to_thread(load.consume, topic.side.bootstrap, topic.name, topic.ends)
        self.samples.clear()
        self._relay.use(FAR)
        self.samples["raw_get_ms"].append(await asyncio.to_thread(self._raw_gets_ms))

    async def seeks(self):
        topics = await self._four_partitions()
        for topic in topics:
            await self._first_bytes(topic, "")
        for _ in self._rounds:
            for topic in topics:
                await self._consumer_seeks(topic)

    async def slow_seeks(self):
        topics = await self._four_partitions()
        for topic in topics:
            await self._slow_seeks(topic, "slow")
        environment = self._suite.supervisor.child("storage").spec.env
        try:
            environment[_HEDGE_RATIO] = "0"
            await restart(self._suite, "storage")
            await self._seek(topics[0], topics[0].first_seeks(), FAR, pause_s=0)
            await self._slow_seeks(topics[0], "unhedged")
        finally:
            del environment[_HEDGE_RATIO]
        await restart(self._suite, "storage")

    async def cold_1p(self):
        topics = await self._topics("1p", 1, 4, 128 * MIB)
        for topic in topics:
            await self._first_bytes(topic, "_1p")
        for number in self._rounds:
            for label, model in (("1p", FAR), ("1p_near", NEAR), ("1p_slow", SLOW)):
                for topic in topics:
                    if not number or model == FAR or (model == NEAR and topic.side.name != "peer"):
                        await self._consume(topic, label, model)

    async def cold_4p(self) -> None:
        """The first pass loads the indexes and lets the JVMs compile; then the order of the sides alternates."""
        topics = await self._four_partitions()
        for topic in topics:
            await self._consume(topic, "4p_first", FAR)
        for number in self._rounds:
            for topic in topics[::-1] if number % 2 else topics:
                await self._consume(topic, "4p", FAR)

    async def cold_64p(self):
        """Every round has new topics, because Kafka keeps the indexes that it has read."""
        for number in self._rounds:
            topics = await self._topics("64p", 64, 1, 6 * MIB, suffix=f"-{number}")
            for topic in topics:
                await self._consume(topic, "64p", FAR)
            for topic in topics if number != self._rounds[-1] else ():
                await asyncio.to_thread(load.delete_topic, topic.side.bootstrap, topic.name)

    async def large_segments(self):
        [topic] = await self._topics("1gib", 1, 1, GIB, sides=self._sides[:1])
        await self._first_bytes(topic, "_1gib")
        await self._consume(topic, "1gib", FAR)

    async def _four_partitions(self) -> list[_Topic]:
        self._topics_4p = self._topics_4p or await self._topics("4p", 4, 5, 32 * MIB)
        return self._topics_4p

    def _add(self, topic, name, *values):
        side = topic.side.name
        self.samples[name if side == "kafka" else f"{side}_{name}"].append(values)

    async def _topics(
        self, label, partitions, segments, segment_bytes, model=FAR, *, sides=None, suffix=""
    ):
        self._relay.use(model)
        segment_bytes = max(MIB, scaled(segment_bytes))
        topics = []
        for side in sides or self._sides:
            name, config = f"{side.name}-{label}{suffix}", {"segment.bytes": str(segment_bytes)}
            await asyncio.to_thread(load.create_topic, side.bootstrap, name, partitions, config)
            # Record overhead makes the last segment roll.
            total_bytes = partitions * segments * segment_bytes
            await asyncio.to_thread(load.produce, side.bootstrap, name, partitions, total_bytes)
            spans = [
                (partition, range(*bounds))
                for partition in range(partitions)
                for bounds in itertools.pairwise(side.bases(name, partition))
            ]
            ends, copy = await tiered(side, name, partitions)
            topics.append(_Topic(side, name, spans, ends))
            self._add(topics[-1], f"copy_{label}_mb_s", copy["copy_mb_s"])
        return topics

    async def _prepare(self, topic, model):
        """Let the peer's chunks expire. Ours are evicted, as every topic is larger than the cache."""
        self._relay.use(model)
        if topic.side.name == "peer" and topic.name in self._peer_read_s:
            await asyncio.sleep(self._peer_read_s[topic.name] + _PEER_CACHE_S - time.monotonic())

    async def _first_bytes(self, topic, suffix):
        uncached = await self._seek(topic, topic.first_seeks(), FAR)
        self._add(topic, f"first_byte_uncached{suffix}_ms", *uncached)
        cached = await self._seek(topic, topic.later_seeks()[:30], FAR)
        self._add(topic, f"first_byte{suffix}_ms", *cached)

    async def _consumer_seeks(self, topic):
        """The chunks of all seeks would fit into our cache, so it is emptied and the chunk tables are loaded again."""
        if topic.side.name != "peer":
            await restart(self._suite, "storage")
            await self._seek(topic, topic.first_seeks(), FAR, pause_s=0)
        await self._prepare(topic, FAR)
        positions, (_, received) = topic.later_seeks()[:41], self._relay.counts()
        found = await asyncio.to_thread(seeks_ms, topic.side.bootstrap, topic.name, positions)
        received = self._relay.counts()[1] - received
        self._add(topic, "consumer_seek_ms", *found)
        self._add(topic, "downloaded_mb_per_consumer_seek", received / 1e6 / len(positions))
        self._peer_read_s[topic.name] = time.monotonic()

    async def _slow_seeks(self, topic, label):
        count = scaled(150 if topic.side.name == "kafka" else 101)
        positions = list(itertools.islice(itertools.cycle(topic.later_seeks()), count))
        await self._prepare(topic, SLOW)
        gets, _ = self._relay.counts()
        found = await self._seek(topic, positions, SLOW)
        self._add(topic, f"first_byte_{label}_ms", *found)
        self._add(topic, f"first_byte_{label}_ms_p99", percentile(found, 99))
        self._add(topic, f"gets_per_seek_{label}", (self._relay.counts()[0] - gets) / count)

    async def _seek(self, topic, positions, model, pause_s=_SEEK_PAUSE_S):
        """Milliseconds from a Fetch request to a response with records."""
        self._relay.use(model)
        found = []
        async with KafkaWire(int(topic.side.bootstrap.rpartition(":")[2])) as wire:
            for partition, offset in positions:
                started = time.perf_counter()
                async with asyncio.timeout(60):
                    while not await _fetch(wire, topic.name, partition, offset):
                        pass
                found.append(1000 * (time.perf_counter() - started))
                await asyncio.sleep(pause_s)
        self._peer_read_s[topic.name] = time.monotonic()
        return found

    async def _consume(self, topic, label, model):
        await self._prepare(topic, model)
        side, size_bytes = topic.side, sum(topic.ends.values()) * load.RECORD_BYTES
        before = (*self._relay.counts(), side.cpu_s())
        rate = await asyncio.to_thread(load.consume, side.bootstrap, topic.name, topic.ends)
        after = (*self._relay.counts(), side.cpu_s())
        gets, received, cpu_s = ((b - a) / size_bytes for a, b in zip(before, after, strict=True))
        self._add(topic, f"cold_{label}_mb_s", rate)
        self._add(topic, f"gets_per_gib_{label}", gets * GIB)
        self._add(topic, f"cpu_s_per_gib_{label}", cpu_s * GIB)
        # Below 1, a cache served part of the pass.
        self._add(topic, f"downloaded_over_consumed_{label}", received)
        self._peer_read_s[topic.name] = time.monotonic()

    def _raw_gets_ms(self):
        client = raw_store.client(replace(self._suite.s3.target, endpoint=self._relay.address))
        size_bytes, found = 32 * MIB, []
        data = io.BytesIO(os.urandom(size_bytes))
        client.put_object(raw_store.BUCKET, "raw", data, size_bytes, part_size=size_bytes)
        for position in reversed(range(0, size_bytes, _FETCH_BYTES)):
            started = time.perf_counter()
            response = client.get_object(raw_store.BUCKET, "raw", position, _FETCH_BYTES)
            response.read()
            found.append(1000 * (time.perf_counter() - started))
            response.release_conn()
        return found


PARTS = ("cold_1p", "large_segments", "seeks", "slow_seeks", "cold_4p", "cold_64p")
"""`seeks` needs its topics unread, and the last leaves background work for 64 partitions behind."""


async def measure(parts):
    """Yield all figures so far after each part."""
    relay = Relay()
    peer = {"rsm.config.fetch.chunk.cache.retention.ms": str(1000 * _PEER_CACHE_S)}
    async with running_sides(relay, peer) as (suite, sides):
        if not sides:
            return
        run = _Run(suite, sides, relay)
        await run.warm_up()
        for part in parts:
            await getattr(run, part)()
            yield figures(run.samples)


def figures(samples):
    """Medians, their spread, and the ratios whose terms have been measured. A sample is the values of one round."""
    found, rounds = {}, defaultdict(dict)
    for name, of_rounds in samples.items():
        values = list(itertools.chain(*of_rounds))
        found[name] = statistics.median(values)
        if len(values) > 1:
            found |= {f"{name}_p{each}": percentile(values, each) for each in (10, 90)}
        for number, of_round in enumerate(of_rounds):
            rounds[number][name] = statistics.median(of_round)
    return found | round_ratios(rounds.values(), _ratios())


async def _fetch(wire, topic, partition, offset):
    wanted = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": _FETCH_BYTES}
    request = {
        "max_wait": timedelta(milliseconds=500),
        "min_bytes": 1,
        "topics": [{"topic": topic, "partitions": [wanted]}],
        "forgotten_topics_data": [],
    }
    response = await wire.ask(ApiKey.FETCH, 12, request)
    return response.responses[0].partitions[0].records


def _ratios():
    yield "hedged_p99_over_unhedged", "first_byte_slow_ms_p99", "first_byte_unhedged_ms_p99"
    yield "hedged_gets_over_unhedged", "gets_per_seek_slow", "gets_per_seek_unhedged"
    for side in ("", "broker_"):
        yield f"{side}cold_1p_over_near", f"{side}cold_1p_mb_s", f"{side}cold_1p_near_mb_s"
        yield f"{side}consumer_seek_over_peer", f"{side}consumer_seek_ms", "peer_consumer_seek_ms"
        for cache, topic in itertools.product(("", "_uncached"), ("", "_1p", "_1gib")):
            name = f"first_byte{cache}{topic}"
            yield f"{side}{name}_over_get", f"{side}{name}_ms", "raw_get_ms"
            yield f"{side}{name}_over_peer", f"{side}{name}_ms", f"peer_{name}_ms"
        for name in ("cold_1p", "cold_4p", "cold_4p_first", "cold_64p"):
            yield f"{side}{name}_over_peer", f"{side}{name}_mb_s", f"peer_{name}_mb_s"
