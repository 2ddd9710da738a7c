"""The metadata service as the source of a read replica, and as its own."""

from dataclasses import replace

import builders
import psycopg
import pytest
from aquifer.metadata.v1 import audit_service_pb2 as audit_pb
from aquifer.metadata.v1 import database_service_pb2 as database_pb
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb
from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer.metadata.v1.cluster_metadata_service_pb2 import AllocateBrokerIdRequest
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.read_replica_service_pb2_grpc import (
    ReadReplicaServiceStub,
    ReplicaSourceServiceStub,
)
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE
from aquifer_core.cluster_metadata.topology import COORDINATED_FEATURE, STATELESS_FEATURE
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    InvalidRequestError,
    UnavailableError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream, call_unary
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.convert.read_replica import source_topic_from_pb
from contract.remote_log_metadata.steps import brought_to
from fixtures.metadata.cluster_calls import create, fence, register, snapshot
from fixtures.polling import eventually

OLD, NEW = (str(KafkaUuid.random()) for _ in range(2))
FEATURES = ["replication", COORDINATED_FEATURE, READ_REPLICA_FEATURE]


@pytest.fixture
def cluster(metadata_channel):
    return ClusterMetadataServiceStub(metadata_channel)


async def bind(channel, source):
    request = pb.BindReadReplicaRequest(source_cluster_id=source)
    await call_unary(ReadReplicaServiceStub(channel).BindReadReplica, request)


async def listed(channel, cluster_id=""):
    request = pb.ListSourceTopicsRequest(cluster_id=cluster_id)
    pages = call_stream(ReplicaSourceServiceStub(channel).ListSourceTopics, request, deadline_s=60)
    return [(e.topic_id, e.partitions) async for page in pages for e in page.topics]


async def report(
    channel,
    cluster_id,
    broker_id,
    topic_id,
    *,
    has_authorizer=None,
    stopped=False,
    end=0,
    rested_ms=0,
    final=(),
    **log,
):
    claim = kafka_pb.ClaimKafkaTopicsRequest(cluster_id=cluster_id, topic_ids=[topic_id])
    await call_unary(KafkaClusterServiceStub(channel).ClaimKafkaTopics, claim)
    replica = kafka_pb.ReportedReplica(
        partition=2, log_end_offset=end, led=kafka_pb.ReportedLog(**log)
    )
    topic = kafka_pb.ReportedTopic(topic_id=topic_id, name="orders", replicas=[replica])
    sent = kafka_pb.KafkaBrokerReport(
        level=LATEST_LEVEL,
        cluster_id=cluster_id,
        broker_id=broker_id,
        stopped=stopped,
        topics=[topic],
        has_authorizer=has_authorizer,
    )
    request = kafka_pb.ReportKafkaBrokerRequest(
        report=sent, rested_ms=rested_ms, final_log_starts=final
    )
    await call_unary(KafkaClusterServiceStub(channel).ReportKafkaBroker, request)


async def range_of(channel, topic_id=OLD, partition=2):
    request = pb.DescribeSourceRangesRequest(topic_ids=[topic_id], partitions=[partition])
    method = ReplicaSourceServiceStub(channel).DescribeSourceRanges
    return (await call_unary(method, request, retry=False)).ranges[0]


async def ends_of(channel):
    request = pb.DescribeSourceEndsRequest(
        topic_ids=[NEW, OLD], partitions=[2, 2], received_within_ms=600_000
    )
    return (await ReplicaSourceServiceStub(channel).DescribeSourceEnds(request)).ends


async def test_auto_means_the_only_cluster(metadata_channel):
    with pytest.raises(UnavailableError, match="no cluster"):
        await listed(metadata_channel)
    await report(metadata_channel, "one", 1, OLD)
    assert await listed(metadata_channel) == [(OLD, 3)]
    await report(metadata_channel, "two", 1, NEW)
    with pytest.raises(InvalidConfigurationError, match=r"several.*one \(Apache Kafka\), two"):
        await listed(metadata_channel)
    assert await listed(metadata_channel, "two") == [(NEW, 3)]


async def protections(channel, cluster_id=""):
    request = pb.ListSourceTopicsRequest(cluster_id=cluster_id)
    pages = call_stream(ReplicaSourceServiceStub(channel).ListSourceTopics, request, deadline_s=60)
    return [source_topic_from_pb(e).is_protected async for page in pages for e in page.topics]


