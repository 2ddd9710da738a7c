"""Replication between broker nodes, as Kafka clients see it."""

import asyncio
import datetime

import pytest
from aquifer_broker.config.keys.replication_keys import RACK_AWARE_SELECTOR
from aquifer_broker.log.dirs.checkpoints import DirCheckpoints
from aquifer_broker.log.errors import TooManyOpenFilesError
from aquifer_broker.peers.messages import REQUEST_HEADER, RequestKind
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT
from confluent_kafka import Producer
from fixtures.broker.cluster_steps import stop, stored_broker, stored_partition
from fixtures.broker.logs import client_batch
from fixtures.broker.node import bootstrap
from fixtures.broker.replicated_brokers import (
    ReplicatedBrokers,
    produce,
    receive_produce,
    send_produce,
)
from fixtures.polling import eventually
from fixtures.tls_authority import Authority
from kio.schema.errors import ErrorCode

OK = ErrorCode.none


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    async with ReplicatedBrokers(tmp_path, cluster_metadata) as brokers:
        yield brokers


async def fetch_v17(topic, offset, **fields):
    partitions = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
    request = {
        "max_wait": datetime.timedelta(0),
        "min_bytes": 0,
        "topics": [{"topic_id": topic.topic_id, "partitions": partitions}],
        "forgotten_topics_data": [],
        **fields,
    }
    return (await topic.wire.ask(ApiKey.FETCH, 17, request)).responses[0].partitions[0]


async def test_produces_are_pipelined_and_answered_in_order(cluster):
    await cluster.start(1)
    await cluster.register_silent(2)
    topic = await cluster.create(1, 2)
    for acks in (-1, 1, 5, -1):
        await send_produce(topic, client_batch(), acks=acks)
    await topic.send_fetch(0)
    await eventually(lambda: cluster.log(1).log_end_offset == 3)
    assert cluster.log(1).high_watermark == 0

    await stop(cluster.metadata, 2)

    responses = [await receive_produce(topic) for _ in range(4)]
    assert responses == [(OK, 0), (OK, 1), (ErrorCode.invalid_required_acks, -1), (OK, 2)]
    fetched = await topic.wire.receive(ApiKey.FETCH, 12)
    assert fetched.responses[0].partitions[0].records == cluster.log_bytes(1)


async def test_deposed_leader_fails_pending_produces(cluster):
    await cluster.start(1)
    await cluster.register_silent(2)
    topic = await cluster.create(1, 2)
    assert await produce(topic, client_batch(), timeout_s=0.01) == (ErrorCode.request_timed_out, -1)
    await send_produce(topic, client_batch())
    await eventually(lambda: cluster.log(1).log_end_offset == 2)

    await stop(cluster.metadata, 1)

    assert await receive_produce(topic) == (ErrorCode.not_leader_or_follower, -1)


async def test_nothing_is_committed_below_min_insync_replicas(cluster):
    await cluster.start(1)
    await cluster.register_silent(2)
    topic = await cluster.create(1, 2, min_insync_replicas="2")
    await send_produce(topic, client_batch())
    await eventually(lambda: cluster.log(1).log_end_offset == 1)
    await stop(cluster.metadata, 2)

    assert await receive_produce(topic) == (ErrorCode.not_enough_replicas_after_append, -1)
    assert await produce(topic, client_batch()) == (ErrorCode.not_enough_replicas, -1)
    assert await produce(topic, client_batch(), acks=1) == (OK, 1)

    await cluster.stop(1)
    await cluster.start(1)
    topic = await cluster.leader(1)
    assert (await topic.fetch(0)).high_watermark == 0
    assert (await topic.offset(-1)).error_code is ErrorCode.offset_not_available

    await topic.send_fetch(0, min_bytes=2 * len(client_batch()), max_wait_ms=600_000)
    await cluster.start(2)
    fetched = await topic.wire.receive(ApiKey.FETCH, 12)
    assert fetched.responses[0].partitions[0].records == cluster.log_bytes(1)


