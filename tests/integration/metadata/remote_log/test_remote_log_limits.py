"""Whatever the remote log stores can be read back, and what it refuses is not stored."""

from collections.abc import AsyncIterator
from typing import Any

import psycopg
import pytest
from aquifer.common.v1 import segment_pb2
from aquifer.common.v1.partition_pb2 import LeaderEpochEntry, TopicIdPartition
from aquifer.common.v1.wal_pb2 import WalFile
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import (
    RemoteLogMetadataServiceStub,
    add_RemoteLogMetadataServiceServicer_to_server,
)
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.metadata.v1.wal_metadata_service_pb2 import AddWalFileRequest
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.bounds import services as bounds
from aquifer_core.errors import InvalidRequestError
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.servicer.remote_log_metadata_servicer import RemoteLogMetadataServicer
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.request_context import despite_outdated_database
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcServerSettings

TOPIC_ID = str(KafkaUuid.random())
MARKED = segment_pb2.REMOTE_PARTITION_DELETE_STATE_DELETE_PARTITION_MARKED
FINISHED = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED


@pytest.fixture
def stub(metadata_channel) -> Any:
    return RemoteLogMetadataServiceStub(metadata_channel)


def tip(topic: str = "orders") -> TopicIdPartition:
    return TopicIdPartition(topic_id=TOPIC_ID, topic=topic)


def adding(topic: str = "orders", *, start: int = 0, epochs: int = 1) -> Any:
    return pb.AddRemoteLogSegmentMetadataRequest(
        metadata=segment_pb2.RemoteLogSegmentMetadata(
            segment_id={"topic_id_partition": tip(topic), "id": str(KafkaUuid.random())},
            start_offset=start,
            end_offset=start + epochs,
            state=segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED,
            segment_leader_epochs={2**30 + number: start + number for number in range(epochs)},
        )
    )


async def test_refused_requests_store_nothing(stub, metadata_channel, metadata_dsn) -> None:
    long = tip("t" * 250)
    refused: list[tuple[Any, Any, str]] = [
        (stub.AddRemoteLogSegmentMetadata, adding(long.topic), bounds.TOPIC_NAME.name),
        (stub.AddRemoteLogSegmentMetadata, adding("a\0b"), "NUL"),
        (stub.AddRemoteLogSegmentMetadata, adding(epochs=50_001), bounds.SEGMENT_EPOCHS.name),
        (
            stub.UpdateRemoteLogSegmentMetadata,
            pb.UpdateRemoteLogSegmentMetadataRequest(
                update={
                    "segment_id": adding().metadata.segment_id,
                    "state": FINISHED,
                    "reason": "r" * 1001,
                }
            ),
            bounds.UPDATE_REASON.name,
        ),
        (
            stub.PutRemotePartitionDeleteMetadata,
            pb.PutRemotePartitionDeleteMetadataRequest(topic_id_partition=long, state=MARKED),
            bounds.TOPIC_NAME.name,
        ),
        (
            stub.UpdateEarliestLogOffset,
            pb.UpdateEarliestLogOffsetRequest(topic_id_partition=long),
            bounds.TOPIC_NAME.name,
        ),
        (
            stub.OnPartitionLeadershipChanges,
            pb.OnPartitionLeadershipChangesRequest(
                leaders=[{"topic_id_partition": tip()}], followers=[long]
            ),
            bounds.TOPIC_NAME.name,
        ),
        (
            stub.UpdateTaskPauses,
            pb.UpdateTaskPausesRequest(topics=["orders", long.topic]),
            bounds.TOPIC_NAME.name,
        ),
        (
            stub.UpdateTaskPauses,
            pb.UpdateTaskPausesRequest(topics=["t"] * 100_001),
            bounds.REQUEST_PARTITIONS.name,
        ),
        (
            WalMetadataServiceStub(metadata_channel).AddWalFile,
            AddWalFileRequest(file=WalFile(name="1/1-1-1", partitions=[long])),
            bounds.TOPIC_NAME.name,
        ),
        (
            RemoteStoreServiceStub(metadata_channel).PutStoreBinding,
            store_pb.PutStoreBindingRequest(binding={"location": "s3://" + "b" * 9000}),
            bounds.STORE_BINDING.name,
        ),
    ]
    for method, request, limit in refused:
        with pytest.raises(InvalidRequestError, match=limit):
            await call_unary(method, request)
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        for table in ("remote_log_partition", "task_pause", "wal_file", "remote_store"):
            assert not await (await connection.execute(f"SELECT 1 FROM {table}")).fetchall()


