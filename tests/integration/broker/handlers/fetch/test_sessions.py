"""Incremental fetch sessions of consumers (KIP-227), and what idle partitions cost without one."""

import dataclasses
import errno
import random
from uuid import UUID

import pytest
from aquifer_broker.handlers.fetch import session_cache
from aquifer_broker.handlers.fetch.read import FetchPass
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.errors import RemoteStorageUnavailableError
from fixtures.apache_kafka.differential import Probe
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.logs import ManualClock, client_batch
from fixtures.clients.fetch_session import LONG_POLL, SessionConsumer
from fixtures.clients.kafka_quotas import set_quota
from fixtures.clients.kafka_security import User, acl, secure_properties
from fixtures.clients.long_polls import answered, waiting
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

BATCH = client_batch(value=bytes(1000))
START = dict.fromkeys(range(4), 0)
EMPTY = dict.fromkeys(range(4), (0, []))
NOT_FOUND = "fetch_session_id_not_found"


@pytest.fixture(autouse=True)
def no_rereads(monkeypatch):
    monkeypatch.setattr(session_cache, "_REREAD_S", 1e12)


@pytest.fixture
async def probe(broker):
    """With the topic `t` of four partitions."""
    made = Probe(broker.port("PLAINTEXT"), "t")
    await made.topic(partitions=4)
    # Recording the directories changes the topic once more.
    await eventually(lambda: all(each.directories for each in broker.view.topic("t").partitions))
    return made


@pytest.fixture
async def consumer(probe):
    async with KafkaWire(probe.port) as wire:
        yield SessionConsumer(wire)


@pytest.fixture
def reads(monkeypatch):
    """The partitions that fetches have read."""
    partitions = []

    async def counted(self, target, read=FetchPass.read):
        partitions.append(target.partition)
        return await read(self, target)

    def resumed(self, read, offset, resume=FetchPass.resume):
        is_read = resume(self, read, offset)
        partitions.extend([read.target.partition] * is_read)
        return is_read

    monkeypatch.setattr(FetchPass, "read", counted)
    monkeypatch.setattr(FetchPass, "resume", resumed)
    return partitions


async def write(probe, *partitions):
    for each in partitions:
        assert not (await probe.produce(None, "t", BATCH, partition=each)).error_code


async def delete_records(probe, partition, offset):
    topics = [{"name": "t", "partitions": [{"partition_index": partition, "offset": offset}]}]
    await probe.ask(None, ApiKey.DELETE_RECORDS, 2, topics=topics)


def watchers(broker, partition=0):
    return len(broker.services.partitions.get("t", partition)._waiters._callbacks)


@pytest.mark.parametrize("version", [7, 11, 15])
async def test_only_the_epoch_makes_a_fetch_incremental(broker, version):
    """kafka-go's `Client.Fetch` sends -1 as both id and epoch."""
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic = await WireTopic.create(wire)
        await topic.produce(BATCH)
        consumer = SessionConsumer(wire, "t", topic.topic_id, version=version)
        for session_id in (-1, 0, 7):
            for epoch in (-1, 0, 1):
                found = await consumer.fetch({0: 0}, session_id=session_id, session_epoch=epoch)
                assert found == (NOT_FOUND if epoch == 1 else {0: (1, [0])})
                assert (consumer.response.session_id > 0) == (epoch == 0)


async def test_a_fetch_reads_and_returns_only_partitions_that_changed(probe, consumer, reads):
    assert await consumer.fetch(START) == EMPTY
    reads.clear()
    assert await consumer.fetch() == {}
    task = await waiting(consumer.fetch(**LONG_POLL))
    assert reads == []
    await write(probe, 2)
    assert await answered(task) == {2: (1, [0])}
    assert await consumer.fetch({2: 1}) == {}
    assert await consumer.fetch() == {}
    assert reads == [2]


