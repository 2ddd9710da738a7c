"""The requests that many segments cost on their way out, through real services and S3, and what an
interruption leaves.
"""

import asyncio
import itertools
from collections import Counter
from contextlib import AsyncExitStack
from functools import wraps
from types import SimpleNamespace

import builders
import pytest
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer.storage.v1.segment_trash_service_pb2_grpc import SegmentTrashServiceStub
from aquifer_client import GrpcRemoteLogMetadataManager, GrpcRemoteStorageManager
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.errors import AquiferError, InternalError
from aquifer_core.ports import RetentionCandidate, RetentionReason
from aquifer_core.runtime.clock import SystemClock
from aquifer_manager.domain.retention.deletion_failures import DeletionFailures
from aquifer_manager.domain.retention.expiration_run import ExpirationRun
from aquifer_manager.domain.retention.partition_deletion_task import PartitionDeletionTask
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType
from aquifer_metadata.app import running_server as running_metadata
from aquifer_metadata.servicer.remote_log_metadata_servicer import RemoteLogMetadataServicer
from aquifer_metadata.servicer.trash_servicer import TrashServicer
from aquifer_metadata.settings import RemoteLogSettings
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.app import running_server as running_storage
from aquifer_storage.settings import S3Settings, StorageSettings
from contract.remote_log_metadata.steps import DELETING, MARKED, brought_to, listed, move_deletion
from fixtures.manager.telemetry import NoTelemetry
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from fixtures.storage.erasure import erase_from_trash

pytestmark = pytest.mark.wide

SEGMENTS = 40
GRPC = GrpcServerSettings(drain_grace_s=0, probe_deadline_s=30)


class World:
    """A partition with segments. `requests` counts the RPCs to metadata and the store's requests for the partition."""

    def __init__(self, s3_server, bucket, monkeypatch):
        self.s3, self.bucket, self.monkeypatch = s3_server, bucket, monkeypatch
        self.partition, self.requests = builders.topic_id_partition(), Counter()
        self.fails = lambda _key: False
        self.closing, self.running, self.most_running = AsyncExitStack(), 0, 0
        self._count(RemoteLogMetadataServicer, "UpdateRemoteLogSegmentMetadata")
        self._count(RemoteLogMetadataServicer, "RecordSegmentDeletions")
        self._count(TrashServicer, "GetDisposals")
        attempt = S3ObjectStore._attempt

        async def counted(store, operation, key, *rest):
            if str(self.partition.topic_id) not in key:
                return await attempt(store, operation, key, *rest)
            if self.fails(key):
                raise InternalError("the store refuses")
            self.requests["delete" if operation.startswith("delete") else "other"] += 1
            self.running += 1
            self.most_running = max(self.most_running, self.running)
            try:
                return await attempt(store, operation, key, *rest)
            finally:
                self.running -= 1

        monkeypatch.setattr(S3ObjectStore, "_attempt", counted)

    def _count(self, servicer, name):
        method = getattr(servicer, name)

        @wraps(method)
        async def counted(*arguments):
            self.requests[name] += 1
            return await method(*arguments)

        self.monkeypatch.setattr(servicer, name, counted)

    async def start(self, dsn, *, grace_s=0, stalled_after_s=3600):
        enter = self.closing.enter_async_context
        changed = {"grpc": GRPC, "remote_log": RemoteLogSettings(undelete_grace_s=grace_s)}
        server = await enter(running_metadata(metadata_settings(dsn).model_copy(update=changed)))
        address = f"127.0.0.1:{server.port}"
        s3 = S3Settings(
            endpoint=self.s3.endpoint,
            bucket=self.bucket,
            access_key=self.s3.access_key,
            secret_key=self.s3.secret_key,
            connections=4,
            hedge_ratio=0,
        )
        link = {
            "endpoints": address,
            "interval_s": 0.5,
            "deletion_stalled_after_s": stalled_after_s,
        }
        server = await enter(running_storage(StorageSettings(s3=s3, grpc=GRPC, metadata=link)))
        self.trash_requests = TrashServiceStub(await enter(connect(address)))
        self.trash = SegmentTrashServiceStub(await enter(connect(f"127.0.0.1:{server.port}")))
        self.metadata, self.storage = GrpcRemoteLogMetadataManager(), GrpcRemoteStorageManager()
        for client, endpoint in (
            (self.metadata, address),
            (self.storage, f"127.0.0.1:{server.port}"),
        ):
            await client.configure({"endpoints": endpoint})
            self.closing.push_async_callback(client.close)
        self.segments = []
        for number in range(SEGMENTS):
            built = builders.segment(
                partition=self.partition, size_bytes=1, start_offset=100 * number
            )
            await self.storage.copy_log_segment_data(built.metadata, built.data)
            self.segments.append(await brought_to(self.metadata, built.metadata))
        self.requests.clear()

    async def delete_as_manager(self):
        clock, parts = SystemClock(), {"telemetry": NoTelemetry()}
        failures = DeletionFailures(self.storage, None, clock=clock)
        deletion = SegmentDeletion(self.storage, self.metadata, failures, clock=clock, **parts)
        task = PartitionDeletionTask(
            self.metadata, deletion, clock=clock, copy_abandoned_after_ms=1, **parts
        )
        return await task.run(TaskKey(self.partition, TaskType.PARTITION_DELETION))

    async def mark_as_kafka(self):
        step = DeletionStep(state=DELETING, reason="TOPIC_DELETED", event_timestamp_ms=1)
        ids = [segment.segment_id.id for segment in self.segments]
        assert await self.metadata.record_deletions(self.partition, ids, step)

    async def keys(self):
        listing = self.s3.client().list_objects(self.bucket, recursive=True)
        names = [found.object_name for found in await asyncio.to_thread(list, listing)]
        return {name for name in names if str(self.partition.topic_id) in name}


