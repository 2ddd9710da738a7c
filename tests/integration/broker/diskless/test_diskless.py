"""Diskless topics over the Kafka protocol."""

import asyncio
import datetime
import subprocess
from contextlib import closing
from functools import partial
from itertools import takewhile

import confluent_kafka
import pytest
from aquifer_broker.cluster.topic_kind import Sequencer
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.record_batch import iter_batches, validate_crc
from aquifer_core.journal.placeholder import PLACEHOLDER_BYTES, coordinates_of, is_placeholder
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.logs import NOW_MS, client_batch
from fixtures.broker.node import bootstrap
from fixtures.broker.replicated_brokers import produce, receive_produce, send_produce
from fixtures.broker.tracing import trace_brokers
from fixtures.clients import kafka_clients
from fixtures.clients.kafka_clients import in_thread, kafka
from fixtures.clients.wire_topic import WireTopic
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

OK = ErrorCode.none


@pytest.fixture
async def cluster(tmp_path, cluster_metadata, request, monkeypatch):
    # Even the few bytes of these tests go to files.
    monkeypatch.setattr("aquifer_broker.diskless.reads.cache._MEMORY_BYTES", 0)
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(getattr(request, "param", 3))
        yield brokers


def with_brokers(count):
    return pytest.mark.parametrize("cluster", [count], indirect=True)


@pytest.fixture
def store_responds(cluster, monkeypatch):
    """Uploads of broker 1 wait for this event."""
    store, event = (
        cluster.nodes[1].services.wal_writers[Sequencer.LEADER]._uploads._store,
        asyncio.Event(),
    )

    async def held_put(*args, put=store.put):
        await event.wait()
        await put(*args)

    monkeypatch.setattr(store, "put", held_put)
    monkeypatch.setattr("aquifer_broker.diskless.writer._PUT_TIMEOUT_S", 120)
    return event


async def consume(cluster, count, **settings):
    read = partial(kafka_clients.consume, commit=False, check_crcs=True, **settings)
    return [each.value() for each in await in_thread(read, bootstrap(cluster.nodes[1]), "t", count)]


def uploaders(cluster):
    batches = filter(is_placeholder, iter_batches(cluster.log_bytes(1)))
    return [coordinates_of(each).file.broker_id for each in batches]


async def test_stock_client_reads_from_wal_files_then_from_tiered_segments(cluster):
    """DL-7, DL-20, DL-37, DL-51."""
    topic = await cluster.create(1, 2, 3, diskless_enable="true", diskless_mode="leader")
    values = [b"record %d" % n * 50 for n in range(300)]
    write = partial(
        kafka_clients.produce,
        client_id="app,diskless_az=z2",
        compression_type="zstd",
        batch_num_messages=50,
        enable_idempotence=True,
    )
    assert await in_thread(write, bootstrap(cluster.nodes[1]), "t", values) == list(range(300))
    assert set(uploaders(cluster)) == {2}
    assert len(cluster.log_bytes(3)) == len(uploaders(cluster)) * PLACEHOLDER_BYTES
    assert await consume(cluster, 300, client_id="diskless_az=z2") == values
    assert await consume(cluster, 300, client_rack="z3") == values
    for node_id in "23":
        assert list((cluster.root / node_id / "diskless.cache").rglob("*.log"))
    await cluster.alter("segment.ms", "1")
    await cluster.alter("local.retention.bytes", "0")
    await cluster.fence()
    await eventually(lambda: not cluster.log_bytes(1) and not cluster.log_bytes(2))
    assert await consume(cluster, 300, client_id="diskless_az=z2") == values
    assert (await topic.offset(0)).offset == 0
    assert (await topic.offset(-5)).offset == 299


