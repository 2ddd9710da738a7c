"""A transaction is open in a topic when that goes to the trash."""

import copy

import pytest
from aquifer_broker.transactions import last_ended
from aquifer_broker.transactions.coordinator import TransactionCoordinator
from aquifer_broker.transactions.markers import MarkerSender
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import KINDS, Cluster
from kio.schema.errors import ErrorCode


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as made:
        await made.start(1)
        yield made


async def finish(producer, *, commit):
    assert not await producer.end(commit=commit)
    await producer.until_state("CompleteCommit" if commit else "CompleteAbort")


async def begin(cluster):
    """Returns a producer of protocol version 1, in which consecutive transactions have the same producer epoch."""
    producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "x", 1)
    assert not await producer.init()
    return producer


async def restore(cluster, topic, options=""):
    restored = await cluster.json(f"aquifer trash restore {topic} {options}")

    def is_led():
        hosted = cluster.nodes[1].services.partitions.get(topic, 0)
        return hosted.is_leader and str(hosted.topic_id_partition.topic_id) == restored["topic_id"]

    await eventually(is_led)


def open_from(cluster, producer, topic):
    """Returns the first offset of the producer's open transaction in a topic, or None."""
    log = cluster.nodes[1].services.partitions.get(topic, 0).log
    return log.producer(producer.producer_id).txn_first_offset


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
    node = cluster.nodes[1]
    await cluster.create(topic)
    producer = await begin(cluster)
    await producer.send(topic, b"first")
    await cluster.delete(topic)
    if ends_in_trash:
        await finish(producer, commit=commit)
    await restore(cluster, topic)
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


async def test_a_large_transaction_is_remembered_in_all_its_partitions(cluster, monkeypatch):
    monkeypatch.setattr(last_ended, "MAX_PARTITIONS", 1)
    producer = await begin(cluster)
    for topic in "ab":
        await cluster.create(topic, "")
        await producer.send(topic, b"aborted")
        await cluster.delete(topic)
    await finish(producer, commit=False)

    for topic in "ab":
        await restore(cluster, topic)
        assert not await producer.add(topic)
    await finish(producer, commit=True)

    assert [open_from(cluster, producer, topic) for topic in "ab"] == [0, 0]


@pytest.mark.parametrize("between", ["nothing", "restart", "new epoch", "fenced"])
async def test_the_miss_outlasts_any_number_of_other_partitions(cluster, monkeypatch, between):
    monkeypatch.setattr(last_ended, "MAX_PARTITIONS", 1)
    for topic in ("t", "other"):
        await cluster.create(topic, "")
    producer = await begin(cluster)
    await producer.send("t", b"aborted")
    await cluster.delete("t")
    await finish(producer, commit=False)

    async def commit_elsewhere():
        await producer.send("other", b"committed")
        await finish(producer, commit=True)

    await commit_elsewhere()
    if between == "restart":
        await cluster.stop(1)
        await cluster.start_broker(1)
        producer.port = cluster.nodes[1].port("PLAINTEXT")
    elif between != "nothing":
        if between == "fenced":
            await producer.send("other", b"aborted")
        assert not await producer.init()
    await restore(cluster, "t")
    for _ in range(2):
        assert not await producer.add("t")
        assert await producer.produce("t", b"next") is ErrorCode.invalid_txn_state
        await finish(producer, commit=True)
        await commit_elsewhere()

    assert open_from(cluster, producer, "t") == 0
    await cluster.until_errors("transaction_hanging")


@pytest.mark.parametrize("namesake", ["classic", "coordinated"])
async def test_a_later_topic_of_the_same_name_does_not_take_the_marker(
    cluster, monkeypatch, namesake
):
    """The coordinator's first attempt uses a view from before the deletion."""
    node, send = cluster.nodes[1], MarkerSender.send
    await cluster.create("t", "")
    producer = await begin(cluster)
    await producer.send("t", b"aborted")
    stale = copy.copy(node.view)
    stale._topics, stale._topics_by_id = dict(stale._topics), dict(stale._topics_by_id)
    await cluster.delete("t")
    await cluster.create("t", KINDS[namesake])
    await cluster.produce("t", [b"newer"])
    views = iter([stale])

    def send_late(self, state, partitions):
        sender = copy.copy(self)
        sender._view = next(views, node.view)
        return send(sender, state, partitions)

    monkeypatch.setattr(MarkerSender, "send", send_late)
    await finish(producer, commit=False)
    await restore(cluster, "t", "--replace --yes")
    assert not await producer.add("t")
    await finish(producer, commit=True)

    assert open_from(cluster, producer, "t") == 0


async def test_a_coordinator_of_an_earlier_release_ignores_the_miss(cluster, monkeypatch):
    await cluster.create("classic")
    await cluster.produce("classic", [b"plain"])
    producer = await begin(cluster)
    assert not await producer.add("classic")
    await cluster.delete("classic")
    await finish(producer, commit=False)
    await restore(cluster, "classic")

    monkeypatch.setattr(TransactionCoordinator, "_with_returned", lambda _, state, __: state)
    await producer.send("classic", b"committed")
    await finish(producer, commit=True)

    assert await read_committed(bootstrap(cluster.nodes[1]), "classic") == [b"plain", b"committed"]
