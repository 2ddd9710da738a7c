"""Diskless topics whose batches the coordinator orders, from producer to consumer."""

from functools import partial

import pytest
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import consume, in_thread, produce
from fixtures.polling import eventually

VALUES = [b"%d" % each for each in range(60)]


async def write(cluster, values, **settings):
    work = partial(produce, cluster.bootstrap, "t", values, batch_num_messages=7, **settings)
    return await in_thread(work)


async def read(cluster, count, **settings):
    work = partial(consume, cluster.bootstrap, "t", count, commit=False, **settings)
    return [(each.offset(), each.value()) for each in await in_thread(work)]


async def test_records_outlive_every_broker_and_their_coordinator(coordinated_cluster):
    cluster = coordinated_cluster
    await cluster.create_topic()
    assert await write(cluster, VALUES[:20]) == list(range(20))

    await cluster.replace_brokers(3, 4)
    assert await write(cluster, VALUES[20:40], enable_idempotence=True) == list(range(20, 40))
    await cluster.start_coordinator()
    await cluster.stop_coordinator()
    assert await write(cluster, VALUES[40:], enable_idempotence=True) == list(range(40, 60))

    assert await read(cluster, 60) == list(enumerate(VALUES))


@pytest.mark.wide
@pytest.mark.short_wal_epochs
async def test_tiering_frees_files_and_journal_and_a_new_home_continues(coordinated_cluster):
    cluster = coordinated_cluster
    await cluster.create_topic(segment_ms="500")
    await write(cluster, VALUES[:30])
    assert cluster.wal_files()

    await eventually(lambda: not cluster.wal_files(), timeout_s=60)
    assert await cluster.sql("SELECT count(*) FROM coordinated_chunk") == [(0,)]
    await cluster.replace_brokers(3)
    assert await write(cluster, VALUES[30:]) == list(range(30, 60))

    assert await read(cluster, 60) == list(enumerate(VALUES))


async def test_read_committed_skips_an_aborted_transaction(coordinated_cluster):
    cluster = coordinated_cluster
    await cluster.create_topic()

    def transact():
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "x"})
        producer.init_transactions(60)
        for value in (b"first", b"aborted", b"last"):
            producer.begin_transaction()
            producer.produce("t", value)
            assert producer.flush(60) == 0
            (producer.abort_transaction if value == b"aborted" else producer.commit_transaction)(60)

    await in_thread(transact)
    await cluster.replace_brokers(3)

    assert await read(cluster, 2, isolation_level="read_committed") == [(0, b"first"), (4, b"last")]
