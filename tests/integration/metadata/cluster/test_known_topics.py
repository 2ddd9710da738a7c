"""Topics created under an id whose remote segments are known: after a rebuild, or to undo a deletion."""

from collections.abc import AsyncIterator

import builders
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_broker.transactions.last_ended import Ended, LastEnded, Position
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.cluster_metadata.trash import TRASH_ENABLE
from aquifer_core.errors import InvalidRequestError, InvalidStateTransitionError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.state import RemotePartitionDeleteState
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.schema import migrate
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import RemoteLogSettings
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.server.lifecycle import GrpcServer
from contract.remote_log_metadata.steps import brought_to, deletions, found, move_deletion
from fixtures.metadata.cluster_calls import Stub, create, partition_of, register
from fixtures.metadata.metadata_service import metadata_settings
from sqlalchemy import text

TIERED = {"remote.storage.enable": "true"}
MARKED, STARTED, FINISHED = RemotePartitionDeleteState
FINISHED_ID = text("""
INSERT INTO transaction_log (
  transactional_id, producer, previous_producer, marker_producer, phase, partitions,
  cluster_version, has_offsets, timed_out, timeout_ms, started_ms, updated_ms, coordinator_epoch,
  version, last_ended)
VALUES (
  :name, '{1,0}', '{-1,-1}', '{-1,-1}', 'CompleteCommit', '[]', 0, false, false, 1000, 0, 0, 0, 1,
  :last_ended)
""")


@pytest.fixture
async def rlmm(metadata_server: GrpcServer) -> AsyncIterator[GrpcRemoteLogMetadataManager]:
    manager = GrpcRemoteLogMetadataManager()
    await manager.configure({"endpoints": f"127.0.0.1:{metadata_server.port}"})
    yield manager
    await manager.close()


async def delete(stub: Stub, name: str) -> None:
    answer = await call_unary(stub.DeleteTopics, pb.DeleteTopicsRequest(names=[name]))
    assert not answer.results[0].error_reason


async def test_a_rebuilt_topic_is_attached_above_the_epochs_of_its_segments(
    cluster_stub: Stub, rlmm: GrpcRemoteLogMetadataManager
) -> None:
    """An import carries no leader's epoch; a new leader of epoch 0 would otherwise hide what was copied."""
    await register(cluster_stub, 1)
    partition = builders.topic_id_partition("orders", 1)
    segment = await brought_to(rlmm, builders.remote_segment(partition, 0, 99, {4: 0, 9: 50}))
    topic_id = str(partition.topic_id)
    made = await create(cluster_stub, "orders", num_partitions=3, topic_id=topic_id)
    assert made.topic_id == topic_id
    epochs = [(await partition_of(cluster_stub, "orders", n)).leader_epoch for n in range(3)]
    assert epochs == [0, 10, 0]
    assert await found(rlmm, partition, 9, 60) == segment.segment_id
    added = builders.remote_segment(partition, 100, 199, {10: 100})
    await rlmm.add_remote_log_segment_metadata(added, leader_epoch=10)


async def epochs_after_growth(stub: Stub, name: str) -> list[int]:
    request = pb.CreatePartitionsRequest(topics=[pb.NewPartitions(name=name, total_count=2)])
    assert not (await call_unary(stub.CreatePartitions, request)).results[0].error_reason
    return [(await partition_of(stub, name, number)).leader_epoch for number in range(2)]


async def test_no_partition_of_a_reused_id_repeats_a_leader_epoch(cluster_stub: Stub) -> None:
    await register(cluster_stub, 1)
    final = {TRASH_ENABLE: "false"}
    erased = await create(cluster_stub, "orders", num_partitions=2, configs=final)
    await delete(cluster_stub, "orders")

    await create(cluster_stub, "orders", topic_id=erased.topic_id)
    await create(cluster_stub, "other")

    assert await epochs_after_growth(cluster_stub, "orders") == [1, 1]
    assert await epochs_after_growth(cluster_stub, "other") == [0, 0]


async def test_a_topic_from_the_trash_gets_new_partitions_in_epoch_0(metadata_dsn: str) -> None:
    """Only such a partition is placed in another log directory when one has failed."""
    plain = metadata_settings(metadata_dsn)
    patient = plain.model_copy(update={"remote_log": RemoteLogSettings(undelete_grace_s=3600.0)})
    async with running_server(patient) as server, connect(f"127.0.0.1:{server.port}") as channel:
        stub = ClusterMetadataServiceStub(channel)
        await register(stub, 1)
        made = await create(stub, "orders")
        await delete(stub, "orders")
        await create(stub, "orders", topic_id=made.topic_id)

        restored, added = await epochs_after_growth(stub, "orders")

    assert restored > 0
    assert added == 0


async def test_an_id_erased_before_the_migration_starts_above_remembered_epochs(
    database_dsn: str,
) -> None:
    options, topic_id = DatabaseOptions(dsn=database_dsn, pool_size=2), KafkaUuid.random()
    async with running_server(metadata_settings(database_dsn)):
        pass  # It creates the cluster.
    await migrate(options, "0036")
    async with Database(options) as database:
        for name, epochs in {"none": [], "low": [3], "high": [2, 7, 5]}.items():
            ended = {
                TopicIdPartition(topic_id, "orders", number): Ended(Position(epoch, 99), True)
                for number, epoch in enumerate(epochs)
            }
            row = {"name": name, "last_ended": LastEnded(b"").encode_with(ended)}
            await database.write(lambda connection, row=row: connection.execute(FINISHED_ID, row))
    await migrate(options)

    async with (
        running_server(metadata_settings(database_dsn)) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
    ):
        stub = ClusterMetadataServiceStub(channel)
        await register(stub, 1)
        await create(stub, "orders", topic_id=str(topic_id))
        assert await epochs_after_growth(stub, "orders") == [8, 8]