async def test_a_topic_that_was_created_again_replaces_that_of_a_stopped_broker(metadata_channel):
    await report(metadata_channel, "one", 1, OLD, stopped=True)
    assert await protections(metadata_channel) == [None]
    await report(metadata_channel, "one", 2, NEW, has_authorizer=False)
    assert await listed(metadata_channel) == [(NEW, 3)]
    assert await protections(metadata_channel) == [False]
    await report(metadata_channel, "one", 1, OLD, stopped=True, has_authorizer=True)
    assert await protections(metadata_channel) == [True]


@pytest.mark.wide
@pytest.mark.parametrize("enforces", [False, True])
async def test_stateless_brokers_that_have_stopped_still_count(
    metadata_channel, metadata_dsn, cluster, enforces
):
    features = ["replication", COORDINATED_FEATURE, STATELESS_FEATURE]
    broker_id = (await cluster.AllocateBrokerId(AllocateBrokerIdRequest())).broker_id
    await register(cluster, broker_id, features=features + [ENFORCED_ACLS_FEATURE] * enforces)
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        await connection.execute(
            """INSERT INTO topic (topic_id, name, collision_name, configs)
                 VALUES (gen_random_uuid(), 'orders', 'orders', '{"remote.storage.enable": "true"}')"""
        )
    await fence(cluster, broker_id)
    assert not (await snapshot(cluster)).snapshot.brokers
    assert await protections(metadata_channel) == [enforces]


async def test_a_former_leader_does_not_bring_deleted_records_back(metadata_channel):
    await report(metadata_channel, "one", 1, OLD, leader_epoch=5, log_start_offset=40)
    await report(metadata_channel, "one", 2, OLD, leader_epoch=4, log_start_offset=10)
    request = pb.DescribeSourceRangesRequest(topic_ids=[OLD], partitions=[2])
    [found] = (
        await ReplicaSourceServiceStub(metadata_channel).DescribeSourceRanges(request)
    ).ranges
    assert (found.start_offset, found.end_offset) == (40, 40)


async def test_a_partition_is_unknown_until_its_leader_has_reported_its_lineage(metadata_channel):
    assert (await range_of(metadata_channel)).unknown
    await report(metadata_channel, "one", 1, OLD, leader_epoch=2, latest_epochs={0: 0, 2: 17})
    found = await range_of(metadata_channel)
    assert (found.unknown, found.leader_epoch, found.later_epochs) == (False, 2, {0: 0, 2: 17})
    assert (await range_of(metadata_channel, partition=1)).unknown


async def test_a_final_log_start_counts_only_for_the_last_leader(metadata_channel):
    for epoch, expected in ((4, 0), (5, 10)):
        start = kafka_pb.FinalLogStart(
            topic_id=OLD, partition=2, leader_epoch=epoch, log_start_offset=10
        )
        await report(metadata_channel, "one", 1, OLD, stopped=True, final=[start], leader_epoch=5)
        assert (await range_of(metadata_channel)).start_offset == expected


async def test_a_log_end_is_as_old_as_it_can_be(metadata_channel, metadata_dsn):
    await report(metadata_channel, "one", 1, OLD, end=30)
    assert not await ends_of(metadata_channel), "nothing dates a first report"
    for rested_ms, hours in ((0, 2), (3_600_000, 1)):
        async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
            await connection.execute("UPDATE kafka_broker SET reported_at = now() - interval '2 h'")
        await report(metadata_channel, "one", 1, OLD, end=40, rested_ms=rested_ms, leader_epoch=3)
        [end] = await ends_of(metadata_channel)
        assert (end.index, end.leader_epoch, end.log_end_offset) == (1, 3, 40)
        assert end.age_ms // 3_600_000 == hours


