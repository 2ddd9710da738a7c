"""ClusterMetadataService through gRPC, on a real PostgreSQL: in-sync replicas, and replicas that are refused."""

from typing import Any

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_metadata.app import running_server
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import Stub, create, partition_of, register, snapshot
from fixtures.metadata.metadata_service import metadata_settings


async def altered(stub, change):
    response = await call_unary(stub.AlterPartitions, pb.AlterPartitionsRequest(changes=[change]))
    return response.results[0]


async def test_isr_changes_compare_the_partition_epoch_and_the_leader(
    cluster_stub: Stub,
) -> None:
    for broker in (1, 2):
        await register(cluster_stub, broker)
    made = await create(cluster_stub, "orders", replication_factor=2)
    before = made.topic.partitions[0]
    leader, follower = before.replicas

    async def change(**fields):
        request: dict[str, Any] = {
            "topic_id": made.topic_id,
            "partition": 0,
            "broker_id": leader,
            "leader_epoch": 0,
            "partition_epoch": before.partition_epoch,
            "isr": [leader],
        }
        return await altered(cluster_stub, pb.AlterPartitionRequest(**(request | fields)))

    assert (await change(broker_id=follower)).error_reason == "NOT_LEADER"
    shrunk = (await change()).partition
    assert (list(shrunk.isr), shrunk.partition_epoch) == ([leader], before.partition_epoch + 1)
    assert (await change()).partition == shrunk, "a repeat after a lost answer succeeds"
    assert (await change(isr=[leader, follower])).error_reason == "CONCURRENT_UPDATE"
    stranger = await change(isr=[leader, 9], partition_epoch=shrunk.partition_epoch)
    assert stranger.error_reason == "INVALID_REQUEST"
    await register(cluster_stub, leader)
    assert (await change()).error_reason == "STALE_LEADER_EPOCH"
    assert (await change(partition=7)).error_reason == "PARTITION_NOT_FOUND"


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
    moved = (await altered(cluster_stub, request)).partition
    assert (list(moved.replicas), list(moved.isr), moved.leader) == ([2], [2], 2)
    assert moved.leader_epoch == moving.leader_epoch + 1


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
