"""Transactions on broker nodes, in both protocol versions."""

import asyncio
import copy
from contextlib import closing
from dataclasses import replace

import pytest
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.transactions.transitions import LAST_EPOCH
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.cluster_metadata.transactions import TransactionPhase
from aquifer_core.errors import ConcurrentUpdateError
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from fixtures.apache_kafka.differential import Probe
from fixtures.broker.node import bootstrap
from fixtures.broker.node_cluster import NodeCluster
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.wire_transactions import WireProducer, id_coordinated_by, read_committed
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

both_protocols = pytest.mark.parametrize("protocol", [1, 2])


async def create(node, name, *replicas):
    await node.services.metadata.create_topics([NewTopic(name=name, assignments={0: replicas})])


async def new_producer(node, key="x\0'", protocol=1, **options):
    producer = WireProducer(node.port("PLAINTEXT"), key, protocol)
    assert await producer.init(**options) is ErrorCode.none
    return producer


@pytest.fixture
async def node(tmp_path, metadata_server):
    cluster = NodeCluster(tmp_path, metadata_server.port)
    await cluster.start(1)
    yield cluster.any
    await cluster.stop(1)


async def test_librdkafka_commits_aborts_and_is_fenced_across_brokers(node_cluster):
    await create(node_cluster.any, "u", 2, 3)
    await node_cluster.create(1, 2, 3)
    client = {"bootstrap.servers": node_cluster.bootstrap, "log_level": 0}
    key = id_coordinated_by(3)

    def run():
        def write(value):
            producer.begin_transaction()
            for topic in "tu":
                producer.produce(topic, b"%d" % value)
            producer.send_offsets_to_transaction(
                [TopicPartition("t", 0, value)], consumer.consumer_group_metadata(), 60
            )
            assert producer.flush(60) == 0

        with closing(Consumer(client | {"group.id": id_coordinated_by(1)})) as consumer:
            producer = Producer(client | {"transactional.id": key})
            producer.init_transactions(60)
            for value in range(6):
                write(value)
                (producer.abort_transaction if value % 2 else producer.commit_transaction)(60)
            write(6)
            Producer(client | {"transactional.id": key}).init_transactions(60)
            with pytest.raises(KafkaException, match="FENCED"):
                producer.commit_transaction(60)
            return consumer.committed([TopicPartition("t", 0)], 60)[0].offset

    assert await in_thread(run) == 4
    for topic in "tu":
        assert await read_committed(node_cluster.bootstrap, topic) == [b"0", b"2", b"4"]


@pytest.mark.parametrize("protocol", [pytest.param(1, marks=pytest.mark.wide), 2])
async def test_a_new_coordinator_completes_a_prepared_transaction(node_cluster, protocol):
    cluster = node_cluster
    await create(cluster.any, "u", 2)
    await cluster.create(1)
    producer = await new_producer(cluster.nodes[1], id_coordinated_by(3), protocol)
    for topic in "tu":
        await producer.send(topic, b"a")
    assert not await producer.send_offset(id_coordinated_by(1), "t", 5)
    await cluster.stop(2)
    assert not await producer.end(commit=True)
    await producer.until_state("PrepareCommit")

    await cluster.stop(3)
    await cluster.start(2)
    await producer.until_state("CompleteCommit")
    await producer.send("t", b"b")
    late = await producer.write_marker("t", commit=False, coordinator_epoch=0)

    assert late is ErrorCode.transaction_coordinator_fenced
    assert await producer.offset(id_coordinated_by(1), "t") == 5
    for topic in "tu":
        assert await read_committed(cluster.bootstrap, topic) == [b"a"]


async def test_offsets_are_unstable_until_the_decision(node):
    await create(node, "t", 1)
    producer = await new_producer(node)
    assert await producer.send_offset("g\0", "t", 1, add=False) is ErrorCode.invalid_txn_state
    for offset, commit, before in ((3, True, -1), (7, False, 3)):
        assert not await producer.send_offset("g\0", "t", offset)
        assert await producer.offset("g\0", "t") is ErrorCode.unstable_offset_commit
        assert await producer.offset("g\0", "t", stable=False) == before
        assert not await producer.end(commit=commit)
        assert await producer.offset("g\0", "t") == 3