async def test_an_id_that_does_not_fit_is_refused_with_its_reason(
    cluster_stub: Stub, rlmm: GrpcRemoteLogMetadataManager
) -> None:
    await register(cluster_stub, 1)
    partition = builders.topic_id_partition("orders", 2)
    await brought_to(rlmm, builders.remote_segment(partition, 0, 99))
    topic_id = str(partition.topic_id)

    async def refusal(name: str, **fields: object) -> str:
        return (await create(cluster_stub, name, **fields)).error_reason

    assert await refusal("other", topic_id=topic_id, num_partitions=3) == "INVALID_TOPIC"
    assert await refusal("orders", topic_id=topic_id, num_partitions=2) == "INVALID_PARTITIONS"
    assert await refusal("orders", topic_id=str(KafkaUuid.ZERO)) == "INVALID_TOPIC"
    assert await refusal("orders", topic_id=topic_id, num_partitions=3) == ""
    assert await refusal("second", topic_id=topic_id) == "TOPIC_ALREADY_EXISTS"
    with pytest.raises(InvalidRequestError, match="topic_id"):
        await create(cluster_stub, "third", topic_id="not an id")


async def test_validate_only_attaches_nothing(
    cluster_stub: Stub, rlmm: GrpcRemoteLogMetadataManager
) -> None:
    await register(cluster_stub, 1)
    made = await create(cluster_stub, "orders", configs=TIERED)
    await delete(cluster_stub, "orders")
    new = pb.NewTopic(name="orders", num_partitions=1, replication_factor=1, topic_id=made.topic_id)
    request = pb.CreateTopicsRequest(topics=[new], validate_only=True)
    answer = await call_unary(cluster_stub.CreateTopics, request)
    assert answer.results[0].error_reason == ""
    assert [each.state for each in await deletions(rlmm)] == [MARKED]


@pytest.mark.parametrize("begun", [[], [STARTED], [STARTED, FINISHED]])
async def test_deletion_can_be_undone_until_it_starts(
    cluster_stub: Stub,
    rlmm: GrpcRemoteLogMetadataManager,
    begun: list[RemotePartitionDeleteState],
) -> None:
    await register(cluster_stub, 1)
    made = await create(cluster_stub, "orders", num_partitions=2, configs=TIERED)
    topic_id = KafkaUuid.parse(made.topic_id)
    partitions = [TopicIdPartition(topic_id, "orders", number) for number in range(2)]
    segment = await brought_to(rlmm, builders.remote_segment(partitions[0], 0, 99))
    await delete(cluster_stub, "orders")
    await move_deletion(rlmm, partitions[1], *begun)
    again = await create(
        cluster_stub, "orders", num_partitions=2, configs=TIERED, topic_id=made.topic_id
    )
    if begun:
        assert again.error_reason == "INVALID_PARTITION_TRANSITION"
        assert partitions[0] in [each.topic_id_partition for each in await deletions(rlmm)]
        return
    assert again.error_reason == ""
    # A broker may report the deletion only now.
    with pytest.raises(InvalidStateTransitionError, match="exists"):
        await move_deletion(rlmm, partitions[0], MARKED)
    assert await deletions(rlmm) == []
    assert await found(rlmm, partitions[0], 0, 50) == segment.segment_id
    added = builders.remote_segment(partitions[0], 100, 199, {1: 100})
    await rlmm.add_remote_log_segment_metadata(added, leader_epoch=1)
    await delete(cluster_stub, "orders")
    assert [each.state for each in await deletions(rlmm)] == [MARKED, MARKED]


async def test_deletion_is_not_listed_during_grace_period(metadata_dsn: str) -> None:
    """The topic is deleted without an entry in the trash, as by an earlier release."""
    plain = metadata_settings(metadata_dsn)
    patient = plain.model_copy(update={"remote_log": RemoteLogSettings(undelete_grace_s=3600.0)})
    async with (
        running_server(patient) as server,
        running_server(plain) as hasty,
        connect(f"127.0.0.1:{hasty.port}") as channel,
    ):
        stub = ClusterMetadataServiceStub(channel)
        listings = []
        await register(stub, 1)
        await create(stub, "orders", configs=TIERED)
        await delete(stub, "orders")
        for port in (server.port, hasty.port):
            rlmm = GrpcRemoteLogMetadataManager()
            await rlmm.configure({"endpoints": f"127.0.0.1:{port}"})
            listings.append([each.state for each in await deletions(rlmm)])
            if port == hasty.port:
                [waiting] = await deletions(rlmm)
                await move_deletion(rlmm, waiting.topic_id_partition, STARTED)
            await rlmm.close()
        assert listings == [[], [MARKED]]
        rlmm = GrpcRemoteLogMetadataManager()
        await rlmm.configure({"endpoints": f"127.0.0.1:{server.port}"})
        assert [each.state for each in await deletions(rlmm)] == [STARTED], "begun is begun"
        await rlmm.close()
