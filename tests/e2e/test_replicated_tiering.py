"""Tiered partitions with replicas: multi-broker scenarios of Kafka's TieredStorageTestHarness, on
broker nodes.

The services, PostgreSQL and the store are processes; the brokers run here so that their logs can be
inspected. Every record fills one segment.
"""

import asyncio
import time
import uuid

import psycopg
import pytest
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_core.cluster_metadata.topology import ConfigChange, NewTopic
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.state import RemoteLogSegmentState
from fixtures.apache_kafka.java_clients import JavaClients
from fixtures.apache_kafka.transactional_offsets import commit_as_former_members, copied
from fixtures.broker.logs import client_batch, moves_finished
from fixtures.broker.node_cluster import NodeCluster
from fixtures.clients.kafka_clients import produce
from fixtures.clients.kafka_traffic import consume
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.stack.scrub import scrub_topic
from fixtures.stack.suite import quick_settings, running_suite
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.xdist_group("replicated tiering")

CONFIGS = {
    "remote.storage.enable": "true",
    "segment.bytes": "65536",
    "local.retention.bytes": "1",
    "retention.ms": "-1",
}
ONE_BATCH_A_SEGMENT = CONFIGS | {"segment.bytes": "120"}
FENCED = (ErrorCode.producer_fenced, ErrorCode.invalid_producer_epoch)

both_protocols = pytest.mark.parametrize("protocol", [1, 2], ids=["TV1", "TV2"])


def value_at(offset):
    return bytes([offset]) * 40_000


class TieredCluster(NodeCluster):
    def __init__(self, root, suite):
        super().__init__(root, suite.stack.address("metadata").rpartition(":")[2])
        self.suite = suite

    @property
    def metadata(self):
        return self.any.services.metadata

    def tip(self):
        return self.any.view.topic("t").id_of(0)

    async def start(self, *node_ids):
        address = self.suite.stack.address
        await super().start(
            *node_ids,
            log_retention_check_interval_ms="200",
            transaction_abort_timed_out_transaction_cleanup_interval_ms="500",
            remote_log_storage_enable="true",
            remote_log_storage_manager_class_name="aquifer_client.GrpcRemoteStorageManager",
            remote_log_storage_endpoints=address("storage"),
            remote_log_metadata_manager_class_name="aquifer_client.GrpcRemoteLogMetadataManager",
            aquifer_manager_endpoints=address("manager"),
            aquifer_broker_log_service_listener="127.0.0.1:0",
        )

    async def create(self, *replicas, configs=CONFIGS):
        await self.metadata.create_topics(
            [NewTopic(name="t", assignments={0: replicas}, configs=configs)]
        )
        await self.until(isr=replicas)

    async def delete_topic(self):
        return await self.metadata.delete_topics(["t"])

    async def move(self, *replicas):
        """Reassigns the partition and makes the first replica lead."""
        await self.metadata.reassign({("t", 0): replicas})
        await eventually(lambda: set(self.any.view.topic("t").partition(0).isr) == set(replicas))
        await self.metadata.elect_leaders([("t", 0)], unclean=False)
        await self.until(leader=replicas[0], replicas=replicas)

    async def call(self, node_id, request):
        """Repeats a request until it succeeds, as a client does."""

        async def attempt():
            async with KafkaWire(self.nodes[node_id].port("PLAINTEXT")) as wire:
                response = await request(WireTopic(wire, "t", None))
            assert response.error_code is ErrorCode.none
            return response

        return await eventually(attempt, interval_s=0.1)

    async def write(self, leader, *offsets):
        """Each offset has a producer of its own, so writing it again is a duplicate."""
        for offset in offsets:
            batch = client_batch(
                value=value_at(offset),
                producer_id=offset,
                epoch=0,
                sequence=0,
                timestamp_ms=int(time.time() * 1000),
            )
            response = await self.call(leader, lambda topic, batch=batch: topic.produce(batch))
            assert response.base_offset == offset

    async def until_local_start(self, offset, *node_ids):
        def reached():
            for node_id in node_ids:
                log = self.nodes[node_id].services.logs.get("t", 0)
                assert (log.local_log_start_offset, log.segment_count) == (offset, 1), (
                    node_id,
                    log.offsets,
                )
            return True

        await eventually(reached)

    async def segments(self):
        async with self.suite.metadata_role() as metadata:
            return [each async for each in metadata.list_remote_log_segments(self.tip())]

    async def assert_readable(self, offsets):
        records = await asyncio.to_thread(
            consume, self.bootstrap, "t", offsets.stop, start=offsets.start
        )
        assert [(each.offset, each.value) for each in records] == [
            (each, value_at(each)) for each in offsets
        ]

    async def producer(self, protocol, transactional_id=None, **options):
        key = transactional_id or uuid.uuid4().hex
        producer = WireProducer(self.any.port("PLAINTEXT"), key, protocol)
        assert not await producer.init(**options)
        return producer

    async def read_remotely(self):
        """The committed values and all data batches, from broker 2 once only the last marker is local."""
        await self.move(2)
        end = self.log(2).log_end_offset
        await self.until_local_start(end - 1, 2)
        await eventually(lambda: self.log(2).last_stable_offset == end)
        batches = []

        async def fetch():
            response = await self.call(2, lambda topic: topic.fetch(len(batches), max_wait_ms=500))
            batches.extend(iter_batches(response.records or b""))
            return len(batches) == end

        await eventually(fetch)
        committed = await read_committed(self.bootstrap, "t")
        await self.scrub()
        return committed, [each for each in batches if not each.is_control]

    async def scrub(self):
        async def clean():
            await scrub_topic(self.suite, self.tip())
            return True

        await eventually(clean, interval_s=0.2)


