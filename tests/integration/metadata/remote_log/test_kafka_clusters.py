"""The reports of Apache Kafka's brokers, the owners of its topics, and the gauges and commands on top of them."""

import json
from dataclasses import replace

import psycopg
import pytest
from aquifer.common.v1 import segment_pb2
from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as segments_pb
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer.metadata.v1.remote_store_service_pb2 import SampleSegmentsRequest
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer_core.bounds.services import REPLICA_WATCHES
from aquifer_core.errors import InvalidRequestError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log import origins
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_metadata.adapters.postgres.remote_log import kafka_clusters
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.server import stream_limits
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.kafka_gauges import KafkaGauges
from fixtures.stack.admin_command import AdminCommand
from sqlalchemy import text

ORDERS, OTHER = (str(KafkaUuid.random()) for _ in range(2))


@pytest.fixture
def stub(metadata_channel):
    return KafkaClusterServiceStub(metadata_channel)


@pytest.fixture
def admin(metadata_server):
    return AdminCommand(metadata=f"127.0.0.1:{metadata_server.port}")


async def report(stub, cluster, broker, topic_id=ORDERS, *, stopped=False, failures=(), **log):
    """The broker leads partition 0 of `orders`, unless `topic_id` is None."""
    replica = pb.ReportedReplica(led=pb.ReportedLog(**log), failures=failures)
    topics = (
        [pb.ReportedTopic(topic_id=topic_id, name="orders", replicas=[replica])] if topic_id else []
    )
    sent = pb.KafkaBrokerReport(
        level=LATEST_LEVEL, cluster_id=cluster, broker_id=broker, stopped=stopped, topics=topics
    )
    await call_unary(
        stub.ReportKafkaBroker, pb.ReportKafkaBrokerRequest(report=sent), deadline_s=60
    )


async def claim(stub, cluster, *topic_ids):
    request = pb.ClaimKafkaTopicsRequest(cluster_id=cluster, topic_ids=topic_ids)
    return dict((await stub.ClaimKafkaTopics(request)).other_owners)


async def measured(stub):
    """The gauges, and the counts of findings."""
    gauges = KafkaGauges(lambda: stub.ListKafkaBrokers(pb.ListKafkaBrokersRequest()))
    await gauges.record()
    counts = {code: count for (code, _), count in gauges._findings.counts.items() if count}
    return gauges.values, counts


async def finish(channel, partition, offset, reason):
    stub = RemoteLogMetadataServiceStub(channel)
    where = TopicIdPartition(topic_id=ORDERS, topic="orders", partition=partition)
    segment_id = segment_pb2.RemoteLogSegmentId(
        topic_id_partition=where, id=str(KafkaUuid.random())
    )
    started = segment_pb2.RemoteLogSegmentMetadata(
        segment_id=segment_id,
        start_offset=offset,
        end_offset=offset,
        segment_leader_epochs={0: offset},
        state=segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED,
    )
    await stub.AddRemoteLogSegmentMetadata(
        segments_pb.AddRemoteLogSegmentMetadataRequest(metadata=started)
    )
    update = segment_pb2.RemoteLogSegmentMetadataUpdate(
        segment_id=segment_id,
        state=segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED,
        reason=reason,
    )
    await stub.UpdateRemoteLogSegmentMetadata(
        segments_pb.UpdateRemoteLogSegmentMetadataRequest(update=update)
    )
    return segment_id


async def assert_only_the_original_records_empty_indexes(stub, metadata_channel):
    ids = [await finish(metadata_channel, 0, offset, "") for offset in range(3)]

    async def next_with_index_after(cluster):
        named = [ids[0].id, ids[1].id, str(KafkaUuid.random())]
        await stub.RecordEmptyTransactionIndexes(
            pb.RecordEmptyTransactionIndexesRequest(cluster_id=cluster, segment_ids=named)
        )
        request = segments_pb.GetNextSegmentWithTxnIndexRequest(
            topic_id_partition=ids[0].topic_id_partition
        )
        found = await RemoteLogMetadataServiceStub(metadata_channel).GetNextSegmentWithTxnIndex(
            request
        )
        return found.metadata.start_offset

    assert await next_with_index_after("copy") == 0
    assert await next_with_index_after("original") == 2
    listing = RemoteLogMetadataServiceStub(metadata_channel).ListRemoteLogSegments(
        segments_pb.ListRemoteLogSegmentsRequest(topic_id_partition=ids[0].topic_id_partition)
    )
    flags = [each.txn_index_empty async for page in listing for each in page.segments]
    assert flags == [True, True, False]


