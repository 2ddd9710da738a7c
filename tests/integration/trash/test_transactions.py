"""A transaction is open in a topic when that goes to the trash. Broker 1 leads the topic."""

import copy
from contextlib import contextmanager
from dataclasses import replace

import pytest
from aquifer_broker.transactions import last_ended, transitions
from aquifer_broker.transactions.hanging import HangingTransactions
from aquifer_broker.transactions.markers import MarkerSender
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.cluster_metadata.transactions import COMPLETED, ProducerIdentity
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, id_coordinated_by, read_committed
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import KINDS, REBUILD, Cluster
from kio.schema.errors import ErrorCode


class Site(Cluster):
    """Its steps wait for broker 1 alone, so that the view of broker 2 may lag."""

    def hosted(self, topic="t"):
        return self.nodes[1].services.partitions.get(topic, 0)

    async def until_led(self, topic_id, topic="t"):
        def is_led():
            hosted = self.hosted(topic)
            return hosted.is_leader and str(hosted.topic_id_partition.topic_id) == topic_id

        await eventually(is_led)

    async def add_topic(self, kind="classic", topic="t"):
        await self.create(topic, KINDS[kind])
        topic_id = str((await self.topics())[topic].topic_id)
        await self.until_led(topic_id, topic)
        return topic_id

    async def trash(self, topic="t"):
        await self.json(f"aquifer topics delete {topic} --yes")
        await eventually(lambda: not self.nodes[1].services.logs.find(topic, 0))

    async def restore(self, topic_id, topic="t", *, wait=True):
        async with self.session() as session:
            await session.metadata.create_topics([NewTopic(name=topic)], unchecked_id=topic_id)
        if wait:
            await self.until_led(topic_id, topic)

    async def producer(self, *, coordinated_by=1, protocol=1):
        """In protocol version 1, consecutive transactions have the same producer epoch."""
        if coordinated_by not in self.nodes:
            await self.start(coordinated_by)
            views = [node.view for node in self.nodes.values()]
            await eventually(lambda: all(len(view.live_brokers()) == 2 for view in views))
        name = id_coordinated_by(coordinated_by, tuple(self.nodes))
        producer = WireProducer(self.nodes[1].port("PLAINTEXT"), name, protocol)
        assert not await producer.init()
        return producer

    async def finish(self, producer, *, commit):
        assert not await producer.end(commit=commit)
        log = self.nodes[1].services.transactions._log

        async def is_stored():
            return (await log.get(producer.transactional_id)).phase in COMPLETED.values()

        await eventually(is_stored)

    async def transact(self, producer, value, *, commit, topic="t"):
        await producer.send(topic, value)
        await self.finish(producer, commit=commit)

    async def visible(self, topic="t"):
        return await read_committed(bootstrap(self.nodes[1]), topic)