async def test_any_broker_takes_a_mixed_request_and_an_invalid_batch_fails_alone(cluster):
    """DL-1, DL-3, DL-11, DL-28."""
    leader = await cluster.create(1, 2, diskless_enable="true", diskless_mode="leader")
    outsider = await cluster.connect(3)
    await WireTopic.create(outsider.wire, "classic", replicas=(3,))
    await eventually(lambda: cluster.nodes[3].services.partitions.get("classic", 0).is_leader)
    await cluster.manager.aclose()
    await cluster.zone_storage.aclose()
    good = client_batch()
    assert await produce(outsider, good) == (OK, 0)
    parts = [
        ("t", 0, good[:-1] + b"x", ErrorCode.corrupt_message),
        ("t", 0, cluster.log_bytes(1), ErrorCode.invalid_record),
        ("classic", 0, cluster.log_bytes(1), ErrorCode.invalid_record),
        ("t", 0, client_batch(value=bytes(2 << 20)), ErrorCode.message_too_large),
        ("t", 1, good, ErrorCode.unknown_topic_or_partition),
        ("t", 0, good, OK),
        ("classic", 0, good, OK),
    ]
    for chosen in (parts[:4], parts):
        topics = [
            {"name": name, "partition_data": [{"index": index, "records": records}]}
            for name, index, records, _ in chosen
        ]
        request = {"acks": -1, "timeout": datetime.timedelta(seconds=50), "topic_data": topics}
        response = await outsider.wire.ask(ApiKey.PRODUCE, 9, request)
        assert [each.partition_responses[0].error_code for each in response.responses] == [
            each[-1] for each in chosen
        ]
    await leader.send_fetch(0, min_bytes=10_000, max_wait_ms=100_000)
    await send_produce(outsider, client_batch(value=bytes(10_000)), acks=0)
    fetched = (await leader.wire.receive(ApiKey.FETCH, 12)).responses[0].partitions[0]
    assert [each.base_offset for each in iter_batches(fetched.records)] == [0, 1, 2]


@with_brokers(2)
async def test_replica_in_the_zone_stands_in_for_the_leader(cluster):
    """DL-34, DL-36, DL-51."""
    await cluster.create(
        1, 2, diskless_enable="true", diskless_mode="leader", message_timestamp_type="LogAppendTime"
    )
    topic = await cluster.connect(2)
    for client_id, expected in (("app", 1), ("diskless_az=z3", 1), ("a,diskless_az=z2,b", 2)):
        topic.wire.client_id = client_id
        response = await topic.wire.ask(ApiKey.METADATA, 1, {"topics": [{"name": "t"}]})
        assert response.topics[0].partitions[0].leader_id == expected
    assert await produce(topic, client_batch(3)) == (OK, 0)
    (batch,) = iter_batches(
        (await topic.fetch(0, version=4, min_bytes=1, max_wait_ms=50_000)).records
    )
    validate_crc(batch)
    assert (await topic.offset(-3)).timestamp == batch.max_timestamp_ms != NOW_MS
    assert (await topic.offset(-1, version=1)).offset == 3
    wanted = [{"topic": "t", "partitions": [{"partition": 0, "leader_epoch": 0}]}]
    response = await topic.wire.ask(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, {"topics": wanted})
    assert response.topics[0].partitions[0].end_offset == 3
    assert (await topic.delete_records(1)).low_watermark == 1

    async def is_out_of_range(offset):
        return (await topic.fetch(offset)).error_code is ErrorCode.offset_out_of_range

    assert await is_out_of_range(0)
    await eventually(partial(is_out_of_range, 4))  # the replica waits only briefly for the leader


async def test_stock_clients_follow_switches_both_ways_within_one_leader_epoch(cluster):
    """DL-50."""
    await cluster.create(1, 2, 3)
    address, values = bootstrap(cluster.nodes[1]), []
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": address,
            "client.id": "diskless_az=z2",
            "enable.idempotence": True,
            "topic.metadata.refresh.interval.ms": 200,
            "metadata.max.age.ms": 60_000,
        }
    )

    def send_and_check(is_diskless):
        values.append(b"%d" % len(values))
        producer.produce("t", values[-1])
        *_, last = iter_batches(cluster.log_bytes(1))
        return is_placeholder(last) == is_diskless and (
            not is_diskless or uploaders(cluster)[-1] == 2
        )

    def read_to_end():
        consumer = kafka.KafkaConsumer(
            "t",
            bootstrap_servers=address,
            client_id="diskless_az=z3",
            auto_offset_reset="earliest",
            metadata_max_age_ms=300,
            consumer_timeout_ms=60_000,
        )
        with closing(consumer):
            return list(takewhile(b"end".__ne__, (each.value for each in consumer)))

    assert await cluster.alter("diskless.mode", "leader") is OK
    reading = asyncio.create_task(in_thread(read_to_end))
    for setting in ("false", "true", "false", "true", None):
        assert await cluster.alter("diskless.enable", setting) is OK
        await eventually(partial(send_and_check, setting == "true"))
    producer.produce("t", b"end")
    assert await in_thread(producer.flush, 60) == 0
    assert await reading == values
    assert cluster.partition(1).leader_epoch == 0
    for path in cluster.log(2).directory.glob("*.log"):
        assert len(set(map(is_placeholder, iter_batches(path.read_bytes())))) == 1
    assert await cluster.alter("remote.log.copy.disable", "true") is ErrorCode.invalid_config