async def test_a_topic_belongs_to_the_first_cluster_until_that_is_forgotten(
    stub, admin, metadata_channel
):
    assert await claim(stub, "original", ORDERS) == {}
    assert await claim(stub, "copy", ORDERS, OTHER) == {ORDERS: "original"}
    await assert_only_the_original_records_empty_indexes(stub, metadata_channel)
    await report(stub, "copy", 1)
    assert (await measured(stub))[1] == {"cluster_mismatch": 1}
    assert (await admin.json("kafka", "forget", "original"))["released_topics"] == 1
    assert await claim(stub, "copy", ORDERS) == {}
    assert (await measured(stub))[1] == {}
    assert "is not known" in (await admin.run("kafka", "forget", "original")).err


async def test_lag_and_failures_are_those_of_the_newest_leader_in_each_cluster(stub):
    failing = [pb.ReportedFailure(task=pb.KAFKA_TASK_COPY, count=3)]
    await report(stub, "a", 1, leader_epoch=5, copy_lag_bytes=70, copy_lag_ms=9, failures=failing)
    await report(stub, "a", 2, leader_epoch=4, copy_lag_bytes=1000)
    await report(stub, "b", 1, OTHER, gap_start_offset=3, gap_end_offset=5)
    values, findings = await measured(stub)
    assert values[semconv.KAFKA_COPY_LAG_BYTES] == {("a", "orders"): 70, ("b", "orders"): 0}
    assert values[semconv.KAFKA_COPY_LAG_AGE]["a", "orders"] == 9
    assert +values[semconv.KAFKA_TASKS_FAILING] == {("a", "copy"): 1}
    assert findings == {"offsets_missing": 1}


async def test_a_broker_is_missed_unless_it_left_a_running_cluster_empty(stub, admin, metadata_dsn):
    await report(stub, "a", 1)
    await report(stub, "a", 2, None, stopped=True)
    assert (await measured(stub))[1] == {}
    async with await psycopg.AsyncConnection.connect(metadata_dsn, autocommit=True) as database:
        await database.execute("UPDATE kafka_broker SET reported_at = now() - interval '1 minute'")
    assert (await measured(stub))[1] == {"broker_down": 2}
    assert (await admin.json("kafka", "forget", "a", "2"))["broker_ids"] == [2]
    assert (await measured(stub))[1] == {"broker_down": 1}


async def test_namesakes_in_two_clusters_need_a_choice(stub, admin):
    await report(stub, "a", 1)
    await report(stub, "b", 1, OTHER)
    listed = (await admin.json("topics", "list"))["topics"]
    assert [(each["topic_id"], each["cluster_id"]) for each in listed] == [
        (ORDERS, "a"),
        (OTHER, "b"),
    ]
    refused = await admin.run("topics", "describe", "orders")
    assert (refused.code, "--topic-id" in refused.err) == (1, True)
    described = await admin.json("topics", "describe", "orders", f"--topic-id={OTHER}")
    assert described["topic"]["cluster_id"] == "b"


async def test_segments_are_counted_by_plugin(admin, metadata_channel, monkeypatch):
    statement = str(kafka_clusters._COUNTS.statement).replace(
        f"LIMIT {kafka_clusters._COUNT_PAGE}", "LIMIT 2"
    )
    monkeypatch.setattr(kafka_clusters._COUNTS, "statement", kafka_clusters.text(statement))
    monkeypatch.setattr(kafka_clusters, "_COUNT_PAGE", 2)
    for offset, reason in enumerate((origins.IMPORTED_UNCHECKED, origins.IMPORTED, "")):
        await finish(metadata_channel, 0, offset, reason)
        await finish(metadata_channel, 1, offset, origins.ANOTHER_PLUGIN)
    [row] = (await admin.json("kafka", "segments"))["topics"]
    assert [row[f"{each}_segments"] for each in ("aquifer", "other_plugin", "unchecked")] == [
        2,
        3,
        1,
    ]
    sample = await RemoteStoreServiceStub(metadata_channel).SampleSegments(SampleSegmentsRequest())
    assert [each.segment_id.topic_id_partition.partition for each in sample.segments] == [0]


