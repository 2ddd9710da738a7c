"""A transaction is open in a topic when that goes to the trash."""

import pytest
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import Cluster
from kio.schema.errors import ErrorCode


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as made:
        await made.start(1)
        yield made


async def finish(producer, *, commit):
    assert not await producer.end(commit=commit)
    await producer.until_state("CompleteCommit" if commit else "CompleteAbort")


@pytest.mark.parametrize(
    ("topic", "commit", "ends_in_trash"),
    [
        ("classic", True, True),
        ("diskless", False, True),
        ("coordinated", False, True),
        ("classic", True, False),
    ],
)
async def test_the_next_transaction_does_not_decide_it(cluster, topic, commit, ends_in_trash):
    """In protocol version 1, both transactions have the same producer epoch."""
    node = cluster.nodes[1]
    await cluster.create(topic)
    producer = WireProducer(node.port("PLAINTEXT"), "x", 1)
    assert not await producer.init()
    await producer.send(topic, b"first")
    await cluster.delete(topic)
    if ends_in_trash:
        await finish(producer, commit=commit)
    await cluster.json(f"aquifer trash restore {topic}")
    await eventually(lambda: node.services.partitions.get(topic, 0).is_leader)
    if not ends_in_trash:
        await finish(producer, commit=commit)

    if ends_in_trash and topic != "coordinated":
        assert not await producer.add(topic)
        assert await producer.produce(topic, b"second") is ErrorCode.invalid_txn_state
        await finish(producer, commit=not commit)
        await cluster.until_errors("transaction_hanging")
        action = "commit" if commit else "abort"
        await cluster.json(f"aquifer transactions {action} {producer.producer_id}")

    await producer.send(topic, b"second")
    await finish(producer, commit=not commit)
    await producer.send(topic, b"third")
    await finish(producer, commit=True)
    expected = [b"first" if commit else b"second", b"third"]
    assert await read_committed(bootstrap(node), topic) == expected
    await cluster.until_errors()
