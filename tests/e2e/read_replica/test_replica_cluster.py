"""A read replica of two brokers beside stateless brokers: its refusals, its clients, its commands and its outages."""

import asyncio
import io
import socket
import time

import grpc
import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_HEADER
from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.read_replica import ReadReplica, ReplicaSettings
from aquifer_standalone.stack import BUCKET, STATELESS
from confluent_kafka import KafkaError, KafkaException
from fixtures.apache_kafka.differential import Probe, new_topic
from fixtures.broker.logs import client_batch
from fixtures.clients.bearer_login import ACCEPTED, oauth_properties, verdict
from fixtures.clients.kafka_traffic import (
    Puller,
    Record,
    consume_with_kafka_python,
    produce,
    records_of,
)
from fixtures.clients.tokens import SigningKey, key_set
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.http_stub import http_stub
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import running_console
from fixtures.stack.read_replica import (
    EARLIEST,
    LATEST,
    LATEST_TIERED,
    SETTLE_S,
    Served,
    assert_same_as_source,
    command_of,
    running_replica,
    start_replica,
)
from fixtures.stack.replica_source import SMALL_SEGMENTS, SourceTopic
from fixtures.stack.suite import assert_nothing_unforeseen, quick_settings, running_suite
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.timeout(600)

SEGMENTS = {"segment_bytes": "65536", "segment_index_bytes": "1048576", "segment_ms": "1000"}
MAX_TIMESTAMP = -3


@pytest.fixture(scope="module")
def suite(request, tmp_path_factory):
    settings = quick_settings(
        tmp_path_factory.mktemp("source"),
        coordinators=1,
        broker=dict(STATELESS),
        metadata={"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000"},
    )
    with running_suite(settings) as running:
        yield running
        if not request.session.testsfailed:
            assert_nothing_unforeseen(running, ["never retrieved", "[critical", "Traceback"])


@pytest.fixture(scope="module")
def replica(suite):
    return start_replica(suite, brokers=2)


@pytest.fixture
async def topic(suite, replica):
    """With 200 records that the replica serves, as `records`."""
    made = await SourceTopic(suite.bootstrap, replica).create(**SEGMENTS)
    made.records = await add(made, records_of(200))
    return made


async def add(topic, records):
    written = await asyncio.to_thread(produce, topic.bootstrap, topic.topic, records)
    await topic.copy.until_offset(LATEST, written[-1].offset + 1)
    return written


async def test_changes_are_refused_with_the_reason_and_are_not_retried(topic, replica):
    name, probe = topic.topic, await topic.copy.leader()
    refusals = [
        await probe.produce(None, name, client_batch()),
        *(await probe.ask(None, ApiKey.CREATE_TOPICS, 7, topics=[new_topic("new")])).topics,
        *(await probe.ask(None, ApiKey.DELETE_TOPICS, 5, topic_names=[name])).responses,
        *(
            await probe.ask(
                None, ApiKey.DELETE_TOPICS, 6, topics=[{"name": name, "topic_id": None}]
            )
        ).responses,
        *(
            await probe.ask(
                None,
                ApiKey.CREATE_PARTITIONS,
                3,
                topics=[{"name": name, "count": 2, "assignments": None}],
                validate_only=False,
            )
        ).results,
        await probe.ask(None, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, topics=[]),
        await probe.ask(
            None, ApiKey.SHARE_GROUP_HEARTBEAT, 1, group_id="g", member_id="m", member_epoch=0
        ),
    ]
    for each in refusals:
        assert (each.error_code, "read replica" in each.error_message) == (
            ErrorCode.policy_violation,
            True,
        )
    partitions = [{"name": name, "partitions": [{"partition_index": 0, "offset": 1}]}]
    deleted = await probe.ask(None, ApiKey.DELETE_RECORDS, 2, topics=partitions)
    assert deleted.topics[0].partitions[0].error_code is ErrorCode.policy_violation
    with pytest.raises(AssertionError, match="cannot be changed"):
        await SourceTopic(replica.bootstrap, replica, name).alter(retention_ms="1")
    for idempotent in (False, True):
        with pytest.raises(KafkaException) as raised:
            await asyncio.to_thread(
                produce, replica.bootstrap, name, records_of(1), enable_idempotence=idempotent
            )
        assert raised.value.args[0].code() == KafkaError.POLICY_VIOLATION
    for words in (
        ("topics", "create", "new"),
        ("topics", "delete", name, "--yes"),
        ("scrub", name, "--heal"),
    ):
        outcome = await command_of(replica).run(*words)
        assert (outcome.code, "read replica" in outcome.err + outcome.out) == (1, True), outcome
    assert not await Served(replica.bootstrap, "new").exists()
    assert len(await assert_same_as_source(topic, topic.copy, 1)) == 200


