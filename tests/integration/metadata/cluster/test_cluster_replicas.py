"""ClusterMetadataService through gRPC, on a real PostgreSQL: in-sync replicas, and replicas that are refused."""

from typing import Any

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.errors import (
    ConcurrentUpdateError,
    InvalidRequestError,
    NotLeaderError,
    RemoteResourceNotFoundError,
    StaleLeaderEpochError,
)
from aquifer_metadata.app import running_server
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import Stub, create, partition_of, register, snapshot
from fixtures.metadata.metadata_service import metadata_settings

UNREPLICATED = "without support for replication"


async def test_isr_changes_compare_the_partition_epoch_and_the_leader(
    cluster_stub: Stub,
) -> None:
    for broker in (1, 2):
        await register(cluster_stub, broker)
    made = await create(cluster_stub, "orders", replication_factor=2)
    before = made.topic.partitions[0]
    leader, follower = before.replicas

    async def change(**fields: Any) -> pb.Partition:
        request: dict[str, Any] = {
            "topic_id": made.topic_id,
            "partition": 0,
            "broker_id": leader,
            "leader_epoch": 0,
            "partition_epoch": before.partition_epoch,
            "isr": [leader],
        }
        answer: pb.AlterPartitionResponse = await call_unary(
            cluster_stub.AlterPartition, pb.AlterPartitionRequest(**(request | fields))
        )
        return answer.partition

    with pytest.raises(NotLeaderError):
        await change(broker_id=follower)
    shrunk = await change()
    assert (list(shrunk.isr), shrunk.partition_epoch) == ([leader], before.partition_epoch + 1)
    assert await change() == shrunk, "a repeat after a lost answer succeeds"
    with pytest.raises(ConcurrentUpdateError):
        await change(isr=[leader, follower])
    with pytest.raises(InvalidRequestError):
        await change(isr=[leader, 9], partition_epoch=shrunk.partition_epoch)
    await register(cluster_stub, leader)
    with pytest.raises(StaleLeaderEpochError) as stale:
        await change()
    assert stale.value.metadata == {"given": "0", "current": "1"}
    with pytest.raises(RemoteResourceNotFoundError):
        await change(partition=7)


async def test_a_reassignment_keeps_the_old_replicas_until_the_new_ones_are_in_sync(
    cluster_stub: Stub,
) -> None:
    for broker in (1, 2):
        await register(cluster_stub, broker)
    made = await create(
        cluster_stub,
        "orders",
        num_partitions=-1,
        replication_factor=-1,
        assignments=[pb.ReplicaAssignment(partition=0, replicas=[1])],
    )
    await call_unary(
        cluster_stub.ReassignPartitions,
        pb.ReassignPartitionsRequest(
            reassignments=[pb.PartitionReassignment(topic="orders", partition=0, replicas=[2])]
        ),
    )
    moving = await partition_of(cluster_stub, "orders")
    assert (list(moving.replicas), list(moving.isr), moving.leader) == ([2, 1], [1], 1)
    request = pb.AlterPartitionRequest(
        topic_id=made.topic_id,
        partition=0,
        broker_id=1,
        leader_epoch=moving.leader_epoch,
        partition_epoch=moving.partition_epoch,
        isr=[1, 2],
    )
    moved = (await call_unary(cluster_stub.AlterPartition, request)).partition
    assert (list(moved.replicas), list(moved.isr), moved.leader) == ([2], [2], 2)
    assert moved.leader_epoch == moving.leader_epoch + 1