async def test_a_consumer_that_keeps_up_costs_one_read_for_each_change(
    tmp_path, cluster_metadata, reads
):
    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open(1)
        probe = Probe(cluster.nodes[1].port("PLAINTEXT"), "t")
        await probe.topic(
            partitions=4, configs={"diskless.enable": "true", "diskless.mode": "leader"}
        )
        async with KafkaWire(probe.port) as wire:
            consumer = SessionConsumer(wire)
            assert await consumer.fetch(START) == EMPTY
            await write(probe, 1, 2, 3)
            assert await consumer.fetch() == dict.fromkeys((1, 2, 3), (1, [0]))
            await write(probe, 2)
            reads.clear()
            # Partition 1 is taken, 2 has moved on, and 3 is asked for again.
            assert await consumer.fetch({1: 1, 2: 1}) == {2: (2, [1]), 3: (1, [0])}
            assert sorted(reads) == [2, 3]
            await write(probe, 1)
            assert await consumer.fetch({2: 2, 3: 1}) == {1: (2, [1])}
            assert await consumer.fetch({1: 2, 3: 0}) == {3: (1, [0])}


@pytest.mark.parametrize("version", [12, 15])
async def test_a_changed_topic_is_read_again_and_no_other(broker, probe, consumer, reads, version):
    topic_id = UUID(bytes=broker.view.topic("t").topic_id.raw)
    consumer = SessionConsumer(consumer.wire, "t", topic_id, version=version)
    await consumer.fetch(START)
    reads.clear()
    await Probe(probe.port, "other").topic()
    assert (await consumer.fetch(), reads) == ({}, [])

    change = {"name": "segment.ms", "config_operation": 0, "value": "3600000"}
    resource = {"resource_type": 2, "resource_name": "t", "configs": [change]}
    request = {"resources": [resource], "validate_only": False}
    await consumer.wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)
    await eventually(lambda: "segment.ms" in broker.view.topic("t").configs)
    assert (await consumer.fetch(), sorted(reads)) == ({}, [0, 1, 2, 3])


async def test_a_fetch_without_a_session_does_not_read_idle_partitions_again(
    broker, probe, consumer, reads
):
    consumer.epoch = -1
    assert await consumer.fetch(START) == EMPTY
    reads.clear()
    await write(probe, 1, 3)
    found = await consumer.fetch({3: 0, 2: 0, 1: 0}, max_bytes=1)
    assert list(found.items()) == [(3, (1, [0])), (2, (0, [])), (1, (1, []))]
    assert (reads, consumer.id, watchers(broker)) == ([3, 1], 0, 0)


async def test_partitions_take_turns_at_a_limited_response(probe, consumer):
    await consumer.fetch(START)
    await write(probe, 0, 0, 2, 3)
    assert await consumer.fetch(max_bytes=1) == {0: (2, [0]), 2: (1, []), 3: (1, [])}
    assert await consumer.fetch({0: 1}, max_bytes=1) == {2: (1, [0])}
    assert await consumer.fetch({2: 1}, max_bytes=1) == {3: (1, [0])}
    assert await consumer.fetch({3: 1}, max_bytes=1) == {0: (2, [1])}


async def test_a_failing_remote_read_does_not_starve_other_partitions(
    tmp_path, cluster_metadata, monkeypatch
):
    async def fail(_request):
        raise RemoteStorageUnavailableError("the store is down")

    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open(1)
        node = cluster.nodes[1]
        probe = Probe(node.port("PLAINTEXT"), "t")
        await probe.topic(partitions=2, configs={"remote.storage.enable": "true"})
        await write(probe, 0, 1)
        node.services.partitions.get("t", 0).log.serve_remotely_below(1)
        monkeypatch.setattr(node.services.remote, "read", fail)
        async with KafkaWire(probe.port) as wire:
            consumer, failed = SessionConsumer(wire), {0: "kafka_storage_error"}
            assert await consumer.fetch({0: 0, 1: 0}, max_bytes=1) == {**failed, 1: (1, [])}
            assert await consumer.fetch(max_bytes=1) == failed
            assert (await consumer.fetch(max_bytes=1))[1] == (1, [0])


async def test_a_partition_named_twice_does_not_keep_another_in_the_response(consumer):
    consumer.epoch = -1
    await consumer.fetch({0: 0, 1: 0})
    twice = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1}] * 2
    assert await consumer.fetch(topics=[{"topic": "t", "partitions": twice}]) == {0: (0, [])}