async def test_an_invalid_report_is_refused(stub):
    for cluster, broker, topic_id in (
        ("", 1, ORDERS),
        ("a\0", 1, ORDERS),
        ("a" * 256, 1, ORDERS),
        ("a", -1, ORDERS),
        ("a", 1, "short"),
    ):
        with pytest.raises(InvalidRequestError):
            await report(stub, cluster, broker, topic_id)


async def watch_findings(admin):
    found = json.loads((await admin.run("status", "--json")).out)["findings"]
    return [finding for finding in found if finding["code"] == "watch_failing"]


async def test_a_watch_that_keeps_failing_is_an_error(stub, admin):
    for failing_ms, severities in ((2_000, []), (11_000, ["error"])):
        sent = pb.KafkaBrokerReport(
            level=LATEST_LEVEL,
            cluster_id="a",
            watch_error="PERMISSION_DENIED",
            watch_failing_ms=failing_ms,
        )
        await stub.ReportKafkaBroker(pb.ReportKafkaBrokerRequest(report=sent))
        found = await watch_findings(admin)
        assert [finding["severity"] for finding in found] == severities
    assert "PERMISSION_DENIED" in found[0]["cause"]


async def test_a_refused_watch_of_one_partition_is_an_error(metadata_channel, admin, monkeypatch):
    method = "/aquifer.metadata.v1.RemoteLogMetadataService/WatchPartition"
    monkeypatch.setitem(stream_limits._OPEN_STREAMS, method, replace(REPLICA_WATCHES, most=0))
    monkeypatch.setattr(stream_limits, "_REFUSAL_KEPT_S", 600)
    request = segments_pb.WatchPartitionRequest(
        topic_id_partition=TopicIdPartition(topic_id=ORDERS, topic="orders")
    )
    with pytest.raises(UnavailableError):
        await anext(RemoteLogMetadataServiceStub(metadata_channel).WatchPartition(request))
    [finding] = await watch_findings(admin)
    assert "Use WatchSegments" in finding["cause"]
    monkeypatch.setattr(stream_limits, "_REFUSAL_KEPT_S", 0)
    assert not await watch_findings(admin)


async def test_a_report_costs_what_has_changed_since_the_stored_one(stub, metadata_database):
    async def send(log_start, **relative):
        led = pb.ReportedLog(log_start_offset=log_start)
        replicas = [pb.ReportedReplica(partition=number, led=led) for number in range(2)]
        topic = pb.ReportedTopic(topic_id=ORDERS, name="orders", replicas=replicas)
        sent = pb.KafkaBrokerReport(level=LATEST_LEVEL, cluster_id="a", broker_id=1, topics=[topic])
        request = pb.ReportKafkaBrokerRequest(report=sent, **relative)
        return (await stub.ReportKafkaBroker(request)).revision

    async def is_known(revision):
        request = pb.ReportKafkaBrokerUnchangedRequest(
            cluster_id="a", broker_id=1, revision=revision
        )
        return (await stub.ReportKafkaBrokerUnchanged(request)).is_known

    async def log_starts():
        query = text("SELECT log_start_offset FROM kafka_partition ORDER BY partition")
        return [row.log_start_offset for row in await metadata_database.rows(query)]

    await claim(stub, "a", ORDERS)
    first = await send(0)
    second = await send(5, previous_revision=first, changed_leaders=[{"replica": 1}])
    assert await log_starts() == [0, 5]
    assert await send(9, previous_revision=first, changed_leaders=[{"replica": 0}]) == 0
    assert await log_starts() == [0, 5]
    with pytest.raises(InvalidRequestError, match="not in the report"):
        await send(9, previous_revision=second, changed_leaders=[{"replica": 2}])

    reads = []

    def brokers():
        reads.append(True)
        return stub.ListKafkaBrokers(pb.ListKafkaBrokersRequest())

    gauges = KafkaGauges(
        brokers, revisions=kafka_clusters.SqlKafkaClusters(metadata_database).revisions
    )
    await metadata_database.execute(
        text("UPDATE kafka_broker SET reported_at = now() - interval '1 hour'")
    )
    await gauges.record()
    await gauges.record()
    assert (len(reads), gauges._findings.counts["broker_down", "error"]) == (1, 1)
    assert (await is_known(first), await is_known(second)) == (False, True)
    await gauges.record()
    assert (len(reads), gauges._findings.counts["broker_down", "error"]) == (2, 0)
    await stub.ForgetKafkaBrokers(pb.ForgetKafkaBrokersRequest(cluster_id="a"))
    assert not await is_known(second)