@pytest.fixture(scope="module")
def services(tmp_path_factory):
    settings = quick_settings(
        tmp_path_factory.mktemp("replicated"),
        metadata={"AQUIFER_METADATA_CLUSTER__BROKER_LEASE_MS": "60000"},
    )
    with running_suite(settings) as suite:
        # A stack without a broker has no manager either.
        asyncio.run(suite._do(suite.stack.supervisor.child("broker-1").stop()))
        yield suite


@pytest.fixture
async def cluster(tmp_path, services):
    cluster = TieredCluster(tmp_path, services)
    try:
        await cluster.start(1, 2)
        yield cluster
        await eventually(cluster.delete_topic)
    finally:
        await cluster.stop(*cluster.nodes)


async def test_new_replica_copies_the_tail_and_then_serves_what_it_never_held(cluster):
    """ReassignReplicaExpandTest, ReassignReplicaShrinkTest and ReassignReplicaMoveTest (SR-24, SR-28)."""
    await cluster.create(1)
    await cluster.write(1, 0, 1, 2)
    await cluster.until_local_start(2, 1)

    await cluster.move(2, 1)
    assert (cluster.log(2).log_start_offset, cluster.log(2).local_log_start_offset) == (0, 2)
    assert not list(cluster.log(2).directory.glob(f"{1:020}.log*"))
    # Only the remote producer snapshot can tell the new leader that offset 0 is a duplicate.
    await cluster.write(2, 0, 3)
    await cluster.until_local_start(3, 1, 2)
    await cluster.assert_readable(range(4))
    epochs = cluster.log(2).leader_epochs.entries

    await cluster.move(2)
    await eventually(lambda: cluster.log(1) is None)
    # The leader's local log now starts exactly where an epoch does.
    await cluster.move(1)
    await cluster.write(1, 4)
    await cluster.until_local_start(4, 1)
    assert cluster.log(1).leader_epochs.entries[:-1] == epochs
    await cluster.assert_readable(range(5))
    await cluster.scrub()


@pytest.mark.wide
async def test_replicas_moved_to_other_directories_read_and_copy(cluster):
    """AlterLogDirTest (SR-28)."""
    await cluster.create(1, 2)
    await cluster.write(1, 0, 1, 2)
    await cluster.until_local_start(2, 1, 2)
    for node_id, node in cluster.nodes.items():
        (other,) = set(cluster.log_dirs(node_id)) - {cluster.log(node_id).directory.parent}
        await node.services.logs.move_log("t", 0, other)
        await cluster.write(1, 2 + node_id)
        await moves_finished()
        assert cluster.log(node_id).directory.parent == other
    await cluster.until_local_start(4, 1, 2)
    await cluster.assert_readable(range(5))
    await cluster.scrub()


@pytest.mark.wide
async def test_followers_read_remotely_and_follow_the_log_start(cluster):
    """DeleteRecords, then remote retention while the follower is stopped (SR-17)."""
    await cluster.create(1, 2)
    await cluster.write(1, *range(4))
    await cluster.until_local_start(3, 1, 2)

    async def read_from_follower():
        return (await cluster.call(2, lambda topic: topic.fetch(0))).records

    assert next(iter_batches(await eventually(read_from_follower))).base_offset == 0
    await cluster.call(1, lambda topic: topic.delete_records(1))
    assert cluster.log(2).log_start_offset == 1

    await cluster.stop(2)
    await cluster.write(1, *range(4, 8))
    await cluster.until_local_start(7, 1)
    change = ConfigChange(key="retention.bytes", value="100000")
    await cluster.metadata.alter_configs(ConfigResource.TOPIC, "t", [change])
    await eventually(lambda: cluster.log(1).log_start_offset == 5)
    await cluster.start(2)
    await cluster.move(2, 1)

    assert cluster.log(2).log_start_offset == 5
    await cluster.assert_readable(range(5, 8))
    await cluster.scrub()