@pytest.fixture
async def world(s3_server, bucket, metadata_dsn, monkeypatch):
    made = World(s3_server, bucket, monkeypatch)
    async with made.closing:
        yield made


async def test_a_manager_erases_a_partition_with_few_requests(world, metadata_dsn):
    await world.start(metadata_dsn)
    await move_deletion(world.metadata, world.partition, MARKED)
    assert (await world.delete_as_manager()).finished
    assert await world.keys() == set()
    requests = world.requests
    assert (requests["RecordSegmentDeletions"], requests["UpdateRemoteLogSegmentMetadata"]) == (
        2,
        0,
    )
    assert requests["GetDisposals"] < SEGMENTS
    assert requests["other"] == 2 * SEGMENTS + 1  # The last one lists the remains.
    assert requests["delete"] <= 3 * SEGMENTS, "one by one, each segment takes four"
    assert world.most_running <= 3, "one of the four connections stays free"


async def test_retention_deletes_in_groups_and_passes_a_segment_that_fails(world, metadata_dsn):
    await world.start(metadata_dsn)
    clock, telemetry, stuck = SystemClock(), NoTelemetry(), world.segments[3]
    failures = DeletionFailures(world.storage, None, clock=clock)
    deletion = SegmentDeletion(
        world.storage, world.metadata, failures, clock=clock, telemetry=telemetry
    )
    work = SimpleNamespace(deleted_segments=0)
    leader = SimpleNamespace(
        topic_id_partition=world.partition, broker_id=1, leader_epoch=9, work=work
    )
    run = ExpirationRun(leader, deletion, telemetry, lambda _: True)
    world.fails = lambda key: str(stuck.segment_id.id) in key
    reason = RetentionReason.RETENTION_TIME
    await run.delete([RetentionCandidate(metadata=each, reason=reason) for each in world.segments])
    assert (work.deleted_segments, len(run.failures)) == (SEGMENTS - 1, 1)
    [left] = await listed(world.metadata, world.partition)
    assert (left.segment_id, left.state) == (stuck.segment_id, DELETING)
    assert len(await world.keys()) == 2
    assert world.requests["RecordSegmentDeletions"] == 6
    assert world.requests["UpdateRemoteLogSegmentMetadata"] == 0
    assert world.requests["other"] == 2 * (SEGMENTS - 1)


async def test_storage_takes_what_kafka_marked_through_the_trash_with_few_requests(
    world, metadata_dsn
):
    async def is_unlisted():
        return not await listed(world.metadata, world.partition)

    await world.start(metadata_dsn, grace_s=3600, stalled_after_s=0.1)
    await world.mark_as_kafka()
    await eventually(is_unlisted, timeout_s=60)
    assert sum(".partition_deleted." in key for key in await world.keys()) == SEGMENTS
    requests = world.requests
    assert (requests["RecordSegmentDeletions"], requests["UpdateRemoteLogSegmentMetadata"]) == (
        2,
        0,
    )
    assert requests["GetDisposals"] <= SEGMENTS // 2
    assert requests["other"] == 2 * SEGMENTS
    assert requests["delete"] <= SEGMENTS // 2
    requests.clear()
    assert (
        await erase_from_trash(
            world.trash_requests,
            world.trash,
            world.partition.topic,
            world.partition.topic_id,
            partitions=1,
        )
        == SEGMENTS
    )
    assert await world.keys() == set()
    assert requests["other"] <= SEGMENTS + 2
    assert requests["delete"] <= 2 * SEGMENTS, "one by one, each segment takes four"


async def test_an_interrupted_deletion_is_resumed_and_one_failure_holds_up_no_other(
    world, metadata_dsn
):
    await world.start(metadata_dsn)
    await move_deletion(world.metadata, world.partition, MARKED)
    stuck = str(world.segments[0].segment_id.id)
    for passing in (SEGMENTS + 20, SEGMENTS):
        numbers = itertools.count()
        world.fails = lambda key, numbers=numbers, passing=passing: (
            next(numbers) >= passing or stuck in key
        )
        with pytest.raises(AquiferError):
            await world.delete_as_manager()
        keys, left = await world.keys(), await listed(world.metadata, world.partition)
        assert {segment.state for segment in left} == {DELETING}
        for key in keys:
            assert any(str(segment.segment_id.id) in key for segment in left), "an orphan"
            assert not key.endswith(".manifest") or key.replace(".manifest", ".log") in keys
    world.fails = lambda key: stuck in key
    with pytest.raises(AquiferError):
        await world.delete_as_manager()
    assert len(await listed(world.metadata, world.partition)) == 1
    assert {stuck in key for key in await world.keys()} == {True}
    world.fails = lambda _key: False
    assert (await world.delete_as_manager()).finished
    assert await world.keys() == set()
