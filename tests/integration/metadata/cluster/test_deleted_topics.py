"""What the metadata service keeps of a deleted topic, gives back, and lets go."""

import re
from contextlib import aclosing
from dataclasses import replace

import builders
import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1 import trash_service_pb2 as trash_pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.state import RemotePartitionDeleteState
from aquifer_metadata.adapters.postgres.hosted_topics import IS_HIDDEN
from aquifer_metadata.adapters.postgres.recovery import audit
from aquifer_metadata.adapters.postgres.recovery.manifest import SAVED_PARTITIONS
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import RemoteLogSettings
from aquifer_rpc import convert
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream, call_unary
from contract.remote_log_metadata.steps import brought_to, deletions, move_deletion
from fixtures.metadata.cluster_calls import create, fence, partition_of, register, snapshot
from fixtures.metadata.metadata_service import metadata_settings

TIERED = {"remote.storage.enable": "true"}
DAY_MS = 86_400_000


class Service:
    """A metadata service with the default grace period and one broker."""

    def __init__(self, dsn, channel, rlmm):
        self.dsn, self.rlmm = dsn, rlmm
        self.stub, self.trash = ClusterMetadataServiceStub(channel), TrashServiceStub(channel)

    async def register(self, broker_id):
        return await register(self.stub, broker_id)

    def sql(self, statement):
        with psycopg.connect(self.dsn) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    async def topic(self, name="orders", **fields):
        made = await create(self.stub, name, **fields)
        assert not made.error_reason, made
        return TopicIdPartition(KafkaUuid.parse(made.topic_id), name, 0)

    async def delete(self, partition):
        await call_unary(self.stub.DeleteTopics, pb.DeleteTopicsRequest(names=[partition.topic]))

    async def restore(self, partition, name=None, **fields):
        fields = {"num_partitions": -1, "replication_factor": -1} | fields
        topic_id = str(partition.topic_id)
        return await create(self.stub, name or partition.topic, topic_id=topic_id, **fields)

    async def release(self, topic_id):
        request = trash_pb.ReleaseDeletedTopicsRequest(topic_ids=[str(topic_id)])
        await call_unary(self.trash.ReleaseDeletedTopics, request)

    async def reserve(self, name, source, partitions):
        restore = {"name": name, "min_partitions": partitions}
        request = trash_pb.TrashRequest(topic_id=str(source), topic="source", restore=restore)
        submission = trash_pb.SubmitTrashRequestRequest(request=request)
        return (await call_unary(self.trash.SubmitTrashRequest, submission)).request.restore.target

    async def fate(self, partition):
        request = trash_pb.GetTopicFatesRequest(topic_ids=[str(partition.topic_id)])
        found = await call_unary(self.trash.GetTopicFates, request, retry=False)
        return "kept" if found.kept else "gone" if found.gone else "exists"

    async def keep_ms(self, segment):
        segment_id = convert.segment_id_to_pb(segment.segment_id)
        request = trash_pb.GetDisposalsRequest(segment_ids=[segment_id])
        return (await call_unary(self.trash.GetDisposals, request)).disposals[0].keep_ms

    async def listed(self, name=""):
        request = trash_pb.ListTrashedTopicsRequest(topic=name)
        async with aclosing(
            call_stream(self.trash.ListTrashedTopics, request, deadline_s=60)
        ) as pages:
            return [each async for page in pages for each in page.topics]

    async def marked(self):
        return [each.topic_id_partition for each in await deletions(self.rlmm)]

    def forget_remote_partitions(self):
        """Leaves them as a rebuild does, which knows only the saved form and the segments of a deleted topic."""
        self.sql(f"""
            UPDATE deleted_topic t SET partitions = {SAVED_PARTITIONS} WHERE {IS_HIDDEN};
            DELETE FROM topic_partition WHERE topic_id IN (SELECT topic_id FROM deleted_topic);
            UPDATE remote_log_partition SET delete_state = NULL, earliest_log_offset = NULL""")


@pytest.fixture
async def service(metadata_dsn):
    remote_log = RemoteLogSettings(final_deletion_topics=re.compile("private-.*"))
    settings = metadata_settings(metadata_dsn).model_copy(update={"remote_log": remote_log})
    async with running_server(settings) as server, connect(f"127.0.0.1:{server.port}") as channel:
        rlmm = GrpcRemoteLogMetadataManager()
        await rlmm.configure({"endpoints": f"127.0.0.1:{server.port}"})
        made = Service(metadata_dsn, channel, rlmm)
        await made.register(1)
        yield made
        await rlmm.close()