async def test_a_longer_name_can_be_rebuilt_and_deleted(stub) -> None:
    long = tip("t" * 300)
    with despite_outdated_database():
        await call_unary(stub.AddRemoteLogSegmentMetadata, adding(long.topic))
    request = pb.PutRemotePartitionDeleteMetadataRequest(topic_id_partition=long, state=MARKED)
    await call_unary(stub.PutRemotePartitionDeleteMetadata, request)
    (page,) = [
        each async for each in stub.ListPartitionDeletions(pb.ListPartitionDeletionsRequest())
    ]
    assert [each.topic_id_partition for each in page.partitions] == [long]


async def test_the_longest_pauses_are_listed_and_their_total_is_bounded(stub) -> None:
    """A page of 500 exceeds the message size, and managers run no task without the listing."""
    text = "\U0001f600" * 1000
    topics = [f"{number:0249}" for number in range(2034)]

    async def pause(some: list[str]) -> None:
        request = pb.UpdateTaskPausesRequest(topics=some, paused_by=text, reason=text)
        await call_unary(stub.UpdateTaskPauses, request)

    await pause(topics[:500])
    await pause(topics[500:1000])
    with pytest.raises(InvalidRequestError, match=bounds.TASK_PAUSES.name):
        await pause(topics[1000:])
    pages = stub.ListTaskPauses(pb.ListTaskPausesRequest())
    assert [each.topic async for page in pages for each in page.pauses] == topics[:1000]


@pytest.fixture
async def in_memory() -> AsyncIterator[Any]:
    """PostgreSQL takes seconds for a row per epoch."""
    server = GrpcServer(GrpcServerSettings(drain_grace_s=0), name="metadata")
    metadata = InMemoryRemoteLogMetadataManager()
    servicer = RemoteLogMetadataServicer(metadata, summaries=metadata, pauses=metadata)
    server.add(add_RemoteLogMetadataServiceServicer_to_server, servicer)
    async with server, connect(f"127.0.0.1:{server.port}") as channel:
        yield RemoteLogMetadataServiceStub(channel)


async def test_segments_with_many_epochs_are_listed_and_expire(in_memory) -> None:
    """Together they exceed the message size."""
    stub = in_memory
    added = [adding(start=2**60 + number * 10**6, epochs=25_000) for number in range(10)]
    assert sum(each.ByteSize() for each in added) > 4 << 20
    for request in added:
        await call_unary(stub.AddRemoteLogSegmentMetadata, request)
    pages = stub.ListRemoteLogSegments(pb.ListRemoteLogSegmentsRequest(topic_id_partition=tip()))
    listed = [each.segment_id async for page in pages for each in page.segments]
    assert listed == [each.metadata.segment_id for each in added]
    plan = await call_unary(
        stub.ListRetentionCandidates,
        pb.ListRetentionCandidatesRequest(
            topic_id_partition=tip(),
            lineage=[LeaderEpochEntry(epoch=2**31 - 1, start_offset=2**61)],
            policy={
                "retention_ms": -1,
                "retention_bytes": -1,
                "log_start_offset": 2**61,
                "log_end_offset": 2**61,
            },
            now_ms=2**50,
        ),
    )
    assert 0 < len(plan.candidates) < len(added)