@pytest.fixture
async def site(tmp_path, metadata_dsn):
    async with Site(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as made:
        await made.start(1)
        yield made


@pytest.fixture
def slow_leader(monkeypatch):
    """The leader does not get to restore a marker before the producer continues."""

    async def do_nothing(_):
        return

    monkeypatch.setattr(HangingTransactions, "check", do_nothing)


@contextmanager
def lagging(node):
    """Holds a broker's metadata updates back. Yields a function that applies them until a condition holds."""
    view, held = node.view, []

    def advance(until):
        while held and not until(view):
            type(view).apply(view, held.pop(0))
        return until(view)

    view.apply, view.can_apply = held.append, lambda _: True
    try:
        yield advance
    finally:
        advance(lambda _: False)
        del view.apply, view.can_apply


@pytest.mark.wide
@pytest.mark.usefixtures("slow_leader")
@pytest.mark.parametrize(
    ("kind", "protocol", "commit", "ends_in_trash"),
    [
        ("classic", 1, True, True),
        ("classic", 2, False, True),
        ("diskless", 1, False, True),
        ("coordinated", 1, False, True),
        ("classic", 1, True, False),
    ],
)
async def test_the_next_transaction_does_not_decide_it(site, kind, protocol, commit, ends_in_trash):
    topic_id, producer = await site.add_topic(kind), await site.producer(protocol=protocol)
    await producer.send("t", b"first")
    await site.trash()
    if ends_in_trash:
        await site.finish(producer, commit=commit)
    await site.restore(topic_id)
    if not ends_in_trash:
        await site.finish(producer, commit=commit)

    await site.transact(producer, b"second", commit=not commit)
    await site.transact(producer, b"third", commit=True)

    assert await site.visible() == [b"first" if commit else b"second", b"third"]


@pytest.mark.wide
@pytest.mark.parametrize("end", ["commit", "abort", "fence"])
async def test_it_gets_its_marker_although_the_producer_is_gone(site, end):
    topic_id, producer = await site.add_topic(), await site.producer()
    await producer.send("t", b"open")
    await site.produce("t", [b"plain"])
    await site.trash()
    if end != "fence":
        await site.finish(producer, commit=end == "commit")
    await site.producer()
    await site.restore(topic_id)

    await eventually(lambda: site.hosted().log.last_stable_offset > 1)
    assert await site.visible() == [b"open"] * (end == "commit") + [b"plain"]
    await site.until_errors()


@pytest.mark.wide
async def test_it_gets_its_marker_although_the_producer_has_a_new_id(site, monkeypatch):
    monkeypatch.setattr(transitions, "LAST_EPOCH", 2)
    topic_id, producer = await site.add_topic(), await site.producer(protocol=2)
    first_id = producer.producer_id
    await site.add_topic(topic="other")
    await producer.send("t", b"committed")
    await site.trash()
    await site.finish(producer, commit=True)
    for _ in range(3):
        await site.transact(producer, b"elsewhere", commit=True, topic="other")
    assert producer.producer_id != first_id
    await site.restore(topic_id)

    await eventually(lambda: site.hosted().log.last_stable_offset == 2)
    assert await site.visible() == [b"committed"]


@pytest.mark.wide
@pytest.mark.usefixtures("slow_leader")
async def test_the_marker_outlasts_other_partitions_a_restart_and_a_second_deletion(
    site, monkeypatch
):
    monkeypatch.setattr(last_ended, "MAX_PARTITIONS", 1)
    topic_ids = {topic: await site.add_topic(topic=topic) for topic in ("a", "b", "other")}
    producer = await site.producer()
    for topic, commit in (("a", False), ("b", True)):
        await producer.send(topic, b"first")
        await site.trash(topic)
        await site.finish(producer, commit=commit)
    await site.transact(producer, b"elsewhere", commit=True, topic="other")
    await site.stop(1)
    await site.start_broker(1)
    producer.port = site.nodes[1].port("PLAINTEXT")
    await site.restore(topic_ids["a"], "a")
    await site.trash("a")

    for topic in "ab":
        await site.restore(topic_ids[topic], topic)
        await producer.send(topic, b"second")
    await site.finish(producer, commit=True)

    assert [await site.visible(topic) for topic in "ab"] == [[b"second"], [b"first", b"second"]]


@pytest.mark.wide
@pytest.mark.usefixtures("slow_leader")
async def test_an_attempt_that_arrives_late_does_not_end_the_next_transaction(site, monkeypatch):
    topic_id, producer = await site.add_topic(), await site.producer()
    await producer.send("t", b"aborted")
    await site.trash()
    await site.finish(producer, commit=False)
    await site.restore(topic_id)
    writer, delayed = site.nodes[1].services.transactions.markers, []

    async def delay(request, _):
        delayed.append(request)
        monkeypatch.undo()
        return {}

    monkeypatch.setattr(writer, "end", delay)
    await producer.send("t", b"committed")
    assert (await writer.end(delayed[0]))["t", 0].code is ErrorCode.transaction_coordinator_fenced
    await site.finish(producer, commit=True)

    assert await site.visible() == [b"committed"]


@pytest.mark.wide
@pytest.mark.usefixtures("slow_leader")
@pytest.mark.parametrize("namesake", ["classic", "coordinated"])
async def test_a_later_topic_of_the_same_name_does_not_take_the_marker(site, monkeypatch, namesake):
    """The coordinator's first attempt uses a view from before the deletion."""
    node, send = site.nodes[1], MarkerSender.send
    topic_id, producer = await site.add_topic(), await site.producer()
    await producer.send("t", b"aborted")
    stale = copy.copy(node.view)
    stale._topics, stale._topics_by_id = dict(stale._topics), dict(stale._topics_by_id)
    await site.trash()
    await site.add_topic(namesake)
    views = iter([stale])

    def send_late(self, state, partitions):
        sender = copy.copy(self)
        sender._view = next(views, node.view)
        return send(sender, state, partitions)

    monkeypatch.setattr(MarkerSender, "send", send_late)
    await site.finish(producer, commit=False)
    await site.trash()
    await site.restore(topic_id)

    await site.transact(producer, b"committed", commit=True)
    assert await site.visible() == [b"committed"]


@pytest.mark.usefixtures("slow_leader")
async def test_the_coordinator_sees_the_deletion_after_the_restore(site):
    topic_id, producer = await site.add_topic(), await site.producer(coordinated_by=2)
    await producer.send("t", b"aborted")
    with lagging(site.nodes[2]) as advance:
        await site.trash()
        await site.restore(topic_id)
        assert not await producer.produce("t", b"aborted too")
        await eventually(lambda: advance(until=lambda view: not view.topic("t")))
        await site.finish(producer, commit=False)

    await site.transact(producer, b"committed", commit=True)
    assert await site.visible() == [b"committed"]


@pytest.mark.wide
@pytest.mark.usefixtures("slow_leader")
async def test_the_leader_sees_the_deletion_after_the_restore(site):
    topic_id, producer = await site.add_topic(), await site.producer(coordinated_by=2)
    await producer.send("t", b"aborted")
    view = site.nodes[2].view
    with lagging(site.nodes[1]):
        await site.json("aquifer topics delete t --yes")
        await eventually(lambda: not view.topic("t"))
        await site.finish(producer, commit=False)
        await site.restore(topic_id, wait=False)
        await eventually(lambda: view.topic("t"))
        await producer.send("t", b"committed")
    await site.finish(producer, commit=True)

    assert await site.visible() == [b"committed"]


@pytest.mark.wide
async def test_a_batch_is_not_verified_for_another_topic_of_its_name(site):
    older_id = await site.add_topic()
    await site.trash()
    await site.add_topic()
    producer = await site.producer(coordinated_by=2)
    leader = site.nodes[1].services.transactions.coordinators
    with lagging(site.nodes[2]):
        await site.trash()
        await site.restore(older_id)
        assert not await producer.add("t")
        identity = ProducerIdentity(producer.producer_id, producer.epoch)
        restored = site.hosted().topic_id_partition
        assert (
            await leader.verify(producer.transactional_id, identity, restored, add=False)
        ).retriable

    assert await producer.produce("t", b"refused") is ErrorCode.invalid_txn_state
    await site.finish(producer, commit=False)
    await site.transact(producer, b"committed", commit=True)
    assert await site.visible() == [b"committed"]


@pytest.mark.wide
@pytest.mark.parametrize(("kind", "commit"), [("classic", False), ("coordinated", True)])
async def test_outcomes_in_an_erased_topic_do_not_apply_to_a_new_one_with_its_id(
    site, kind, commit
):
    topic_id, producer = await site.add_topic(), await site.producer()
    await site.transact(producer, b"old", commit=not commit)
    await site.trash()
    await site.json("aquifer trash empty t --yes")
    await eventually(lambda: not site.on_disks("t"))
    await site.json(f"aquifer topics create t --topic-id={topic_id} {KINDS[kind]}")
    await site.until_led(topic_id)

    await producer.send("t", b"new")
    services = site.nodes[1].services
    await services.partitions.catch_up([("t", [0])])
    await eventually(lambda: site.hosted().log.high_watermark == 1)
    for _ in range(2):
        await services.transactions.hanging.check()
    assert not services.transactions.hanging.found
    await site.finish(producer, commit=commit)

    assert await site.visible() == [b"new"] * commit


@pytest.mark.wide
@pytest.mark.parametrize("has_decision", [False, True])
async def test_it_hangs_after_a_rebuild(site, has_decision):
    """A decision in the manifest carries the record of missed markers, which may be outdated."""
    await site.create("tiered")  # A cluster without one has no manifest.
    topic_id, producer = await site.add_topic(), await site.producer()
    await producer.send("t", b"aborted")
    await site.trash()
    await site.finish(producer, commit=False)
    before = await site.nodes[1].services.transactions._log.get(producer.transactional_id)
    await site.wait_for_manifest(lambda found: found["deleted_topics"])
    await site.stop_all()
    await site.lose_database()
    await site.json(REBUILD)
    await site.start(1)
    if has_decision:
        elsewhere = TopicIdPartition(KafkaUuid.random(), "other", 0)
        recovered = replace(before, partitions=frozenset([elsewhere]), version=0)
        await site.nodes[1].services.transactions._log.put(recovered)
    await site.restore(topic_id)

    await site.until_errors("transaction_hanging")
    await site.json(f"aquifer transactions abort {producer.producer_id}")
    await site.produce("t", [b"plain"])
    assert await site.visible() == [b"plain"]


@pytest.mark.wide
@pytest.mark.parametrize("verb", ["abort", "commit"])
async def test_it_can_be_ended_in_the_trash_where_it_keeps_wal_files(site, verb):
    topic_id, producer = await site.add_topic("coordinated"), await site.producer()
    await producer.send("t", b"open")
    await site.trash()
    await site.stop_all()
    await site.lose_database()
    await site.json(REBUILD)
    await site.start(1)
    await site.add_topic("coordinated")  # Its name is taken, and the marker must not go there.

    [finding] = await site.until_errors("transaction_hanging")
    assert "t-0 in the trash" in finding["cause"]
    await site.json(f"aquifer transactions {verb} {producer.producer_id}")

    await site.until_errors()
    await site.trash()
    await site.restore(topic_id)
    await site.produce("t", [b"plain"])
    assert await site.visible() == [b"open"] * (verb == "commit") + [b"plain"]
