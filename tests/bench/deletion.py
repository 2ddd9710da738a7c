"""How fast a deleted topic's segments leave, beside Apache Kafka and on a broker node, with the store 40 ms away.

A topic is `long` (one partition of 2,000 segments) or `wide` (200 partitions of 3). The segments are stored through the services, without
the brokers. AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import builders
from aquifer.metadata.v1.trash_service_pb2 import ReleaseDeletedTopicsRequest
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer.storage.v1.segment_trash_service_pb2 import EmptyTrashRequest
from aquifer.storage.v1.segment_trash_service_pb2_grpc import SegmentTrashServiceStub
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_client import GrpcRemoteLogMetadataManager, GrpcRemoteStorageManager
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_standalone.backends import Store
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from bench.far.relay import FAR, NEAR
from bench.kafka.sides import cpu_s_of
from bench.replication import _scaled as scaled
from bench.stores import _stack
from confluent_kafka import TopicCollection
from confluent_kafka.admin import AdminClient, NewTopic
from contract.remote_log_metadata.steps import brought_to
from fixtures.polling import eventually

_DEADLINE_S = 900
_CPU = {
    "storage": ("storage",),
    "store": ("s3",),
    "other": ("metadata", "postgres", "manager", "kafka-1"),
}
"""The processes whose CPU time for each segment is shown."""


async def measure():
    # Kafka would expire segments that its log never had.
    properties = {"remote.log.manager.task.interval.ms": "3600000"}
    settings = {
        "kafka": KafkaSettings(
            installation=await install(), plugin=await plugin_jar(), properties=properties
        ),
        "metadata": {
            "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "86400",
            "AQUIFER_METADATA_REMOTE_LOG__FINAL_DELETION_TOPICS": "final.*",
        },
        "manager": {"AQUIFER_MANAGER_TASK_INTERVAL_MS": "500"},
    }
    async with (
        _stack(Store.EMBEDDED, fsync=False, **settings) as (stack, relay),
        connect(stack.address("metadata")) as metadata,
        connect(stack.address("storage")) as storage,
    ):
        kafka, node = (
            AdminClient({"bootstrap.servers": address})
            for address in (stack.kafka.bootstrap, stack.bootstrap)
        )
        tiered = {"remote.storage.enable": "true"}
        for shape, size in (("long", (1, scaled(2000))), ("wide", (scaled(200), 3))):
            figures = {}
            timed = partial(_timed, stack, relay, figures, size[0] * size[1])
            async with _topic(stack, kafka, f"kept{shape}", tiered, size) as (
                topic_id,
                delete,
                gone,
            ):
                async with timed(f"kafka_{shape}_to_trash"):
                    await delete()
                    await gone()
                request = EmptyTrashRequest(topic_id=topic_id, deleted_until_ms=2**62)
                async with timed(f"{shape}_from_trash"):
                    empty = SegmentTrashServiceStub(storage).EmptyTrash
                    await call_unary(empty, request, deadline_s=_DEADLINE_S)
            async with (
                _topic(stack, kafka, f"final{shape}", tiered, size) as (_, delete, gone),
                timed(f"kafka_{shape}_final"),
            ):
                await delete()
                await gone()
            async with _topic(stack, node, f"node{shape}", {}, size) as (topic_id, delete, gone):
                await delete()
                request = ReleaseDeletedTopicsRequest(topic_ids=[topic_id])
                async with timed(f"node_{shape}_final"):
                    await call_unary(TrashServiceStub(metadata).ReleaseDeletedTopics, request)
                    await gone()
            yield figures


@asynccontextmanager
async def _timed(stack, relay, figures, segments, name):
    """Adds the rate to the figures, and the CPU time for each segment."""

    def used_s(names):
        return sum(cpu_s_of(stack.supervisor.child(process).pid) for process in names)

    relay.use(FAR)
    started_s, before_s = time.monotonic(), {part: used_s(names) for part, names in _CPU.items()}
    yield
    figures[f"{name}_segments_s"] = segments / (time.monotonic() - started_s)
    for part, names in _CPU.items():
        figures[f"{name}_{part}_cpu_ms"] = 1000 * (used_s(names) - before_s[part]) / segments
    relay.use(NEAR)


@asynccontextmanager
async def _topic(stack, admin, name, configs, size):
    """Yields a new topic's id, its deletion, and a wait until metadata lists none of its segments. No object may be left at the end."""
    partitions, segments = size
    storage, metadata = GrpcRemoteStorageManager(), GrpcRemoteLogMetadataManager()
    await storage.configure({"endpoints": stack.address("storage")})
    await metadata.configure({"endpoints": stack.address("metadata")})
    await _result(admin.create_topics([NewTopic(name, partitions, 1, config=configs)]))
    described = await eventually(lambda: _result(admin.describe_topics(TopicCollection([name]))))
    topic_id = KafkaUuid.parse(str(described.topic_id).translate(str.maketrans("+/", "-_", "=")))
    logs = [TopicIdPartition(topic_id, name, number) for number in range(partitions)]

    async def store(log, number):
        built = builders.segment(
            partition=log, size_bytes=1, start_offset=100 * number, leader_epoch=0
        )
        segment = replace(built.metadata, end_offset=100 * number + 99)
        await storage.copy_log_segment_data(segment, built.data)
        await brought_to(metadata, segment)

    async def is_empty(log):
        return not await metadata.remote_log_size(log, 0)

    async def gone():
        for log in logs:
            await eventually(partial(is_empty, log), _DEADLINE_S, 0.1)

    await asyncio.sleep(2)  # Kafka runs a new leader's tasks once.
    await in_parallel(store(log, number) for number in range(segments) for log in logs)
    assert len(await _objects(stack, name)) >= 2 * partitions * segments
    yield str(topic_id), lambda: _result(admin.delete_topics([name])), gone
    assert not await _objects(stack, name)
    await storage.close()
    await metadata.close()


async def _objects(stack, name):
    return await asyncio.to_thread(stack.object_sizes, f"{name}-")


async def _result(futures):
    [future] = futures.values()
    return await asyncio.to_thread(future.result, 120)
