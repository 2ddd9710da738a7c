"""The statements, commits, RPCs and PUTs of a write, a roll and an idle second, with one broker on
a store with free requests.

Periodic work is allowed for by the time that has passed, so a slow machine cannot fail a test.
"""

import asyncio
import time
import uuid
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import psycopg
import pytest
import pytest_asyncio
from aquifer_metadata.adapters.postgres.engine.commits import Commits
from aquifer_rpc.client.calls import Method
from aquifer_rpc.server.rpc_record import RpcRecord
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.logs import client_batch
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.asyncio(loop_scope="module")

WRITES = 200
ROLLS = 32
IDLE_PER_S = {"sql": 14, "rpc": 9, "put": 0.1}
BUSY_PER_S = {"sql": 16, "commit": 6, "rpc": 13, "put": 2}
"""A busy cluster also mirrors its journal and follows its logs once a second."""
RARE = {"sql": 90, "commit": 30, "rpc": 35, "put": 5}
"""The work of all tasks with long intervals together."""


@pytest.fixture(scope="module", params=[0, pytest.param(1, marks=pytest.mark.wide)])
def mirror_puts(request):
    """The PUTs to the mirror that a write waits for: none with a protected database, and one with any other."""
    return request.param


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory, postgres_dsn, metadata_template, mirror_puts):
    root = tmp_path_factory.mktemp("cluster")
    with (
        new_database(postgres_dsn, metadata_template) as dsn,
        pytest.MonkeyPatch.context() as patch,
    ):
        async with running_coordinated_cluster(
            root, dsn, patch, brokers=(), has_usual_pace=True, durable=not mirror_puts
        ) as running:
            await running.start(1, **{"diskless.wal.puts.per.second": "1000"})
            yield running


@pytest.fixture
def work(monkeypatch):
    """Counts by kind (`sql`, `commit`, `rpc` or `put`) and name."""
    counts = Counter()

    def count(owner, method, kind, name_of):
        original = getattr(owner, method)

        def counted(self, first, *rest, **named):
            counts[kind, name_of(first)] += 1
            return original(self, first, *rest, **named)

        monkeypatch.setattr(owner, method, counted)

    count(psycopg.AsyncCursor, "execute", "sql", lambda query: " ".join(str(query).split())[:80])
    count(Commits, "run", "commit", lambda _: "")
    count(RpcRecord, "__init__", "rpc", lambda method: method.rpartition("/")[2])
    count(FilesystemObjectStore, "_write", "put", str)
    return counts


def total(work, kind):
    return sum(count for (found, _), count in work.items() if found == kind)


async def measured(work, step):
    """Leaves the work of a step in `work`, and returns its seconds."""
    work.clear()
    started_s = time.monotonic()
    await step()
    return time.monotonic() - started_s


@asynccontextmanager
async def new_topic(cluster, name, partitions=1, **configs):
    await cluster.create_topic(name, partitions, factor=1, **configs)
    async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
        topic = WireTopic(wire, name, uuid.UUID(bytes=cluster.any.view.topic(name).topic_id.raw))
        await eventually(lambda: write(topic))
        yield topic


async def write(topic, **options):
    batch = client_batch(timestamp_ms=int(1000 * time.time()))
    return (await topic.produce(batch, **options)).error_code is ErrorCode.none


def check(work, seconds, times, **each):
    """Asserts that all work is within `each` of every kind for each of `times`, apart from periodic work."""
    for kind, count in each.items():
        allowed = times * count + seconds * BUSY_PER_S[kind] + RARE[kind]
        assert total(work, kind) <= allowed, f"{kind}: {work.most_common(25)}"


async def test_an_idle_second(cluster, work):
    """No rare task falls into the quietest period."""

    async def is_quiet():
        seconds = await measured(work, partial(asyncio.sleep, 2))
        return all(total(work, kind) <= seconds * most for kind, most in IDLE_PER_S.items())

    async with new_topic(cluster, "idle"):
        await eventually(is_quiet)
    assert total(work, "sql")
    assert total(work, "rpc")


async def test_a_write_that_nobody_reads(cluster, work, mirror_puts):
    async with new_topic(cluster, "waiting") as topic:

        async def write_all():
            for _ in range(WRITES):
                assert await write(topic)

        seconds = await measured(work, write_all)
    assert work["rpc", "PutWalFile"] >= WRITES
    check(work, seconds, WRITES, sql=1, commit=1, rpc=3 + mirror_puts, put=1 + mirror_puts)
    assert total(work, "commit") >= WRITES


async def test_a_write_that_a_consumer_waits_for(cluster, work, monkeypatch, mirror_puts):
    """It adds one exchange on the stream of updates, and no read from storage."""
    exchange = Method.exchange

    def counted(self, *arguments):
        work["rpc", "exchange"] += 1
        return exchange(self, *arguments)

    monkeypatch.setattr(Method, "exchange", counted)
    async with new_topic(cluster, "read") as topic:

        async def write_and_read():
            for _ in range(WRITES):
                batch = client_batch(timestamp_ms=int(1000 * time.time()))
                offset = (await topic.produce(batch)).base_offset
                assert (await topic.fetch(offset)).high_watermark == offset + 1

        seconds = await measured(work, write_and_read)
    assert (work["rpc", "ReadWalFile"], work["rpc", "exchange"] > WRITES / 2) == (0, True)
    check(work, seconds, WRITES, sql=1, commit=1, rpc=4 + mirror_puts, put=1 + mirror_puts)


async def test_a_fetch_gets_all_that_was_written_while_nobody_read(cluster):
    async with new_topic(cluster, "resting") as topic:
        resting = cluster.any.services.partitions.readers.resting

        async def rests():
            return await write(topic) and resting

        await eventually(rests)
        batch = client_batch(timestamp_ms=int(1000 * time.time()))
        offset = (await topic.produce(batch)).base_offset
        fetched = await topic.fetch(offset)
    assert (fetched.error_code, fetched.high_watermark) == (ErrorCode.none, offset + 1)


async def test_the_roll_of_a_small_segment(cluster, work):
    async with new_topic(cluster, "rolling", ROLLS, segment_ms="2000") as topic:

        async def roll_all():
            ends = await asyncio.gather(*(write_alone(number) for number in range(ROLLS)))
            logs = [cluster.any.services.partitions.get("rolling", at).log for at in range(ROLLS)]
            await eventually(
                lambda: all(
                    log.highest_offset_in_remote_storage >= end
                    for log, end in zip(logs, ends, strict=True)
                )
            )

        async def write_alone(partition):
            async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
                batch = client_batch(timestamp_ms=int(1000 * time.time()))
                own = WireTopic(wire, topic.name, topic.topic_id)
                return (await own.produce(batch, partition=partition)).base_offset

        await roll_all()  # A partition's first segment costs more.
        # So does its first retention check, which records the log start. That check comes at a
        # fixed time, so it can fall into any round, or span two.
        for _ in range(3):
            seconds = await measured(work, roll_all)
            if not work["rpc", "UpdateEarliestLogOffset"]:
                break
    assert work["rpc", "CopySegment"] >= ROLLS
    check(work, seconds, ROLLS, sql=7, rpc=12, put=2)