async def test_leadership_moves_during_a_copy(cluster):
    """No replica deletes a segment before it is remote, and the new leader completes the chain (SR-21, SR-22)."""
    await cluster.create(1, 2)
    await cluster.write(1, 0)
    with cluster.suite.paused("s3"):
        await cluster.write(1, 1, 2)
        started = await eventually(cluster.segments, interval_s=0.1)
        assert started[0].state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        assert await cluster.log(2).apply_local_retention() == 0
        await cluster.move(2, 1)
        await cluster.write(2, 3)
        assert cluster.log(1).local_log_start_offset == cluster.log(2).local_log_start_offset == 0

    await cluster.until_local_start(3, 1, 2)
    await cluster.assert_readable(range(4))


@pytest.mark.wide
async def test_replication_continues_while_postgresql_is_down(cluster):
    await cluster.create(1, 2)
    await cluster.write(1, 0)
    async with cluster.suite.stopped("postgres"):
        await cluster.write(1, 1, 2)
        assert cluster.log(2).log_end_offset == 3
        await cluster.assert_readable(range(3))
    await cluster.until_local_start(2, 1, 2)


def values_of(batches):
    return [record.value for batch in batches for record in open_batch(batch)]


async def complete(producer, *, commit):
    assert not await producer.end(commit=commit)
    await producer.until_state("CompleteCommit" if commit else "CompleteAbort")


@pytest.mark.wide
@both_protocols
async def test_transactions_span_topics_offsets_and_tiers(cluster, protocol):
    """This and the following tests are modelled on TransactionsWithTieredStoreTest (SR-38)."""
    await cluster.create(1, configs=ONE_BATCH_A_SEGMENT)
    producer = await cluster.producer(protocol)
    group = other = producer.transactional_id
    await cluster.metadata.create_topics([NewTopic(name=other, assignments={0: (1,)})])
    for offset, commit in enumerate((False, True, False)):
        for topic in ("t", other):
            await producer.send(topic, b"%d" % offset)
        assert not await producer.send_offset(group, "t", offset)
        stale = await producer.send_offset(group, "t", 9, member_id="gone", generation_id=4)
        assert stale in (ErrorCode.unknown_member_id, ErrorCode.illegal_generation)
        await complete(producer, commit=commit)
    # An abort without records writes no marker.
    await complete(producer, commit=False)
    assert cluster.log(1).log_end_offset == 6
    await cluster.until_local_start(5, 1)

    committed, batches = await cluster.read_remotely()

    assert (committed, values_of(batches)) == ([b"1"], [b"0", b"1", b"2"])
    assert await read_committed(cluster.bootstrap, other) == [b"1"]
    assert await producer.offset(group, "t") == 1
    await cluster.metadata.delete_topics([other])


@pytest.mark.wide
async def test_open_transaction_is_neither_copied_nor_read_and_moves_with_the_leader(cluster):
    """SR-16, SR-26."""
    await cluster.create(1, configs=ONE_BATCH_A_SEGMENT)
    kept, aborted = await cluster.producer(1), await cluster.producer(2)
    await kept.send("t", b"1")
    await asyncio.sleep(0.002)
    later_ms = int(time.time() * 1000)
    await aborted.send("t", b"2")
    await kept.send("t", b"3")
    await complete(kept, commit=True)
    await eventually(lambda: cluster.log(1).local_log_start_offset == 1)
    await cluster.move(2, 1)
    await eventually(lambda: cluster.log(2).high_watermark == 4)

    async def offset(timestamp, isolation):
        return (await cluster.call(2, lambda t: t.offset(timestamp, isolation=isolation))).offset

    assert await read_committed(cluster.bootstrap, "t") == [b"1"]
    assert [await offset(each, 1) for each in (-1, 0, later_ms)] == [1, 0, -1]
    assert [await offset(each, 0) for each in (-1, 0, later_ms)] == [4, 0, 1]
    assert {each.start_offset for each in await cluster.segments()} == {0}

    waited, _ = await asyncio.gather(
        cluster.call(2, lambda t: t.fetch(1, isolation=1, min_bytes=1, max_wait_ms=50_000)),
        complete(aborted, commit=False),
    )
    assert [each.first_offset for each in waited.aborted_transactions] == [1]
    committed, batches = await cluster.read_remotely()
    assert (committed, values_of(batches)) == ([b"1", b"3"], [b"1", b"2", b"3"])