async def test_min_insync_replicas_is_capped_also_while_replicas_are_added(cluster):
    await cluster.start(1)
    await cluster.register_silent(2)
    topic = await cluster.create(1, min_insync_replicas="2")
    assert await produce(topic, client_batch()) == (OK, 0)
    await cluster.metadata.reassign({("t", 0): (1, 2)})
    await eventually(lambda: cluster.partition(1).followers)
    assert await produce(topic, client_batch()) == (OK, 1)


async def test_lagging_follower_leaves_the_isr(cluster):
    await cluster.start(1, replica_lag_time_max_ms="100", replica_fetch_wait_max_ms="50")
    await cluster.register_silent(2)
    topic = await cluster.create(1, 2)
    assert await produce(topic, client_batch()) == (OK, 0)
    assert (await stored_partition(cluster.metadata)).isr == (1,)


async def test_librdkafka_resumes_after_every_lease_has_expired(cluster):
    await cluster.start(1)
    await cluster.create(1)
    producer = Producer({"bootstrap.servers": bootstrap(cluster.nodes[1])})
    producer.produce("t", b"before")
    assert await asyncio.to_thread(producer.flush, 60) == 0

    await stop(cluster.metadata, 1)
    await eventually(lambda: not cluster.partition(1).is_leader)
    described = await asyncio.to_thread(producer.list_topics, "t", 60)
    await cluster.metadata.register_broker(await stored_broker(cluster.metadata, 1))

    producer.produce("t", b"after")
    assert await asyncio.to_thread(producer.flush, 60) == 0
    assert cluster.log(1).log_end_offset == 2
    assert (list(described.brokers), described.topics["t"].partitions[0].leader) == ([1], -1)


async def test_former_leader_truncates_what_was_not_replicated(cluster):
    await cluster.start(1, 2)
    topic = await cluster.create(1, 2, unclean_leader_election_enable="true")
    await produce(topic, client_batch())
    await cluster.stop(2)
    await produce(topic, client_batch(3, value=b"lost"))
    await cluster.stop(1)
    await cluster.start(2)
    topic = await cluster.leader(2)
    assert await produce(topic, client_batch(5, value=b"kept")) == (OK, 1)

    await cluster.start(1)

    await cluster.until_isr(1, 2)
    assert cluster.log_bytes(1) == cluster.log_bytes(2)


async def test_intact_isr_works_while_metadata_is_unavailable(cluster):
    await cluster.start(1, 2, 3)
    topic = await cluster.create(1, 2, 3, min_insync_replicas="3")
    cluster.metadata.available = False
    await eventually(lambda: cluster.metadata.refused_calls >= 3)

    request = {"transactional_id": None, "transaction_timeout": datetime.timedelta(0)}
    assert (await topic.wire.ask(ApiKey.INIT_PRODUCER_ID, 4, request)).error_code is OK
    assert await produce(topic, client_batch()) == (OK, 0)
    assert (await topic.fetch(0)).records == cluster.log_bytes(3)
    cluster.metadata.available = True


@pytest.mark.parametrize("listener", ["PLAINTEXT", INTER_BROKER_ENDPOINT])
async def test_clients_cannot_act_as_brokers(cluster, listener):
    await cluster.start(1)
    await cluster.register_silent(2)
    await produce(await cluster.create(1, 2), client_batch(), acks=1)
    topic = await cluster.connect(1, listener)
    state = {
        "replica_id": 2,
        "replica_epoch": (await stored_broker(cluster.metadata, 2)).broker_epoch,
    }

    for result in (
        await topic.fetch(0, replica_id=2),
        await fetch_v17(topic, 1, replica_state=state),
    ):
        assert (result.error_code, result.records) == (ErrorCode.cluster_authorization_failed, b"")
    assert (await topic.offset(-1, replica_id=2)).offset == 0
    await topic.wire.send_bytes(REQUEST_HEADER.pack(RequestKind.INTERRUPT_FETCH, 0, 1, 0, 0))
    with pytest.raises(asyncio.IncompleteReadError):
        await topic.wire.receive_bytes()