async def test_a_topic_is_kept_until_it_is_released_and_then_skips_the_stores_trash(service):
    orders = await service.topic("o" * 249, configs=TIERED)
    segment = await brought_to(service.rlmm, builders.remote_segment(orders, 0, 99))
    assert (await service.fate(orders), await service.keep_ms(segment)) == ("exists", DAY_MS)

    await service.delete(orders)
    assert (await service.fate(orders), await service.marked()) == ("kept", [])
    assert (len(await service.listed(orders.topic)), await service.listed("o")) == (1, [])

    await service.release(orders.topic_id)
    assert (await service.fate(orders), await service.marked()) == ("gone", [orders])
    assert await service.keep_ms(segment) == 0


@pytest.mark.parametrize(
    ("name", "configs"), [("private-a", {}), ("orders", {"aquifer.trash.enable": "false"})]
)
async def test_a_topic_that_opts_out_is_gone_at_once(service, name, configs):
    topic = await service.topic(name, configs=TIERED | configs)

    await service.delete(topic)

    assert (await service.fate(topic), await service.marked()) == ("gone", [topic])
    state = await call_unary(service.trash.DescribeTrash, trash_pb.DescribeTrashRequest())
    assert state.final_topics == "private-.*"


async def test_a_request_that_would_leave_the_records_behind_is_refused(service):
    await service.register(2)
    orders = await service.topic(num_partitions=2)
    await service.delete(orders)

    for fields in (
        {"name": "ordres"},
        {"num_partitions": 1},
        {"replication_factor": 2},
        {"configs": TIERED},
    ):
        assert (await service.restore(orders, **fields)).error_reason, fields
        assert await service.fate(orders) == "kept"

    assert not (await service.restore(orders)).error_reason


async def test_partitions_return_to_their_brokers_in_a_later_epoch(service):
    await service.register(2)
    await service.register(3)
    orders = await service.topic(num_partitions=3, replication_factor=2)
    await fence(service.stub, 3)
    [before] = (await snapshot(service.stub)).snapshot.topics
    await service.delete(orders)

    assert not (await service.restore(orders, num_partitions=4)).error_reason

    for old in before.partitions:
        new = await partition_of(service.stub, "orders", old.partition)
        assert new.replicas == old.replicas
        assert new.leader_epoch > old.leader_epoch


async def test_a_row_that_an_older_release_left_does_not_stand_for_a_later_deletion(service):
    orders = await service.topic(num_partitions=2)
    service.sql(
        "INSERT INTO deleted_topic SELECT topic_id, name, '{}', '[{}]', '[]', '[]', 0, 0 FROM topic"
    )

    await service.delete(orders)

    [kept] = await service.listed()
    assert (kept.partitions, kept.kept_until_ms - kept.deleted_ms) == (2, DAY_MS)


async def test_deleted_records_stay_deleted_when_a_topic_returns_after_a_rebuild(service):
    orders = await service.topic(configs=TIERED)
    await brought_to(service.rlmm, builders.remote_segment(orders, 0, 99))
    service.sql("UPDATE remote_log_partition SET earliest_log_offset = 40")
    await service.delete(orders)
    service.forget_remote_partitions()

    assert not (await service.restore(orders)).error_reason

    assert await service.rlmm.earliest_log_offset(orders) == 40


@pytest.mark.parametrize("configs", [{}, TIERED])
async def test_gaps_wait_for_a_deleted_topic(service, configs):
    orders = await service.topic(configs=configs)
    service.sql("INSERT INTO offset_gap SELECT topic_id, 0, 10, 20, true FROM topic")
    await service.delete(orders)
    service.forget_remote_partitions()

    service.sql(audit._FORGET.text)

    assert len(service.sql("SELECT * FROM offset_gap")) == 1


@pytest.mark.parametrize("returns", [False, True])
async def test_segments_stay_given_up_when_a_rebuild_finds_them(service, returns):
    orders = await service.topic(configs=TIERED)
    await brought_to(service.rlmm, builders.remote_segment(orders, 0, 99))
    service.sql("UPDATE topic SET configs = '{}'")
    await service.delete(orders)
    service.forget_remote_partitions()

    await (service.restore(orders) if returns else service.release(orders.topic_id))

    assert await service.marked() == [orders]


async def test_a_partition_that_apache_kafka_marks_has_not_had_its_time(service):
    partition = builders.topic_id_partition()
    segment = await brought_to(service.rlmm, builders.remote_segment(partition, 0, 99))
    service.sql("INSERT INTO kafka_topic SELECT topic_id, 'kafka' FROM remote_log_partition")

    await move_deletion(service.rlmm, partition, RemotePartitionDeleteState.DELETE_PARTITION_MARKED)

    assert await service.keep_ms(segment) == DAY_MS