@pytest.mark.wide
@both_protocols
async def test_fenced_and_expired_transactions_stay_aborted_in_the_store(cluster, protocol):
    async def assert_fenced(producer):
        assert await producer.produce("t", b"late") in FENCED
        assert await producer.add("t") in FENCED
        assert await producer.send_offset("group", "t", 1) in FENCED
        assert await producer.end(commit=True) in FENCED

    await cluster.create(1, 2, configs=ONE_BATCH_A_SEGMENT)
    first = await cluster.producer(protocol)
    await first.send("t", b"fenced")
    # On a busy machine the transaction can expire before its record is written.
    for timeout_ms in (1_000, 8_000, 40_000):
        second = await cluster.producer(protocol, first.transactional_id, timeout_ms=timeout_ms)
        if not (await second.add("t") or await second.produce("t", b"expired")):
            break
    await second.until_state("CompleteAbort")
    await assert_fenced(second)
    third = await cluster.producer(protocol, first.transactional_id)
    await third.send("t", b"kept")
    await assert_fenced(first)
    assert await first.end(commit=False) in FENCED
    assert await first.init() in FENCED
    await complete(third, commit=True)

    committed, batches = await cluster.read_remotely()

    assert (committed, values_of(batches)) == ([b"kept"], [b"fenced", b"expired", b"kept"])


@pytest.mark.wide
@both_protocols
async def test_fencing_that_the_database_refused_bumps_the_epoch_once(cluster, protocol):
    await cluster.create(1, configs=ONE_BATCH_A_SEGMENT)
    failing, smooth = await cluster.producer(protocol), await cluster.producer(protocol)
    for producer in (failing, smooth):
        await producer.send("t", b"aborted")
    with psycopg.connect(cluster.suite.stack.postgres.dsn, autocommit=True) as database:
        # A sequence counts the refusals, because it is not rolled back.
        database.execute("""
            CREATE SEQUENCE refusals;
            CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql
                AS $$ BEGIN PERFORM nextval('refusals'); RAISE disk_full; END $$;
            CREATE TRIGGER refuse BEFORE UPDATE ON transaction_log FOR EACH ROW EXECUTE FUNCTION refuse()
        """)
        retrying = asyncio.create_task(cluster.producer(protocol, failing.transactional_id))
        try:
            await eventually(
                lambda: database.execute("SELECT FROM refusals WHERE last_value > 1").rowcount
            )
            assert not retrying.done()
        finally:
            database.execute("DROP FUNCTION refuse CASCADE; DROP SEQUENCE refusals")
    for producer in (await retrying, await cluster.producer(protocol, smooth.transactional_id)):
        await producer.send("t", b"kept")
        await complete(producer, commit=True)
    assert await failing.end(commit=True) in FENCED

    committed, batches = await cluster.read_remotely()

    assert committed == [b"kept", b"kept"]
    assert batches[0].producer_epoch < batches[2].producer_epoch == batches[3].producer_epoch


@pytest.fixture
async def java(java_process, cluster):
    clients = JavaClients(java_process, cluster.bootstrap)
    yield clients
    await clients.close_all()


@pytest.mark.wide
async def test_java_offsets_of_former_members_are_rejected(cluster, java):
    await cluster.create(1, configs=ONE_BATCH_A_SEGMENT)
    await commit_as_former_members(java, "t")
    await eventually(lambda: cluster.log(1).last_stable_offset == 8)

    committed, batches = await cluster.read_remotely()

    assert (committed, len(batches)) == ([b"committed"], 4)


@pytest.mark.wide
async def test_java_copies_remote_records_exactly_once(cluster, java):
    await cluster.create(1, configs=ONE_BATCH_A_SEGMENT)
    values = [b"0", b"1", b"2", b"3"]
    await asyncio.to_thread(
        produce, cluster.bootstrap, "t", values, enable_idempotence=True, batch_num_messages=1
    )
    await cluster.until_local_start(3, 1)
    kinds = [("classic", True), ("consumer", True), ("classic", False)]
    target = NewTopic(
        name="copy", assignments=dict.fromkeys(range(3), (2,)), configs=ONE_BATCH_A_SEGMENT
    )
    await cluster.metadata.create_topics([target])

    async def copy_and_read(partition, protocol, member):
        end = await copied(java, "t", 4, "copy", partition, protocol=protocol, member=member)
        log = cluster.nodes[2].services.logs.get("copy", partition)
        await eventually(lambda: log.local_log_start_offset == end - 1)
        consumer = await java.consumer("copy", "read_committed")
        await consumer.assign(partition)
        return [value.encode() for _, value in await consumer.read(end, partition)]

    copies = await asyncio.gather(*(copy_and_read(at, *kind) for at, kind in enumerate(kinds)))

    assert copies == [values] * 3
    await cluster.metadata.delete_topics(["copy"])