async def test_brokers_of_a_release_without_replication_get_no_shared_partitions(
    cluster_stub: Stub,
) -> None:
    for broker in (1, 2):
        await register(cluster_stub, broker, features=[])
    chosen = {"num_partitions": -1, "replication_factor": -1}
    assignment = pb.ReplicaAssignment(partition=0, replicas=[1, 2])
    for refused in (
        await create(cluster_stub, "x", replication_factor=2),
        await create(cluster_stub, "x", **chosen, assignments=[assignment]),
    ):
        assert refused.error_reason == "INVALID_REPLICATION_FACTOR"
        assert UNREPLICATED in refused.error_message
        assert "use 1" in refused.error_message
    await create(cluster_stub, "orders")
    grown = await call_unary(
        cluster_stub.CreatePartitions,
        pb.CreatePartitionsRequest(
            topics=[
                pb.NewPartitions(
                    name="orders",
                    total_count=2,
                    assignments=[pb.ReplicaAssignment(partition=1, replicas=[1, 2])],
                )
            ]
        ),
    )
    assert grown.results[0].error_reason == "INVALID_REPLICATION_FACTOR"
    assert UNREPLICATED in grown.results[0].error_message


async def test_legacy_topic_does_not_grow_with_empty_replicas(
    metadata_dsn: str,
) -> None:
    """It was made with two replicas, and is given more partitions by a service that allows one."""
    wide = metadata_settings(metadata_dsn, max_replication_factor=2)
    async with running_server(wide) as server, connect(f"127.0.0.1:{server.port}") as channel:
        stub = ClusterMetadataServiceStub(channel)
        for broker in (1, 2):
            await register(stub, broker)
        await create(stub, "orders", replication_factor=2)
    narrow = metadata_settings(metadata_dsn, max_replication_factor=1)
    async with running_server(narrow) as server, connect(f"127.0.0.1:{server.port}") as channel:
        answer = await call_unary(
            ClusterMetadataServiceStub(channel).CreatePartitions,
            pb.CreatePartitionsRequest(topics=[pb.NewPartitions(name="orders", total_count=2)]),
        )
    assert answer.results[0].error_reason == "INVALID_REPLICATION_FACTOR"


@pytest.mark.parametrize("replicas", [[2], [1, 2]])
async def test_a_partition_is_not_moved_to_where_it_would_begin_empty(
    cluster_stub: Stub, replicas: list[int]
) -> None:
    for broker in (1, 2):
        await register(cluster_stub, broker, features=[])
    await create(
        cluster_stub,
        "orders",
        num_partitions=-1,
        replication_factor=-1,
        assignments=[pb.ReplicaAssignment(partition=0, replicas=[1])],
    )
    before = await partition_of(cluster_stub, "orders")

    async def reassign(to: list[int]) -> None:
        reassignment = pb.PartitionReassignment(topic="orders", partition=0, replicas=to)
        request = pb.ReassignPartitionsRequest(reassignments=[reassignment])
        await call_unary(cluster_stub.ReassignPartitions, request)

    with pytest.raises(InvalidRequestError, match=UNREPLICATED) as refused:
        await reassign(replicas)
    assert refused.value.reason == "INVALID_REPLICATION_FACTOR"
    assert await partition_of(cluster_stub, "orders") == before
    await reassign([1])
    assert list((await partition_of(cluster_stub, "orders")).replicas) == [1]


async def test_a_batch_of_isr_changes_is_one_version_with_a_result_each(cluster_stub):
    for broker in (1, 2):
        await register(cluster_stub, broker)
    made = await create(cluster_stub, "orders", num_partitions=4, replication_factor=2)
    changes = [
        pb.AlterPartitionRequest(
            topic_id=made.topic_id,
            partition=each.partition,
            broker_id=each.leader,
            isr=[each.leader],
        )
        for each in made.topic.partitions
    ]
    changes[1].partition_epoch, changes[2].partition = 5, 99
    version = (await snapshot(cluster_stub)).version
    response = await call_unary(
        cluster_stub.AlterPartitions, pb.AlterPartitionsRequest(changes=changes)
    )
    assert [(each.error_reason, len(each.partition.isr)) for each in response.results] == [
        ("", 1),
        ("CONCURRENT_UPDATE", 2),
        ("PARTITION_NOT_FOUND", 0),
        ("", 1),
    ]
    assert (await snapshot(cluster_stub)).version == version + 1