async def test_errors_are_repeated_until_they_end(probe, consumer):
    errors = {1: "offset_out_of_range", 9: "unknown_topic_or_partition"}
    await consumer.fetch(START)
    assert await consumer.fetch({1: 5, 9: 0}) == errors
    assert await answered(consumer.fetch(**LONG_POLL)) == errors
    assert await consumer.fetch({1: 0}, forget=[9]) == {1: (0, [])}
    assert await consumer.fetch(session_epoch=1) == "invalid_fetch_session_epoch"
    assert await consumer.fetch(version=13) == "fetch_session_topic_id_error"
    assert await consumer.fetch() == {}


@pytest.mark.parametrize("epoch", [0, -1])
async def test_idle_partitions_report_a_failed_disk(broker, consumer, epoch):
    consumer.epoch = epoch
    await consumer.fetch(START)
    broker.services.partitions.get("t", 0).log._resources.guard.fail(OSError(errno.EIO, "I/O"))
    assert await consumer.fetch(START) == dict.fromkeys(START, "kafka_storage_error")


async def test_a_session_follows_its_topic_through_deletion(probe, consumer):
    await consumer.fetch(START)
    task = await waiting(consumer.fetch(**LONG_POLL))
    await probe.ask(None, ApiKey.DELETE_TOPICS, 5, topic_names=["t"])
    assert await answered(task) == dict.fromkeys(START, "unknown_topic_or_partition")
    await probe.topic(partitions=4)
    assert await consumer.fetch() == EMPTY


@pytest.mark.parametrize("end", [{"session_epoch": -1}, {"forget": START}])
async def test_a_session_ends_at_once(broker, consumer, end):
    await consumer.fetch(START)
    session_id = consumer.id
    assert await answered(consumer.fetch(**end, **LONG_POLL)) == {}
    assert (consumer.id, watchers(broker)) == (0, 0)
    assert await consumer.fetch(session_id=session_id, session_epoch=2) == NOT_FOUND


async def test_a_session_continues_on_another_connection(broker, probe):
    async with KafkaWire(probe.port) as wire:
        consumer = SessionConsumer(wire)
        await consumer.fetch(START)
    await eventually(lambda: not watchers(broker))
    await write(probe, 3)
    async with KafkaWire(probe.port) as consumer.wire, KafkaWire(probe.port) as wire:
        assert await consumer.fetch() == {3: (1, [0])}
        task = await waiting(consumer.fetch({3: 1}, **LONG_POLL))
        again = SessionConsumer(wire)
        again.id, again.epoch = consumer.id, 1
        assert await again.fetch() == "invalid_fetch_session_epoch"
        again.epoch = 0
        assert await again.fetch({0: 0}) == {0: (0, [])}
        await write(probe, 1)
        assert await answered(task) == {1: (1, [0])}
        assert consumer.id == 0


async def test_a_full_cache_serves_without_sessions_and_evicts_unused_ones(
    broker, probe, consumer, monkeypatch
):
    bound = dataclasses.replace(session_cache.FETCH_SESSION_PARTITIONS, most=12)
    monkeypatch.setattr(session_cache, "FETCH_SESSION_PARTITIONS", bound)
    await consumer.fetch(START)
    async with KafkaWire(probe.port) as wire:
        second = SessionConsumer(wire)
        assert (await second.fetch(START), second.id, watchers(broker)) == (EMPTY, 0, 1)
        assert await consumer.fetch() == {}
        with monkeypatch.context() as later:
            later.setattr(session_cache, "_EVICTABLE_AFTER_S", -1)
            await second.fetch(START)
        assert second.id
        assert await consumer.fetch() == NOT_FOUND
    await eventually(lambda: not watchers(broker))
    consumer.epoch = 0
    await consumer.fetch(START)
    assert consumer.id
    assert await consumer.fetch(dict.fromkeys(range(4, 9), 0)) == NOT_FOUND
    assert not watchers(broker)


async def test_a_name_that_no_topic_can_have_is_not_kept(consumer):
    long = SessionConsumer(consumer.wire, "x" * 250)
    assert (await long.fetch({0: 0}), long.id) == ({0: "unknown_topic_or_partition"}, 0)


