"""Fifty WAL files a second for slow partitions, for many times as long as a roll may be deferred."""

import asyncio
import time
import uuid

import psycopg
import pytest
from aquifer_coordinator.adapters import ownership
from aquifer_core.formats.batches.record_batch import iter_batches
from fixtures.broker.logs import client_batch
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.stack import recoverable_cluster
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from kio.schema.errors import ErrorCode

pytestmark = [pytest.mark.wide, pytest.mark.timeout(900)]

FILES, PARTITIONS = 4000, 40
BROKER = {
    "diskless.wal.puts.per.second": "1000",
    "diskless.segment.ms": "4000",
    "diskless.segment.max.delay.ms": "4000",
}


@pytest.fixture(autouse=True)
def short_epochs(monkeypatch):
    def settings(*arguments, usual=recoverable_cluster.metadata_settings, **named):
        found = usual(*arguments, **named)
        cluster = found.cluster.model_copy(update={"wal_epoch_ms": 2000})
        return found.model_copy(update={"cluster": cluster})

    monkeypatch.setattr(recoverable_cluster, "metadata_settings", settings)
    monkeypatch.setattr(ownership, "_CHECKPOINT_S", 1)
    monkeypatch.setenv("AQUIFER_MANAGER_WAL_INTERVAL_MS", "1000")


def wal_files(cluster):
    return len(list(cluster.store.glob("wal/v1/*/*/*/*")))


async def journal_rows(dsn):
    async with await psycopg.AsyncConnection.connect(dsn) as connection:
        query = "SELECT (SELECT count(*) FROM journal) + (SELECT count(*) FROM coordinated_chunk)"
        return (await (await connection.execute(query)).fetchone())[0]


def topic_at(node, wire):
    return WireTopic(wire, "t", uuid.UUID(bytes=node.view.topic("t").topic_id.raw))


async def write(topic, number):
    """As an idempotent producer, which repeats a batch after an error."""
    sequence, partition = divmod(number, PARTITIONS)
    producer = {"producer_id": 7, "epoch": 0, "sequence": sequence}
    batch = client_batch(value=b"<%d>" % number, timestamp_ms=int(1000 * time.time()), **producer)

    async def is_written():
        return (await topic.produce(batch, partition=partition)).error_code is ErrorCode.none

    await asyncio.gather(eventually(is_written), asyncio.sleep(0.02))


async def check_records(node):
    async with KafkaWire(node.port("PLAINTEXT")) as wire:
        topic = topic_at(node, wire)
        for partition in range(PARTITIONS):
            numbers, batches = range(partition, FILES, PARTITIONS), []

            async def has_all(partition=partition, numbers=numbers, batches=batches):
                fetched = await topic.fetch(len(batches), partition=partition)
                batches.extend(iter_batches(fetched.records or b""))
                return len(batches) >= len(numbers)

            await eventually(has_all)
            for offset, (number, batch) in enumerate(zip(numbers, batches, strict=True)):
                assert batch.base_offset == offset
                assert b"<%d>" % number in bytes(batch.data)


async def test_files_and_journal_stay_bounded_and_every_record_survives(tmp_path, metadata_dsn):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, linked=True) as cluster:
        await cluster.start_coordinator()
        await cluster.start_stateless("first", BROKER)
        await cluster.json(
            f"aquifer topics create t --diskless-mode coordinator --partitions {PARTITIONS}"
        )
        await cluster.wait_for_manifest(lambda each: len(each["topics"]) == 1)
        node, sizes = cluster.nodes["first"], []
        async with KafkaWire(node.port("PLAINTEXT")) as wire:
            topic = topic_at(node, wire)
            for number in range(FILES):
                await write(topic, number)
                if number % 200 == 0:
                    sizes.append((wal_files(cluster), await journal_rows(metadata_dsn)))
        assert 0 < max(files for files, _ in sizes) < FILES / 2, sizes
        assert max(rows for _, rows in sizes) < FILES / 3, sizes
        await cluster.stop_all()
        assert wal_files(cluster)

        await cluster.lose_database()
        rebuilt = await cluster.json("aquifer metadata rebuild --apply")
        assert rebuilt["journal"]["damage"] == []
        await cluster.start_coordinator()
        await cluster.start_stateless("new", BROKER)
        await check_records(cluster.nodes["new"])