@pytest.mark.parametrize(
    ("service", "method"),
    [
        ("storage", "storage.v1.RemoteStorageService/DeleteLogSegmentData"),
        ("metadata", "metadata.v1.RemoteLogMetadataService/UpdateEarliestLogOffset"),
        ("metadata", "metadata.v1.ClusterMetadataService/RegisterBroker"),
        ("manager", "manager.v1.RemoteLogManagerService/DeleteRecords"),
    ],
)
async def test_a_source_without_authorization_confines_a_replica(suite, service, method):
    async with grpc.aio.insecure_channel(suite.stack.address(service)) as channel:
        call = channel.unary_unary(f"/aquifer.{method}")
        code = await call(b"", timeout=60, metadata=((READ_REPLICA_HEADER, "1"),)).code()
    assert code is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.wide
async def test_go_node_and_python_clients_read_in_groups(topic, replica, client_drivers):
    expected = [each.value for each in topic.records]
    reads = [
        driver.read(replica.bootstrap, topic.topic, 199, read_committed=True, group=name)
        for name, driver in client_drivers.items()
    ]
    reads.append(asyncio.to_thread(consume_with_kafka_python, replica.bootstrap, topic.topic, 200))
    for found in await asyncio.gather(*reads):
        assert [each.value for each in found] == expected
    newest = await topic.copy.listed(MAX_TIMESTAMP)
    assert (newest.offset, newest.timestamp) == (199, topic.records[-1].timestamp_ms)


async def test_a_consumer_waits_at_the_end_and_outlasts_its_broker(suite, topic, replica):
    _, ports = await topic.copy.described()
    port = ports[(await topic.copy.state()).leader_id]
    home = 1 + [each.endswith(f":{port}") for each in replica.bootstrap.split(",")].index(True)
    empty = await topic.copy.fetch(200)
    assert (empty.error_code, empty.high_watermark, empty.records) == (ErrorCode.none, 200, b"")
    with Puller(replica.bootstrap, topic.topic, start=190) as consumer:
        await asyncio.to_thread(consumer.pull, 200)
        async with suite.stopped(f"replica-{home}"):
            more = await asyncio.to_thread(
                produce, topic.bootstrap, topic.topic, records_of(50, seed=1)
            )
            assert await asyncio.to_thread(consumer.pull, 250) == topic.records[190:] + more


@pytest.mark.wide
async def test_the_end_of_a_coordinated_log_and_a_deletion_during_a_pause_are_followed(
    suite, topic
):
    command = AdminCommand(
        **{name: suite.stack.address(name) for name in ("metadata", "storage", "manager")}
    )
    await command.json("partitions", "pause", topic.topic, "--reason", "an investigation")
    await topic.delete_records(10)
    await topic.copy.until_offset(EARLIEST, 10)
    await topic.copy.assert_log_ends_at(await topic.write(2))
    await command.json("partitions", "resume", topic.topic)


@pytest.mark.wide
async def test_a_new_topic_is_known_at_once_to_every_broker(suite, replica):
    for address in replica.bootstrap.split(","):
        topic = SourceTopic(suite.bootstrap, replica)
        await topic.admin(ApiKey.CREATE_TOPICS, 7, topics=[new_topic(topic.topic, SMALL_SEGMENTS)])
        assert await Served(address, topic.topic).exists()


@pytest.mark.wide
async def test_many_open_partitions_are_followed_by_their_changes(suite, replica):
    """Each of the two brokers has too many to ask for all their ranges."""
    topic, count = SourceTopic(suite.bootstrap, replica), 220
    configs = SMALL_SEGMENTS | {"segment.ms": "1000"}
    await topic.admin(
        ApiKey.CREATE_TOPICS, 7, topics=[new_topic(topic.topic, configs, num_partitions=count)]
    )
    await eventually(topic.copy.exists, SETTLE_S, 0.2)
    wanted = [{"partition_index": number, "timestamp": LATEST} for number in range(count)]

    async def are_open():
        served = 0
        for port in (await topic.copy.described())[1].values():
            response = await Probe(port, "").ask(
                None,
                ApiKey.LIST_OFFSETS,
                9,
                replica_id=-1,
                isolation_level=0,
                topics=[{"name": topic.topic, "partitions": wanted}],
            )
            served += sum(not found.error_code for found in response.topics[0].partitions)
        return served == count

    await eventually(are_open, SETTLE_S, 0.2)
    for _ in range(2):
        await topic.copy.until_offset(LATEST, await topic.write(1))
    await topic.delete()