@pytest.mark.parametrize(
    ("cluster_id", "silent_for", "hours"), [("one", "0", 1), ("one", "1 h", 0), ("copy", "0", 0)]
)
async def test_a_log_end_is_no_newer_than_the_report_of_a_possible_successor(
    metadata_channel, metadata_dsn, cluster_id, silent_for, hours
):
    for _ in range(2):
        await report(metadata_channel, "one", 1, OLD, end=35)
    await report(metadata_channel, cluster_id, 2, OLD)
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        await connection.execute(
            (
                "UPDATE kafka_broker SET measured_at = now() - interval '1 h', reported_at = "
                "now() - %s::interval WHERE broker_id = 2"
            ),
            [silent_for],
        )
    [end] = [end for end in await ends_of(metadata_channel) if end.log_end_offset == 35]
    assert end.age_ms // 3_600_000 == hours


@pytest.mark.parametrize(
    ("cluster_id", "fields"),
    [("one", {"end": 40, "stopped": True}), ("one", {"active_offset": 9}), ("copy", {"end": 40})],
    ids=["a repeated report", "an unreadable gauge", "another cluster"],
)
async def test_a_doubtful_log_end_is_left_out(metadata_channel, cluster_id, fields):
    await report(metadata_channel, "one", 1, OLD)
    for _ in range(2):
        await report(metadata_channel, cluster_id, 1, OLD, **fields)
    assert not await ends_of(metadata_channel)


async def test_only_changed_partitions_are_listed(metadata_channel):
    async def changes(cursor):
        request = pb.ListSourceChangesRequest(cursor=cursor)
        return await ReplicaSourceServiceStub(metadata_channel).ListSourceChanges(request)

    async def quiet():
        """A running transaction of another test keeps a change in the list."""
        found = await changes((await changes(0)).cursor)
        return not (found.everything or found.topic_ids) and found

    for broker_id, topic_id in enumerate((OLD, NEW)):
        await report(metadata_channel, "one", broker_id, topic_id)
    assert (await changes(0)).everything
    assert (await changes(1 << 60)).everything
    cursor = (await eventually(quiet)).cursor
    await report(metadata_channel, "one", 0, OLD)
    await report(metadata_channel, "one", 1, NEW, log_start_offset=5)
    found = await changes(cursor)
    assert (found.topic_ids, found.partitions) == ([NEW], [2])


async def test_a_replica_that_has_seen_lost_commits_is_refused_alone(
    metadata_server, metadata_channel, cluster
):
    await register(cluster, 1)
    witness, identity = DatabaseWitness([]), ClusterIdentity(as_read_replica=True)
    address = f"127.0.0.1:{metadata_server.port}"
    async with connect(address, witness=witness, identity=identity) as channel:
        for _ in range(2):
            await range_of(channel)
        witness.position = replace(witness.position, number=witness.position.number + 10**12)
        with pytest.raises(UnavailableError, match="this read replica has seen") as raised:
            await range_of(channel)
    assert raised.value.reason is ErrorReason.DATABASE_OUTDATED
    await range_of(metadata_channel)


async def test_the_database_of_another_cluster_is_refused(metadata_channel, cluster):
    await register(cluster, 1)
    with pytest.raises(InvalidConfigurationError, match="belongs to another cluster"):
        await bind(metadata_channel, "source")
    with pytest.raises(InvalidConfigurationError, match="not that of a read replica"):
        await register(cluster, 2, features=[READ_REPLICA_FEATURE])


async def test_a_replicas_database_has_one_source_and_one_kind_of_broker(metadata_channel, cluster):
    await bind(metadata_channel, "source")
    await register(cluster, 1, features=FEATURES)
    await bind(metadata_channel, "source")
    with pytest.raises(InvalidConfigurationError, match="a read replica of cluster source"):
        await bind(metadata_channel, "other")
    with pytest.raises(InvalidConfigurationError, match="is of a read replica"):
        await register(cluster, 2)
    with pytest.raises(InvalidConfigurationError, match="name that of its source"):
        await listed(metadata_channel)
    with pytest.raises(InvalidRequestError, match="cannot be changed"):
        await create(cluster, "new")


async def test_only_the_newest_broker_changes_topics(metadata_channel, cluster):
    await bind(metadata_channel, "source")
    for broker_id in (1, 2):
        await register(cluster, broker_id, features=FEATURES)
    epochs = sorted(each.broker_epoch for each in (await snapshot(cluster)).snapshot.brokers)
    for epoch, name, topic_id in zip(epochs, ("first", "second"), (OLD, NEW), strict=True):
        topics = [pb.SourceTopic(topic_id=topic_id, name=name, partitions=1)]
        request = pb.AlterReplicaTopicsRequest(broker_epoch=epoch, topics=topics)
        await call_unary(ReadReplicaServiceStub(metadata_channel).AlterReplicaTopics, request)
    assert [each.name for each in (await snapshot(cluster)).snapshot.topics] == ["second"]