async def test_a_throttled_fetch_keeps_its_session_and_loses_no_news(broker, probe, consumer):
    clock = broker.services.quotas.fetch._clock = ManualClock(0)
    await write(probe, 0, 1)
    await set_quota(consumer.wire, {"user": None}, consumer_byte_rate=10)
    await consumer.fetch({1: 1, 2: 0})
    session_id = consumer.id
    task = await waiting(consumer.fetch(**LONG_POLL))
    await eventually(lambda: watchers(broker, 2))
    assert (await probe.fetch(None, "t")).records
    await write(probe, 3, 2)
    assert await answered(task) == {}
    async with KafkaWire(probe.port) as consumer.wire:
        assert await consumer.fetch({3: 1}) == {}
        assert consumer.response.throttle_time
    async with KafkaWire(probe.port) as wire:
        opening = SessionConsumer(wire)
        assert (await opening.fetch(START), opening.id) == ({}, 0)
    clock.now += 3_600_000
    async with KafkaWire(probe.port) as consumer.wire:
        assert await consumer.fetch({2: 1}) == {2: (1, []), 3: (1, [])}
    assert consumer.id == session_id


async def test_each_fetch_of_a_session_is_authorized(start_broker):
    port = (await start_broker(**secure_properties())).port("PLAINTEXT")
    admin, may_read = User(port), acl("alice", "read topic t")
    topic_id = await admin.create("t")
    await admin.set_acls(may_read)
    async with User(port, "alice").connect() as wire, admin.connect() as other:
        consumer = SessionConsumer(wire, topic_id=topic_id, version=17)
        assert await consumer.fetch({0: 0, 1: 0}) == {0: (0, []), 1: (0, [])}
        stranger = SessionConsumer(other, version=17)
        assert await stranger.fetch(session_id=consumer.id, session_epoch=1) == NOT_FOUND
        await stranger.fetch(session_id=consumer.id, session_epoch=-1)
        await admin.set_acls()
        await WireTopic(other, "t", topic_id).produce(BATCH)
        denied = dict.fromkeys((0, 1), "topic_authorization_failed")
        assert await answered(consumer.fetch(**LONG_POLL)) == denied
        await admin.set_acls(may_read)
        assert await consumer.fetch() == {0: (1, [0]), 1: (0, [])}


async def test_a_session_at_a_follower_gets_diskless_records(tmp_path, cluster_metadata):
    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open(2)
        leader = await cluster.create(1, 2, diskless_enable="true", diskless_mode="leader")
        consumer = SessionConsumer((await cluster.connect(2)).wire)
        assert await consumer.fetch({0: 0}, rack_id="z2") == {0: (0, [])}
        for offset in range(2):
            task = await waiting(consumer.fetch({0: offset}, rack_id="z2", **LONG_POLL))
            await leader.produce(BATCH)
            assert await answered(task) == {0: (offset + 1, [offset])}


async def test_a_session_knows_what_a_new_connection_would_be_told(probe, consumer):
    rng, ends = random.Random(1), dict(START)
    positions, known = {0: 0}, await consumer.fetch({0: 0})
    async with KafkaWire(probe.port) as wire:
        sessionless = SessionConsumer(wire, epoch=-1)
        for _ in range(80):
            partition, named, forgotten = rng.randrange(4), {}, []
            match rng.randrange(6):
                case 0 | 1:
                    await write(probe, partition)
                    ends[partition] += 1
                case 2:
                    await delete_records(probe, partition, rng.randint(0, ends[partition]))
                case 3 if partition and positions.pop(partition, None) is not None:
                    forgotten = [partition]
                case _:
                    named = {partition: ends[partition]}
            positions |= named
            known = {key: (value[0], []) for key, value in known.items()}
            known |= await consumer.fetch(named, forget=forgotten)
            async with KafkaWire(probe.port) as new:
                expected = await SessionConsumer(new, epoch=-1).fetch(positions)
            assert {key: known[key] for key in positions} == expected
            assert await sessionless.fetch(positions) == expected
