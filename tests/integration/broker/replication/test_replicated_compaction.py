"""Compaction on replicas, with the markers of the transaction coordinator."""

import pytest
from confluent_kafka import Producer
from fixtures.broker.logs import read_values
from fixtures.broker.node import bootstrap
from fixtures.broker.replicated_brokers import ReplicatedBrokers
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.wire_transactions import read_committed
from fixtures.polling import eventually


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    async with ReplicatedBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.start(1, 2, 3, log_cleaner_backoff_ms="50")
        yield cluster


async def test_a_replica_catches_up_from_a_compacted_log_and_takes_over(cluster):
    await cluster.create(1, 3, 2, cleanup_policy="compact", max_compaction_lag_ms="1")
    await cluster.stop(3)
    await cluster.until_isr(1, 2)
    producer = Producer(
        {"bootstrap.servers": bootstrap(cluster.nodes[2]), "transactional.id": "x", "log_level": 0}
    )

    def write(values, end=None):
        producer.begin_transaction()
        for value in values.split():
            producer.produce("t", key=value[:1], value=value)
        assert producer.flush(60) == 0
        if end:
            end(60)

    async def stored(values):
        for each in cluster.nodes:
            assert [value for _, value in await read_values(cluster.log(each))] == values.split()
        return True

    await in_thread(producer.init_transactions, 60)
    await in_thread(write, b"a1 b1", producer.commit_transaction)
    await in_thread(write, b"b2", producer.commit_transaction)
    await in_thread(write, b"a-aborted", producer.abort_transaction)
    await eventually(lambda: stored(b"a1 b2"))
    await in_thread(write, b"b3")

    await cluster.start(3, log_cleaner_backoff_ms="50")
    await cluster.until_isr(1, 2, 3)
    await eventually(lambda: stored(b"a1 b2 b3"))
    await cluster.stop(1)
    await cluster.leader(3)
    assert await read_committed(bootstrap(cluster.nodes[3]), "t") == [b"a1", b"b2"]
    await in_thread(producer.commit_transaction, 60)
    await eventually(lambda: stored(b"a1 b3"))
