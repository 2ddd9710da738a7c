"""`aquifer why` beside every supported release of Apache Kafka: each verdict, and then what Kafka does.

test_moving_metadata.py has SEGMENTS_UNKNOWN.
"""

import asyncio
import time
import uuid
from contextlib import AsyncExitStack

import psycopg
import pytest
from aquifer_core.state import RemoteLogSegmentState
from aquifer_standalone.kafka.installation import VERSIONS
from aquifer_standalone.stack import BUCKET
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from fixtures.apache_kafka.cluster import SETTLE_S, KafkaTopic, tiered_configs
from fixtures.apache_kafka.operator import Operator
from fixtures.apache_kafka.own_suite import own_suite
from fixtures.clients.kafka_traffic import Record, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.scrub import stored_objects
from fixtures.storage.key_rings import new_key_ring
from kio.schema.errors import ErrorCode

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("kafka-why"), pytest.mark.timeout(900)]

DAY_MS = 86_400_000
LOCAL, REMOTE, READ = "still_local", "not_deleted", "unreadable"
ALL_LOCAL = {"local_retention_bytes": "-2"}


@pytest.fixture(scope="module")
def key_ring(tmp_path_factory):
    return new_key_ring(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module", params=VERSIONS)
def cluster(request, kafka_plugin, key_ring, tmp_path_factory):
    """Its tasks run seldom enough for a test to see what is due."""
    with own_suite(
        tmp_path_factory.mktemp("why"),
        request.param,
        kafka_plugin,
        brokers=3,
        storage={"AQUIFER_STORAGE_ENCRYPTION__KEY_RING_FILE": str(key_ring.path)},
        remote_log_manager_task_interval_ms="1500",
        log_retention_check_interval_ms="1500",
        log_message_timestamp_after_max_ms=str(1000 * DAY_MS),
    ) as suite:
        yield suite


@pytest.fixture
async def make(cluster):
    """Makes topics with a segment for each record, which are deleted afterwards."""
    made = []

    async def topic_with(records, replicas=(1,), **configs):
        topic = KafkaTopic(cluster, f"why-{uuid.uuid4().hex[:8]}", 1)
        given = {key.replace("_", "."): value for key, value in configs.items()}
        await topic.create_on({**tiered_configs(), **given}, [replicas])
        made.append(topic)
        await topic.produce(records)
        return topic

    yield topic_with
    for topic in made:
        if not topic.deleted:
            await topic.delete()


async def answers(topic, offset, question, *, asks=True):
    operator = Operator(topic.suite)
    options = ("--offset", str(offset), *(operator.asking if asks else ()), "--json")
    outcome = await operator.run("why", topic.name, "0", *options)
    assert outcome.out, outcome
    return [row for row in outcome.document["explanations"] if row["question"] == question]


async def says(topic, offset, question, reason, *, asks=True):
    """Waits for a verdict, because the plugin's reports take a moment, and returns its text."""

    async def found():
        rows = await answers(topic, offset, question, asks=asks)
        assert reason in [row["reason"] for row in rows], rows
        return next(row["text"] for row in rows if row["reason"] == reason)

    return await eventually(found, timeout_s=SETTLE_S, interval_s=0.2)


async def after_a_run(make):
    """Returns once Kafka has applied both kinds of retention to a new topic, and so has had the chance for all."""
    witness = await make(records_of(2), retention_bytes="1")
    await witness.until_offsets(log_start=1)


def dated(*days):
    now_ms = time.time_ns() // 1_000_000
    return [Record(value=b"v" * 1000, timestamp_ms=now_ms + each * DAY_MS) for each in days]


async def test_what_holds_back_a_copy_is_named_until_it_is_removed(make):
    topic = await make(records_of(2), remote_storage_enable="false", **ALL_LOCAL)
    await says(topic, 0, LOCAL, "TIERING_DISABLED")
    await topic.alter(remote_storage_enable="true", remote_log_copy_disable="true")
    await says(topic, 0, LOCAL, "COPY_DISABLED")
    await after_a_run(make)
    assert await topic.segments() == []
    await topic.alter(remote_log_copy_disable="false")
    await topic.until_offsets(tiered=0)
    await says(topic, 1, LOCAL, "ACTIVE_SEGMENT")

    producer = Producer(
        {"bootstrap.servers": topic.suite.bootstrap, "transactional.id": topic.name}
    )
    await asyncio.to_thread(producer.init_transactions, SETTLE_S)
    producer.begin_transaction()
    producer.produce(topic.name, b"open", partition=0)
    await asyncio.to_thread(producer.flush, SETTLE_S)
    await topic.produce(records_of(1))
    await topic.until_offsets(tiered=1)
    await says(topic, 2, LOCAL, "NOT_STABLE")
    await after_a_run(make)
    assert (await topic.offsets()).tiered == 1
    await asyncio.to_thread(producer.commit_transaction, SETTLE_S)
    await topic.until_offsets(tiered=3)


async def test_a_rolled_segment_waits_for_the_next_run(make):
    topic = await make(records_of(1))

    async def waiting():
        await topic.produce(records_of(1))
        outcome = await Operator(topic.suite).run("why", topic.name, "--json")
        rows = outcome.document["explanations"]
        return next((row for row in rows if row["reason"] == "WAITING_FOR_NEXT_RUN"), None)

    row = await eventually(waiting, timeout_s=SETTLE_S, interval_s=0.2)
    assert (await topic.until_cold()).tiered >= row["end_offset"]


async def test_copies_deletions_and_reads_during_an_outage_of_storage(cluster, make):
    topic = await make(records_of(4))
    await topic.until_offsets(local_start=3)
    with cluster.paused("storage"):
        await topic.produce(records_of(1))
        await topic.delete_records(1)
        await says(topic, 3, LOCAL, "COPYING")
        await says(topic, 3, REMOTE, "COPY_NOT_FINISHED")
        await says(topic, 0, REMOTE, "DELETION_PENDING")
    await topic.until_offsets(local_start=4)
    await eventually(lambda: starts_are(topic, [1, 2, 3]), timeout_s=SETTLE_S)

    async with cluster.down("storage"):
        await topic.delete_records(2)
        await says(topic, 1, REMOTE, "DELETION_FAILING")
        await says(topic, 2, READ, "STORE_UNREACHABLE")
        await topic.produce(records_of(1))
        await says(topic, 4, LOCAL, "COPY_FAILING")
    await topic.until_offsets(local_start=5)
    await eventually(lambda: starts_are(topic, [2, 3, 4]), timeout_s=SETTLE_S)
    await says(topic, 2, READ, "READABLE")


async def starts_are(topic, starts):
    """Leaves out the entries of failed copies, which stay until they expire."""
    segments = await topic.segments()
    finished = [e for e in segments if e.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED]
    lowest = min(each.start_offset for each in segments)
    return lowest == starts[0] and sorted(each.start_offset for each in finished) == starts


@pytest.mark.parametrize("limit", ["bytes", "ms"])
@pytest.mark.parametrize(
    ("prefix", "question", "start"),
    [("local_", LOCAL, "local_start"), ("", REMOTE, "log_start")],
    ids=["local", "remote"],
)
async def test_kafka_deletes_exactly_what_is_called_due(make, limit, prefix, question, start):
    """Each step makes two more segments due, until a verdict comes before Kafka's task."""
    topic = await make(dated(*range(-12, 0)), **ALL_LOCAL)
    await topic.until_offsets(tiered=10)
    await says(topic, 11, LOCAL, "ACTIVE_SEGMENT")
    await says(topic, 10, LOCAL, "LOCAL_RETENTION_NOT_REACHED")
    await says(topic, 0, REMOTE, "RETENTION_UNLIMITED")
    await says(topic, 0, question, "SETTINGS_UNKNOWN", asks=False)
    size_bytes = (await topic.segments())[0].segment_size_bytes
    due, kept = ("DELETION_DUE", "RETENTION_NOT_REACHED")
    if prefix:
        due, kept = "LOCAL_RETENTION_DUE", "LOCAL_RETENTION_NOT_REACHED"

    for first in range(2, 12, 2):
        value = (12 - first) * size_bytes if limit == "bytes" else int((12.5 - first) * DAY_MS)
        await topic.alter(**{f"{prefix}retention_{limit}": str(value)})
        rows = await answers(topic, first - 1, question)
        await topic.until_offsets(**{start: first})
        await says(topic, first, question, kept)
        if due in [row["reason"] for row in rows]:
            break
    else:
        pytest.fail(f"no step was {due}")
    await after_a_run(make)
    assert getattr(await topic.offsets(), start) == first


async def test_a_record_from_the_future_holds_back_what_has_expired(make):
    topic = await make(dated(-10, 365, -10, -10, 0), **ALL_LOCAL)
    await topic.until_offsets(tiered=3)
    await topic.alter(retention_ms=str(DAY_MS))
    await topic.until_offsets(log_start=1, local_start=1)

    assert "in the future" in await says(topic, 1, REMOTE, "RETENTION_NOT_REACHED")
    assert "offset 1 " in await says(topic, 2, REMOTE, "BEHIND_OLDER_SEGMENTS")
    assert "in the future" in await says(topic, 2, LOCAL, "LOCAL_RETENTION_NOT_REACHED")
    operator = Operator(topic.suite)
    for options in ((), operator.asking):
        finding = await operator.until_finding("retention_stuck", topic.name, *options)
        assert "stops at offset 1" in finding["cause"]
    await after_a_run(make)
    await topic.until_offsets(log_start=1, local_start=1)

    await topic.delete_records(2)
    await topic.until_offsets(log_start=4)
    await operator.until(lambda status: topic.name not in str(status["findings"]), "status")


async def test_a_record_from_the_future_keeps_the_active_segment_from_rolling(make):
    topic = await make(
        dated(365), segment_index_bytes="1200", segment_ms="1", retention_ms="1", **ALL_LOCAL
    )
    await topic.produce(dated(-1, 0))
    assert "only once it is full" in await eventually(
        lambda: text_with(topic, "dated"), timeout_s=SETTLE_S
    )
    operator = Operator(topic.suite)
    await operator.until_finding("retention_stuck", topic.name, *operator.asking)
    await after_a_run(make)
    assert topic.local_bases() == [0]


async def text_with(topic, word):
    return next(
        (row["text"] for row in await answers(topic, 0, LOCAL) if word in row["text"]), None
    )


async def test_an_empty_cleanup_policy_does_not_keep_remote_segments(cluster, make):
    if cluster.cluster.settings.installation.release < (4, 2):
        pytest.skip("Kafka tiers such a topic since 4.2")
    topic = await make(dated(-10, 0), cleanup_policy="", retention_ms=str(20 * DAY_MS))
    await says(topic, 0, REMOTE, "RETENTION_NOT_REACHED")
    await topic.alter(retention_ms=str(DAY_MS))
    await topic.until_offsets(log_start=1)


async def test_a_fetch_ends_as_predicted(cluster, make, key_ring):
    topic = await make(records_of(7))
    await topic.until_offsets(local_start=6)
    await topic.delete_records(1)
    await eventually(lambda: starts_are(topic, [1, 2, 3, 4, 5]), timeout_s=SETTLE_S)
    ids = {each.start_offset: each.segment_id.id for each in await topic.segments()}
    logs = {n: next(k for k in stored_objects(cluster) if k.endswith(f"{ids[n]}.log")) for n in ids}
    store = cluster.stack.s3.target.client()
    await asyncio.to_thread(store.remove_object, BUCKET, logs[2])
    await asyncio.to_thread(store.fput_object, BUCKET, logs[3], __file__)

    async def fetched(offset):
        """A first read can outlast its fetch."""
        while (result := await topic.fetch(offset)) == (ErrorCode.none, 0):
            pass
        return result[0]

    for offset, reason, code in (
        (0, "BELOW_LOG_START", ErrorCode.offset_out_of_range),
        (1, "READABLE", ErrorCode.none),
        (2, "OBJECTS_MISSING", ErrorCode.unknown_server_error),
        (3, "OBJECTS_CORRUPT", None),
        (6, "READ_LOCALLY", ErrorCode.none),
        (8, "ABOVE_LOG_END", ErrorCode.offset_out_of_range),
    ):
        assert [row["reason"] for row in await answers(topic, offset, READ)] == [reason]
        found = await fetched(offset)
        assert found is code if code is not None else found is not ErrorCode.none, reason

    hidden = key_ring.path.with_name("a.key").read_bytes()
    async with cluster.stopped("storage"):
        key_ring.put("b")
        key_ring.remove("a", active="b")
    try:
        await says(topic, 4, READ, "ENCRYPTION_KEY_UNAVAILABLE")
        assert await fetched(4) is not ErrorCode.none
    finally:
        key_ring.put("a", hidden)
        key_ring.activate("a")
    await says(topic, 4, READ, "READABLE")
    assert len(await asyncio.to_thread(consume, cluster.bootstrap, topic.name, 7, start=4)) == 3


async def test_retention_stops_at_offsets_that_metadata_has_lost(cluster, make):
    topic = await make(dated(-10, -10, -10, -10, 0))
    await topic.until_offsets(local_start=4)
    second = next(each for each in await topic.segments() if each.start_offset == 1)
    await asyncio.to_thread(forget_row, cluster, second)
    await cluster.restart("kafka-1")
    await topic.until_led_by(1)
    await says(topic, 1, READ, "NO_SEGMENT")
    assert (await topic.fetch(1))[0] is ErrorCode.replica_not_available

    await topic.alter(retention_ms=str(DAY_MS))
    await says(topic, 2, REMOTE, "EXPIRATION_FAILING")
    await after_a_run(make)
    assert (await topic.offsets()).log_start <= 1
    await topic.delete_records(2)
    await topic.until_offsets(log_start=4)


def forget_row(cluster, segment):
    dsn = cluster.stack.supervisor.child("metadata").spec.env["AQUIFER_METADATA_DATABASE__DSN"]
    with psycopg.connect(dsn, autocommit=True) as connection:
        for table in ("remote_log_segment_epoch", "remote_log_segment_event", "remote_log_segment"):
            key = uuid.UUID(bytes=segment.segment_id.id.raw)
            connection.execute(f"DELETE FROM {table} WHERE segment_id = %s", [key])


async def test_nothing_is_deleted_without_a_leader(cluster, make):
    expiring, deleted = [await make(dated(-10, -10, 0), replicas=(2,)) for _ in range(2)]
    for topic in (expiring, deleted):
        await topic.until_offsets(local_start=2)
    async with cluster.stopped("kafka-2"):
        for topic in (expiring, deleted):
            # librdkafka may go on waiting for a stopped broker that it took for the controller.
            topic._admin = AdminClient({"bootstrap.servers": cluster.cluster.address(1)})
        await expiring.alter(retention_ms=str(DAY_MS))
        await says(expiring, 0, REMOTE, "LEADER_UNKNOWN")
        await says(expiring, 0, LOCAL, "LEADER_UNKNOWN")
        await deleted.delete()
        await after_a_run(make)
        assert len(await expiring.segments()) == 2
    await expiring.until_led_by(2)
    await expiring.until_offsets(log_start=2)

    await says(deleted, 0, REMOTE, "PARTITION_DELETION")
    operator = Operator(cluster)
    healed = ("scrub", deleted.name, f"--topic-id={deleted.topic_id}", "--heal", *operator.asking)
    assert (await operator.run(*healed)).code == 0
    await deleted.until_gone()


async def test_records_that_an_election_gave_up_stay_until_the_log_start_passes(cluster, make):
    topic = await make(dated(-10), replicas=(2, 3), unclean_leader_election_enable="true")
    async with AsyncExitStack() as stack:
        async with cluster.stopped("kafka-3"):
            await topic.produce(dated(-10, -10, -10))
            await topic.until_offsets(tiered=2)
            await stack.enter_async_context(cluster.stopped("kafka-2"))
        await eventually(lambda: is_led_by(topic, 3), timeout_s=SETTLE_S, interval_s=0.2)
        await topic.produce(dated(0, 0, 0))
        await says(topic, 2, REMOTE, "NOT_IN_LINEAGE")
        await after_a_run(make)
        assert [e.start_offset for e in await topic.segments() if e.broker_id == 2] == [0, 1, 2]
        await topic.delete_records(1)
        await eventually(lambda: has_none_of(topic, broker_id=2), timeout_s=SETTLE_S)


async def is_led_by(topic, broker_id):
    await topic._has_leaders()
    return topic.leaders[0] == broker_id and await topic.offsets()


async def has_none_of(topic, broker_id):
    return all(each.broker_id != broker_id for each in await topic.segments())