async def test_a_topic_that_is_created_again_returns_to_its_home(metadata_channel, cluster):
    await bind(metadata_channel, "source")
    for broker_id in (1, 2):
        await register(cluster, broker_id, features=FEATURES)
    epoch = max(broker.broker_epoch for broker in (await snapshot(cluster)).snapshot.brokers)

    async def homes_after(removed=(), **added):
        topics = [
            pb.SourceTopic(topic_id=topic_id, name=name, partitions=1)
            for name, topic_id in added.items()
        ]
        request = pb.AlterReplicaTopicsRequest(
            broker_epoch=epoch, removed_topic_ids=removed, topics=topics
        )
        await call_unary(ReadReplicaServiceStub(metadata_channel).AlterReplicaTopics, request)
        listed = (await snapshot(cluster)).snapshot.topics
        return {topic.name: topic.partitions[0].leader for topic in listed}

    assert await homes_after(orders=OLD) == {"orders": 1}
    assert await homes_after([OLD], other=str(KafkaUuid.random())) == {"other": 1}
    assert await homes_after(orders=NEW) == {"other": 1, "orders": 1}


async def test_a_topic_that_is_created_again_has_a_higher_leader_epoch(metadata_channel, cluster):
    """librdkafka ignores a leader whose epoch is below one that it has seen, also in another topic of that name."""
    await bind(metadata_channel, "source")
    await register(cluster, 1, features=FEATURES)
    [broker] = (await snapshot(cluster)).snapshot.brokers

    async def epoch_after(topic_id, source_epoch, removed=()):
        topic = pb.SourceTopic(
            topic_id=topic_id, name="orders", partitions=1, leader_epoch=source_epoch
        )
        request = pb.AlterReplicaTopicsRequest(
            broker_epoch=broker.broker_epoch, removed_topic_ids=removed, topics=[topic]
        )
        await call_unary(ReadReplicaServiceStub(metadata_channel).AlterReplicaTopics, request)
        [listed] = (await snapshot(cluster)).snapshot.topics
        return listed.partitions[0].leader_epoch

    former = await epoch_after(OLD, 50)
    assert await epoch_after(NEW, 0, [OLD]) > former > 50


@pytest.mark.wide
async def test_a_hole_of_a_restored_topic_is_awaited_unless_it_is_accepted(
    metadata_channel, metadata_server
):
    where = builders.topic_id_partition("restored")
    topic = {"topic_id": str(where.topic_id), "name": where.topic, "cluster_id": "kafka"}
    request = database_pb.CompleteSegmentRebuildRequest(
        restored_topics=[topic | {"source_topic_id": OLD}]
    )
    segments = GrpcRemoteLogMetadataManager()
    await segments.configure({"endpoints": f"127.0.0.1:{metadata_server.port}"})
    try:
        for arrived, awaited in (([0, 30], [(10, 30)]), ([10], [(20, 30)]), ([20], [])):
            for start in arrived:
                await brought_to(segments, builders.remote_segment(where, start, start + 9))
            await call_unary(DatabaseServiceStub(metadata_channel).CompleteSegmentRebuild, request)
            gaps = (await range_of(metadata_channel, topic["topic_id"], where.partition)).gaps
            assert [
                (gap.start_offset, gap.end_offset) for gap in gaps if not gap.accepted
            ] == awaited
        await brought_to(segments, builders.remote_segment(where, 50, 59))
        await brought_to(segments, builders.remote_segment(where, 70, 79))
        lacking = {"partition": where.partition, "start_offset": 40, "end_offset": 50}
        accepting = audit_pb.AcceptGapsRequest(topic_id=topic["topic_id"], gaps=[lacking])
        await call_unary(AuditServiceStub(metadata_channel).AcceptGaps, accepting)
        gaps = (await range_of(metadata_channel, topic["topic_id"], where.partition)).gaps
        assert [(gap.start_offset, gap.accepted) for gap in gaps] == [(40, True), (60, False)]
    finally:
        await segments.close()
