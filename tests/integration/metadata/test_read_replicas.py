"""The metadata service as the source of a read replica, and as its own."""

import pytest
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb
from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.read_replica_service_pb2_grpc import (
    ReadReplicaServiceStub,
    ReplicaSourceServiceStub,
)
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE
from aquifer_core.cluster_metadata.topology import COORDINATED_FEATURE
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.client.calls import call_stream, call_unary
from fixtures.metadata.cluster_calls import create, register, snapshot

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


async def report(channel, cluster_id, broker_id, topic_id, *, stopped=False, **log):
    claim = kafka_pb.ClaimKafkaTopicsRequest(cluster_id=cluster_id, topic_ids=[topic_id])
    await call_unary(KafkaClusterServiceStub(channel).ClaimKafkaTopics, claim)
    replica = kafka_pb.ReportedReplica(partition=2, led=kafka_pb.ReportedLog(**log))
    topic = kafka_pb.ReportedTopic(topic_id=topic_id, name="orders", replicas=[replica])
    sent = kafka_pb.KafkaBrokerReport(
        cluster_id=cluster_id, broker_id=broker_id, stopped=stopped, topics=[topic]
    )
    request = kafka_pb.ReportKafkaBrokerRequest(report=sent)
    await call_unary(KafkaClusterServiceStub(channel).ReportKafkaBroker, request)


async def test_auto_means_the_only_cluster(metadata_channel):
    with pytest.raises(UnavailableError, match="no cluster"):
        await listed(metadata_channel)
    await report(metadata_channel, "one", 1, OLD)
    assert await listed(metadata_channel) == [(OLD, 3)]
    await report(metadata_channel, "two", 1, NEW)
    with pytest.raises(InvalidConfigurationError, match=r"several.*one \(Apache Kafka\), two"):
        await listed(metadata_channel)
    assert await listed(metadata_channel, "two") == [(NEW, 3)]


async def test_a_topic_that_was_created_again_replaces_that_of_a_stopped_broker(metadata_channel):
    await report(metadata_channel, "one", 1, OLD, stopped=True)
    await report(metadata_channel, "one", 2, NEW)
    assert await listed(metadata_channel) == [(NEW, 3)]


async def test_a_former_leader_does_not_bring_deleted_records_back(metadata_channel):
    await report(metadata_channel, "one", 1, OLD, leader_epoch=5, log_start_offset=40)
    await report(metadata_channel, "one", 2, OLD, leader_epoch=4, log_start_offset=10)
    request = pb.DescribeSourceRangesRequest(topic_ids=[OLD], partitions=[2])
    [found] = (
        await ReplicaSourceServiceStub(metadata_channel).DescribeSourceRanges(request)
    ).ranges
    assert (found.start_offset, found.end_offset) == (40, 40)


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