@pytest.mark.wide
async def test_status_and_the_console_show_the_lag_and_an_outage_of_the_source(
    suite, topic, replica
):
    command = command_of(replica)
    await topic.copy.commit("kept", 7)

    async def lag():
        state = (await command.json("status"))["read_replica"]
        return next(each for each in state["topics"] if each["topic"] == topic.topic)

    assert (await eventually(lag, SETTLE_S, 0.5))["partitions"] == 1
    assert "Behind the source" in (await command.run("status")).out
    assert topic.topic in (await command.run("topics", "list")).out
    assert len((await command.json("brokers", "list"))["brokers"]) == 2
    endpoints = {"metadata": replica.metadata, "manager": CLOSED_ADDRESS, "storage": CLOSED_ADDRESS}
    async with running_console(endpoints) as visitor:
        await visitor.until("/", "Read replica", "Everything is up", topic.topic)
        assert "Something is down" not in (await visitor.until("/groups/kept", "Lag 193")).text
        async with suite.stopped("metadata"):
            await visitor.until("/topics", "source_unavailable", topic.topic)
            outcome = await command.run("status", "--json")
            assert (outcome.code, outcome.document["findings"][0]["code"]) == (
                1,
                "source_unavailable",
            )
            assert await topic.copy.offset(LATEST) == 200
        await visitor.until(f"/topics/{topic.topic}", "Everything is up")
    assert (await command.json("groups", "describe", "kept"))["lag"] == 193


@pytest.mark.wide
async def test_a_replica_takes_tokens_and_status_reports_its_provider_and_a_wrong_storage_address(
    suite,
):
    key, answers = SigningKey("ES256"), [(503, "")]
    with http_stub(lambda _: answers[-1]) as (url, _), socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        storage = {"remote.log.storage.endpoints": f"127.0.0.1:{nobody.getsockname()[1]}"}
        properties = oauth_properties(f"{url}/keys") | storage
        async with running_replica(suite, name="tokens", broker=properties) as replica:
            status = (await command_of(replica).run("status", "--json")).document
            assert "provider_unreachable" in [each["code"] for each in status["findings"]]
            answers.append((200, key_set(key)))

            async def is_accepted():
                return await verdict(Served(replica.bootstrap, "").port, key.sign()) == ACCEPTED

            await eventually(is_accepted, SETTLE_S, 0.5)

            async def names_the_address():
                outcome = await command_of(replica).run("status")
                return outcome.code == 1 and "remote.log.storage.endpoints" in outcome.out

            await eventually(names_the_address, SETTLE_S, 0.5)


@pytest.mark.wide
async def test_a_lost_newest_segment_costs_only_its_offsets_until_it_returns(suite, replica):
    topic = await SourceTopic(suite.bootstrap, replica).create(**SEGMENTS)
    for end in (20, 40):
        await asyncio.to_thread(produce, topic.bootstrap, topic.topic, records_of(20))
        await topic.until_offset(LATEST_TIERED, end - 1)
    store, command = suite.stack.s3.target.client(timeout_s=60), command_of(replica)
    keys = [stored.object_name for stored in store.list_objects(BUCKET, recursive=True)]
    key = max(key for key in keys if topic.topic in key and key.endswith(".manifest"))
    first_lost = int(key.rpartition("/")[2][:20])
    async with suite.stopped("storage"):  # and with it its cache
        manifest = store.get_object(BUCKET, key).read()
        store.remove_object(BUCKET, key)
    try:
        for isolation in (0, 1):
            assert len(await topic.copy.values(range(first_lost), isolation)) == first_lost > 0
        outcome = await command.run("status")
        assert (outcome.code, f"offset {first_lost} of {topic.topic}-0" in outcome.out) == (1, True)
    finally:
        store.put_object(BUCKET, key, io.BytesIO(manifest), len(manifest))
    await topic.copy.until_offset(LATEST, 40, isolation=1)
    assert len(await topic.copy.values(range(40), 1)) == 40
    await eventually(lambda: command.json("status"), SETTLE_S, 0.5)


@pytest.mark.wide
async def test_a_wrong_source_stops_the_start_and_lists_the_right_one(suite, replica):
    wrong = ReadReplica(suite.stack, ReplicaSettings(name="wrong", source="elsewhere"))
    source_id = (
        await Probe(Served(suite.bootstrap, "").port, "").ask(None, ApiKey.METADATA, 4, topics=[])
    ).cluster_id
    with pytest.raises(ProcessFailedError, match=f"name one of {source_id}"):
        await asyncio.to_thread(suite.run, wrong.start())
    await asyncio.to_thread(suite.run, wrong.stop())


@pytest.mark.wide
async def test_compaction_at_the_source_is_followed(suite, replica):
    topic = await SourceTopic(suite.bootstrap, replica).create(
        diskless_enable="true",
        diskless_mode="coordinator",
        cleanup_policy="compact",
        min_cleanable_dirty_ratio="0.01",
        **SEGMENTS,
    )
    now_ms = time.time_ns() // 1_000_000
    for value in (b"old", b"new"):
        await add(
            topic, [Record(key=b"%d" % key, value=value, timestamp_ms=now_ms) for key in range(20)]
        )
        assert value in await topic.copy.values(range(await topic.copy.offset(LATEST)))

    async def is_compacted():
        return await topic.copy.values(range(40)) == await topic.values(range(40)) == [b"new"] * 20

    await eventually(is_compacted, SETTLE_S, 0.5)
