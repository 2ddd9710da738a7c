"""A broker without the only copy of a partition serves nothing in its place."""

import shutil

import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2 import GiveUpReplicasRequest
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_broker.app import BrokerNode
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.client.calls import call_unary
from fixtures.broker.cluster_steps import stored_topic
from fixtures.broker.logs import client_batch
from fixtures.broker.node import broker_properties
from fixtures.broker.replicated_brokers import ReplicatedBrokers, produce
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    async with ReplicatedBrokers(tmp_path, cluster_metadata) as brokers:
        yield brokers


@pytest.mark.parametrize("lost", ["1", "1/t-0"])
async def test_the_partition_is_offline_until_its_log_returns_or_is_given_up(cluster, lost):
    place, away = cluster.root / lost, cluster.root / "away"

    async def start_without_log():
        await cluster.stop(1)
        place.rename(away)
        await cluster.start(1)
        await eventually(lambda: cluster.nodes[1].view.topic("t").partition(0).missing_replicas)
        error, _ = await produce(await cluster.connect(1), client_batch())
        assert error is ErrorCode.kafka_storage_error
        assert not (cluster.root / "1/t-0").exists()

    await cluster.start(1)
    await produce(await cluster.create(1), client_batch(5))
    await start_without_log()
    await cluster.stop(1)
    shutil.rmtree(place, ignore_errors=True)
    away.rename(place)
    await cluster.start(1)
    assert await produce(await cluster.leader(1), client_batch()) == (ErrorCode.none, 5)

    await start_without_log()
    topic_id = str((await stored_topic(cluster.metadata)).topic_id)
    request = GiveUpReplicasRequest(broker_id=1, topic_id=topic_id, partitions=[0])
    give_up = ClusterMetadataServiceStub(cluster.metadata.channel).GiveUpReplicas
    assert (await call_unary(give_up, request)).partitions == [0]
    assert await produce(await cluster.leader(1), client_batch()) == (ErrorCode.none, 6)


@pytest.mark.parametrize("records", [0, 5])
async def test_a_follower_begins_again_after_its_leader_has_flushed(cluster, records):
    await cluster.start(1, 2)
    topic = await cluster.create(1, 2)
    if records:
        await produce(topic, client_batch(records))
    await eventually(lambda: 2 in cluster.nodes[1].view.topic("t").partition(0).directories)
    await cluster.stop(2)
    shutil.rmtree(cluster.root / "2")
    assert cluster.log(1).recovery_point == 0

    await cluster.start(2)
    await eventually((cluster.root / "2/t-0").exists)
    assert cluster.log(1).recovery_point == records
    await cluster.until_isr(1, 2)
    assert cluster.log_bytes(2) == cluster.log_bytes(1)


async def test_a_broker_with_disks_must_name_them(tmp_path):
    properties = broker_properties(tmp_path, 1)
    del properties["log.dirs"]
    with pytest.raises(InvalidConfigurationError, match=r"log\.dirs.*/tmp/kafka-logs"):
        await BrokerNode(BrokerConfig.parse(properties)).__aenter__()