@with_brokers(1)
async def test_a_connection_has_many_small_requests_in_flight_up_to_a_limit(
    cluster, store_responds, monkeypatch
):
    monkeypatch.setattr("aquifer_broker.protocol.listener.server.MAX_PENDING_WEIGHT", 150)
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    buffer = cluster.nodes[1].services.wal_writers[Sequencer.LEADER].buffer
    await send_produce(topic, client_batch())
    per_batch = await eventually(lambda: buffer.used)
    for _ in range(199):
        await send_produce(topic, client_batch())
    await eventually(lambda: buffer.used == 150 * per_batch)
    store_responds.set()
    assert [await receive_produce(topic) for _ in range(200)] == [(OK, n) for n in range(200)]


@with_brokers(1)
async def test_failed_upload_is_retriable_and_closes_a_connection_without_acks(
    cluster, store_responds, monkeypatch
):
    """DL-11, DL-54."""
    monkeypatch.setattr("aquifer_broker.diskless.writer._PUT_TIMEOUT_S", 0.01)
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    assert await produce(topic, client_batch()) == (ErrorCode.not_leader_or_follower, -1)
    await send_produce(topic, client_batch(), acks=0)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await produce(topic, client_batch())
    assert cluster.log(1).log_end_offset == 0


@with_brokers(1)
async def test_classic_batch_waits_for_the_connections_diskless_batches(cluster, store_responds):
    """DL-50."""
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    await send_produce(topic, client_batch())
    await eventually(lambda: cluster.nodes[1].services.wal_writers[Sequencer.LEADER].buffer.used)
    admin = await cluster.connect(1)
    await cluster.alter("diskless.enable", "false")
    await send_produce(topic, client_batch())
    assert await produce(admin, client_batch()) == (OK, 0)
    store_responds.set()
    assert [await receive_produce(topic) for _ in range(2)] == [(OK, 1), (OK, 2)]


@with_brokers(1)
async def test_delete_records_retention_and_deletion_release_files_and_cache(cluster):
    """DL-39, DL-41."""
    topic = await cluster.create(
        1, diskless_enable="true", diskless_mode="leader", segment_bytes="25000"
    )
    log, cache = cluster.log(1), cluster.root / "1" / "diskless.cache"
    for _ in range(2):
        await produce(topic, client_batch(2, value=bytes(5000)))
    assert len(log.diskless.references()) == 2
    await topic.delete_records(3)
    await eventually(lambda: len(log.diskless.references()) == 1)
    for _ in range(5):
        await produce(topic, client_batch(2, value=bytes(5000)))
    await eventually(lambda: log.diskless.released_offset == 12)
    await cluster.alter("retention.bytes", "25000")
    await eventually(lambda: log.log_start_offset == 8)
    await eventually(lambda: list(cache.iterdir()))
    await cluster.metadata.delete_topics(["t"])
    await eventually(lambda: not list(cache.iterdir()))


@with_brokers(2)
async def test_one_trace_covers_produce_put_commit_and_replication(cluster, monkeypatch):
    exporter = trace_brokers(monkeypatch)
    await cluster.create(1, 2, diskless_enable="true", diskless_mode="leader")
    await produce(await cluster.connect(2), client_batch())
    names = {"diskless/produce", "diskless/put", "broker/COMMIT_BATCHES", "diskless/replicate"}
    await eventually(lambda: names <= {each.name for each in exporter.get_finished_spans()})
    assert (
        len({each.context.trace_id for each in exporter.get_finished_spans() if each.name in names})
        == 1
    )


@pytest.mark.wide
@with_brokers(1)
async def test_kafka_dump_log_accepts_a_materialised_segment(kafka_installation, cluster):
    """DL-33."""
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    for value in (b"first", b"second"):
        await produce(topic, client_batch(2, value=value))
    log, files = cluster.log(1), cluster.root / f"{0:020}.log"
    await log.roll_active()
    async with log.segment_data(0) as data:
        files.write_bytes(b"".join([each async for each in data.log_segment.chunks()]))
    package = "kafka.tools" if kafka_installation.release < (4, 3) else "org.apache.kafka.tools"
    command = kafka_installation.argv(
        f"{package}.DumpLogSegments", "--print-data-log", "--files", files
    )
    output = (await in_thread(subprocess.check_output, command)).decode()
    assert (output.count("isvalid: true"), output.count("payload: second")) == (2, 2)