async def test_brokers_learn_no_fate_during_a_recovery(service):
    service.sql(
        "INSERT INTO cluster_recovery (id, manifest_sequence, outdated, awaited_brokers, "
        "cluster_id_unknown, excluded_topic_ids) VALUES (1, 0, false, '{1}', false, '{}') ON "
        "CONFLICT (id) DO UPDATE SET awaited_brokers = '{1}'"
    )

    with pytest.raises(UnavailableError):
        await service.fate(builders.topic_id_partition())


async def test_a_reservation_is_found_again_and_what_it_got_is_disowned_with_it(service):
    orders = await service.topic(num_partitions=2, configs=TIERED)
    reserved = await service.reserve("back", orders.topic_id, 1)
    assert await service.reserve("back", orders.topic_id, 1) == reserved

    await service.release(reserved.topic_id)

    topic_id = KafkaUuid.parse(reserved.topic_id)
    assert await service.marked() == [TopicIdPartition(topic_id, "back", each) for each in (0, 1)]


async def record(service, segments):
    request = trash_pb.RecordRestoredSegmentsRequest(
        segments=map(convert.segment_metadata_to_pb, segments)
    )
    return (await call_unary(service.trash.RecordRestoredSegments, request)).is_recorded


def run_of(partition, *starts):
    """Segments of ten offsets, in two leader epochs each."""
    return [
        replace(
            builders.segment(partition=partition, size_bytes=1).metadata,
            start_offset=start,
            end_offset=start + 9,
            segment_leader_epochs={start // 10: start, start // 10 + 1: start + 5},
        )
        for start in starts
    ]


async def reserved_partition(service, name):
    reserved = await service.reserve(name, KafkaUuid.random(), 1)
    return TopicIdPartition(KafkaUuid.parse(reserved.topic_id), name, 0)


async def test_segments_recorded_together_leave_the_rows_of_single_writes(service):
    together, singly = [await reserved_partition(service, name) for name in ("one", "two")]
    assert await record(service, run_of(together, 0, 10))
    assert await record(service, run_of(together, 30))
    for each in run_of(singly, 0, 10, 30):
        await brought_to(service.rlmm, each)

    own = (
        "{topic_id,topic,segment_id,sequence,created_at_ms,updated_at_ms,timestamp_ms,"
        "event_timestamp_ms,broker_id,reason,trace_id}"
    )
    for table in ("partition", "segment", "segment_epoch", "epoch", "segment_event"):
        one, two = service.sql(
            f"SELECT jsonb_agg(each ORDER BY each::text) FROM remote_log_{table} r,"
            f" LATERAL (SELECT to_jsonb(r) - '{own}'::text[] - 'custom_metadata' AS each) x GROUP BY topic_id"
        )
        assert one == two, table


async def test_only_segments_that_continue_a_restored_partition_are_recorded_together(service):
    partition, live = await reserved_partition(service, "back"), await service.topic()
    first = run_of(partition, 0, 10)
    assert await record(service, first)

    for segments in (
        first,
        run_of(partition, 15),
        run_of(partition, 20, 25),
        run_of(partition, 30, 20),
        [*run_of(partition, 20), *run_of(live, 30)],
        run_of(live, 0),
        [],
    ):
        assert not await record(service, segments)
    await service.release(partition.topic_id)
    assert not await record(service, run_of(partition, 20))
    assert service.sql("SELECT count(*) FROM remote_log_segment") == [(2,)]


@pytest.mark.parametrize(("has_crashed", "log_end"), [(False, (0, 10)), (True, (0, 7))])
async def test_a_restored_partition_waits_for_a_dead_broker_unless_a_live_one_has_its_whole_log(
    service, has_crashed, log_end
):
    """Only a replica of a hidden topic is known to have stayed in sync."""
    is_elected = not has_crashed
    lease = await service.register(2)
    orders = await service.topic(num_partitions=2, replication_factor=2)
    await service.delete(orders)
    await fence(service.stub, 1)
    if has_crashed:
        await fence(service.stub, 2)
        lease = await service.register(2)
    await service.restore(orders)

    report = pb.ReplicaReport(
        topic_id=str(orders.topic_id),
        leader_epoch=(await partition_of(service.stub, "orders")).leader_epoch,
        log_end=pb.LogEnd(leader_epoch=log_end[0], offset=log_end[1]),
    )
    request = pb.ReportReplicasRequest(
        broker_id=2, broker_epoch=lease.broker_epoch, reports=[report]
    )
    await call_unary(service.stub.ReportReplicas, request)

    assert ((await partition_of(service.stub, "orders")).leader == 2) is is_elected