async def test_delete_records_reaches_live_and_returning_followers(cluster):
    await cluster.start(1, 2, 3)
    topic = await cluster.create(1, 2, 3)
    await cluster.stop(3)
    for _ in range(3):
        await produce(topic, client_batch(4))

    assert (await topic.delete_records(6)).low_watermark == 6
    assert cluster.log(2).log_start_offset == 6
    checkpoint = cluster.log(2).directory.parent / "log-start-offset-checkpoint"
    assert "t 0 6" in checkpoint.read_text().splitlines()

    await cluster.start(3)
    await cluster.until_isr(1, 2, 3)
    assert (cluster.log(3).log_start_offset, cluster.log(3).log_end_offset) == (6, 12)


async def test_a_follower_confirms_a_log_start_only_once_it_is_on_its_disk(cluster, monkeypatch):
    await cluster.start(1, 2)
    topic = await cluster.create(1, 2)
    await produce(topic, client_batch(4))
    checkpoint = cluster.log(2).directory.parent / "log-start-offset-checkpoint"
    save = DirCheckpoints.save

    def fail_on_follower(checkpoints):
        if checkpoints._path == checkpoint.parent:
            raise TooManyOpenFilesError("no descriptor is free")
        save(checkpoints)

    with monkeypatch.context() as patch:
        patch.setattr(DirCheckpoints, "save", fail_on_follower)
        refused = await topic.delete_records(2, datetime.timedelta(seconds=1))
    assert refused.error_code is ErrorCode.request_timed_out

    assert (await topic.delete_records(2)).low_watermark == 2
    assert "t 0 2" in checkpoint.read_text().splitlines()


async def test_consumer_is_sent_to_the_follower_in_its_rack(cluster):
    for node_id, rack in ((1, "a"), (2, "b")):
        await cluster.start(node_id, broker_rack=rack, replica_selector_class=RACK_AWARE_SELECTOR)
    leader = await cluster.create(1, 2)
    await produce(leader, client_batch())

    for rack, preferred in (("a", -1), ("b", 2), ("c", -1), ("", -1)):
        result = await fetch_v17(leader, 0, rack_id=rack)
        assert (result.preferred_read_replica, bool(result.records)) == (preferred, preferred < 0)
    follower = await cluster.connect(2)
    assert (await follower.fetch(0, min_bytes=1, max_wait_ms=50_000)).records == cluster.log_bytes(
        1
    )
    assert (await follower.fetch(9)).error_code is ErrorCode.not_leader_or_follower
    assert (await follower.fetch(0, version=10)).error_code is ErrorCode.not_leader_or_follower


async def test_brokers_replicate_over_a_named_listener_with_mutual_tls(cluster, tmp_path):
    authority = Authority()
    pair = authority.issue()
    (tmp_path / "ca.pem").write_bytes(authority.certificate)
    (tmp_path / "broker.pem").write_bytes(pair.key + pair.certificate)
    await cluster.start(
        1,
        2,
        listeners="PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0",
        inter_broker_listener_name="ssl",
        ssl_keystore_location=str(tmp_path / "broker.pem"),
        ssl_truststore_location=str(tmp_path / "ca.pem"),
        ssl_client_auth="required",
    )
    topic = await cluster.create(1, 2, min_insync_replicas="2")

    assert await produce(topic, client_batch(value=b"x" * 500_000)) == (OK, 0)
    assert set(cluster.nodes[1].servers) == {"PLAINTEXT", "SSL"}


async def test_batches_behind_a_refused_one_are_retriable_until_the_gap_is_real(cluster):
    await cluster.start(1)
    await cluster.register_silent(2)
    topic = await cluster.create(1, 2, min_insync_replicas="2")
    await stop(cluster.metadata, 2)
    refused = ErrorCode.not_enough_replicas

    async def send(sequence, acks=1):
        batch = client_batch(producer_id=7, epoch=0, sequence=sequence)
        return (await topic.produce(batch, acks=acks)).error_code

    async def below_min_isr():
        return await send(0, acks=-1) is refused

    assert await send(0) is OK
    await eventually(below_min_isr)
    assert await send(1, acks=-1) is refused
    # acks=1 passes the ISR check, like a request that arrives just after the ISR has expanded.
    assert [await send(2), await send(3)] == [refused, refused]
    assert await send(2) is ErrorCode.out_of_order_sequence_number
    assert [await send(each) for each in (1, 2, 3)] == [OK] * 3
    assert cluster.log(1).log_end_offset == 4