async def test_a_replaced_coordinator_neither_writes_nor_responds_from_its_cache(node):
    await create(node, "t", 1)
    producer = await new_producer(node)
    await producer.send("t", b"a")
    assert not await producer.end(commit=True)
    await producer.until_state("CompleteCommit")
    await node.services.transactions.coordinator.sweep()
    log, key = node.services.metadata.transactions, producer.transactional_id
    before = await log.get(key)
    assert before.phase is TransactionPhase.COMPLETE_COMMIT

    taken = await log.acquire(key, node.services.placement.coordination(key))
    assert taken.coordinator_epoch == before.coordinator_epoch + 1
    with pytest.raises(ConcurrentUpdateError):
        await log.put(before)
    await log.put(replace(taken, phase=TransactionPhase.COMPLETE_ABORT))
    assert await producer.end(commit=True) is ErrorCode.invalid_txn_state


async def test_only_idle_ids_expire(node):
    await create(node, "t", 1)
    idle, busy = await new_producer(node, "idle"), await new_producer(node, "busy")
    await busy.send("t", b"a")
    log = node.services.metadata.transactions
    await log.expire(1)
    assert await log.get("idle")
    await log.expire(2**62)
    assert await idle.add("t") is ErrorCode.invalid_producer_id_mapping
    assert not await busy.end(commit=True)


@both_protocols
async def test_a_producer_recovers_from_a_timeout(start_broker, protocol):
    node = await start_broker(transaction_abort_timed_out_transaction_cleanup_interval_ms="20")
    await create(node, "t", 1)
    producer = await new_producer(node, protocol=protocol, timeout_ms=1)
    assert not await producer.add("t")
    await producer.until_state("CompleteAbort")

    assert await producer.produce("t", b"late") is ErrorCode.invalid_producer_epoch
    assert await producer.end(commit=True) is ErrorCode.producer_fenced
    assert not await producer.init()
    await producer.send("t", b"a")
    assert not await producer.end(commit=True)
    await producer.until_state("CompleteCommit")
    assert await read_committed(bootstrap(node), "t") == [b"a"]


async def test_a_marker_between_verification_and_append_rejects_the_batch(broker, monkeypatch):
    """DL-44"""
    await create(broker, "t", 1)
    producer = await new_producer(broker)
    await producer.send("t", b"a")
    log = broker.services.logs.get("t", 0)
    origins, append = [], log.append

    async def note_append(records, *, origin, **options):
        origins.append(origin)
        return await append(records, origin=origin, **options)

    monkeypatch.setattr(log, "append", note_append)
    # Holds both appends back, the marker first. Background work may wait for this lock too.
    async with log._restructuring:
        assert not await producer.end(commit=False)
        await eventually(lambda: AppendOrigin.COORDINATOR in origins)
        late = asyncio.create_task(producer.produce("t", b"late"))
        await eventually(lambda: AppendOrigin.CLIENT in origins)
    assert await late is ErrorCode.invalid_txn_state
    assert log.last_stable_offset == log.log_end_offset == 2


async def test_a_batch_cannot_overtake_one_that_failed_verification(broker):
    await create(broker, "t", 1)
    producer = await new_producer(broker)
    assert await producer.produce("t", b"first") is ErrorCode.invalid_txn_state
    assert not await producer.add("t")
    ahead = copy.deepcopy(producer)
    ahead.sequences["t", ahead.producer_id, ahead.epoch] = 1
    assert await ahead.produce("t", b"second") is ErrorCode.out_of_order_sequence_number
    assert not await producer.produce("t", b"first")
    assert not await ahead.produce("t", b"second")


async def test_an_exhausted_epoch_moves_to_a_new_producer_id(broker, cluster_metadata):
    await create(broker, "t", 1)
    producer = await new_producer(broker, "x", protocol=2)
    state = await cluster_metadata.transactions.get("x")
    await cluster_metadata.transactions.put(
        replace(state, producer=state.producer._replace(epoch=LAST_EPOCH))
    )
    producer.epoch = LAST_EPOCH
    await producer.send("t", b"a")
    retry = copy.copy(producer)
    assert not await producer.end(commit=True)
    assert not await retry.end(commit=True)

    assert retry.identity == producer.identity
    assert (producer.epoch, producer.producer_id != state.producer.producer_id) == (0, True)
    await producer.send("t", b"b")
    assert await read_committed(bootstrap(broker), "t") == [b"a"]


async def test_a_recreated_topic_gets_neither_marker_nor_offset(node):
    await create(node, "t", 1)
    producer = await new_producer(node)
    await producer.send("t", b"a")
    assert not await producer.send_offset("g", "t", 1)
    probe = Probe(producer.port, "t")
    await probe.ask(None, ApiKey.DELETE_TOPICS, 4, topic_names=["t"])
    await probe.topic()
    assert not await producer.end(commit=True)
    await producer.until_state("CompleteCommit")
    assert node.services.logs.get("t", 0).log_end_offset == 0
    assert await producer.offset("g", "t") == -1
