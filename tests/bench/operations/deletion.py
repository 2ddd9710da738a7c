"""How fast a deleted topic's segments leave, beside Apache Kafka and on a broker node, with the
store 40 ms away.

A topic is `long` (one partition of 500 segments) or `wide` (100 partitions of 3). The segments are
stored through the services, without the brokers. The clock runs from when the deletion is
acknowledged until the database has no segment of the topic. The CPU times are for one segment,
after a warm-up and less what the process uses while idle. AQUIFER_BENCH_SCALE changes the size of
the topics.
"""

import asyncio
import multiprocessing
import time
import uuid
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import builders
import psycopg
from aquifer.metadata.v1.trash_service_pb2 import ReleaseDeletedTopicsRequest
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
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
from fixtures.storage.erasure import erase_from_trash

_DEADLINE_S = 300
_IDLE_S = 2
_LAST_STEPS_S = 0.5
"""The time for the steps that follow a partition's last segment. Their CPU time counts."""
_PROCESSES = ("storage", "metadata", "postgres", "manager", "kafka-1", "s3")
_WARM_UP = "warm"
_SHAPES = {_WARM_UP: (scaled(25), 3), "long": (1, scaled(500)), "wide": (scaled(100), 3)}
"""The partitions of a topic, and the segments of each."""


async def measure():
    # Kafka would expire segments that its log never had.
    properties = {"remote.log.manager.task.interval.ms": "3600000"}
    settings = {
        "kafka": KafkaSettings(
            installation=await install(), plugin=await plugin_jar(), properties=properties
        ),
        "metadata": {
            "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "86400",
            "AQUIFER_METADATA_REMOTE_LOG__FINAL_DELETION_TOPICS": "kafka_.*_final",
        },
        # The measured time includes the wait for the manager's next look at the deletions.
        "manager": {"AQUIFER_MANAGER_TASK_INTERVAL_MS": "250"},
    }
    async with (
        _stack(Store.EMBEDDED, fsync=False, coordinators=0, **settings) as (stack, relay),
        _Trial(stack, relay) as trial,
    ):
        for shape, size in _SHAPES.items():
            names = (f"kafka_{shape}_to_trash", f"kafka_{shape}_final", f"node_{shape}_final")
            topic_ids = await trial.create(names, *size)
            if shape == "long":
                await trial.measure_idle_work()
            for name, topic_id in zip(names, topic_ids, strict=True):
                figures = await trial.delete(name, topic_id, size[0], size[0] * size[1])
                if shape != _WARM_UP:
                    yield figures


class _Trial(AsyncExitStack):
    """Creates and deletes topics. A topic's name says which broker has it, and whether its segments go to the trash."""

    def __init__(self, stack, relay):
        super().__init__()
        self._stack, self._relay = stack, relay
        self._idle_shares = {}
        self._admins = {
            "kafka": AdminClient({"bootstrap.servers": stack.kafka.bootstrap, "log_level": 0}),
            "node": AdminClient({"bootstrap.servers": stack.bootstrap, "log_level": 0}),
        }

    async def __aenter__(self):
        enter, address = self.enter_async_context, self._stack.address
        self._topics = TrashServiceStub(await enter(connect(address("metadata"))))
        self._trash = SegmentTrashServiceStub(await enter(connect(address("storage"))))
        dsn = self._stack.supervisor.child("metadata").spec.env["AQUIFER_METADATA_DATABASE__DSN"]
        self._database = await enter(await psycopg.AsyncConnection.connect(dsn, autocommit=True))
        self._storage, self._metadata = GrpcRemoteStorageManager(), GrpcRemoteLogMetadataManager()
        for client, service in ((self._storage, "storage"), (self._metadata, "metadata")):
            await client.configure({"endpoints": address(service)})
            self.push_async_callback(client.close)
        return self

    async def create(self, names, partitions, segments):
        """Creates topics with segments, and returns their ids."""
        topic_ids = [await self._create(name, partitions) for name in names]
        await asyncio.sleep(2)  # Kafka runs a new leader's tasks once.
        await in_parallel(
            self._store(TopicIdPartition(topic_id, name, partition), number)
            for number in range(segments)
            for name, topic_id in zip(names, topic_ids, strict=True)
            for partition in range(partitions)
        )
        await self._database.execute("ANALYZE")  # A stack without fsync has no autovacuum.
        return topic_ids

    async def measure_idle_work(self):
        started_s, before_s = time.monotonic(), self._cpu_s()
        await asyncio.sleep(_IDLE_S)
        took_s = time.monotonic() - started_s
        self._idle_shares = {
            process: (used_s - before_s[process]) / took_s
            for process, used_s in self._cpu_s().items()
        }

    async def delete(self, name, topic_id, partitions, segments):
        """Deletes a topic until no object is left, and returns the figures."""
        assert await self._listed(topic_id) == segments
        figures, is_kafka = {}, name.startswith("kafka")
        if not is_kafka:
            await _result(self._admin(name).delete_topics([name]))
        async with self._timed(figures, name, segments) as start_clock:
            if is_kafka:
                await _result(self._admin(name).delete_topics([name]))
            else:
                release = ReleaseDeletedTopicsRequest(topic_ids=[str(topic_id)])
                await call_unary(self._topics.ReleaseDeletedTopics, release)
            start_clock()
            async with asyncio.timeout(_DEADLINE_S):
                while await self._listed(topic_id):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
        if name.endswith("to_trash"):
            async with self._timed(figures, name.replace("to_trash", "from_trash"), segments):
                erased = await erase_from_trash(
                    self._topics, self._trash, name, topic_id, partitions=partitions
                )
            assert erased == segments
        assert not await asyncio.to_thread(self._stack.object_sizes, f"{name}-")
        return figures

    @asynccontextmanager
    async def _timed(self, figures, name, segments):
        """Adds the rate and the CPU times to the figures. Yields a function that starts the clock again."""

        def start_clock():
            nonlocal started_s
            started_s = time.monotonic()

        self._relay.use(FAR)
        before_s = self._cpu_s()
        entered_s = started_s = time.monotonic()
        yield start_clock
        figures[f"{name}_segments_s"] = segments / (time.monotonic() - started_s)
        await asyncio.sleep(_LAST_STEPS_S)
        ended_s = time.monotonic()
        for process, used_s in self._cpu_s().items():
            idle_s = self._idle_shares.get(process, 0) * (ended_s - entered_s)
            work_s = max(0, used_s - before_s[process] - idle_s)
            figures[f"{name}_cpu_ms_{process}"] = 1000 * work_s / segments
        self._relay.use(NEAR)

    def _cpu_s(self):
        """The CPU time so far by process. `bench` is this process and the relay."""
        child = self._stack.supervisor.child
        relay_s = sum(cpu_s_of(process.pid) for process in multiprocessing.active_children())
        used_s = {name.removesuffix("-1"): cpu_s_of(child(name).pid) for name in _PROCESSES}
        return used_s | {"bench": time.process_time() + relay_s}

    def _admin(self, name):
        return self._admins[name.partition("_")[0]]

    async def _create(self, name, partitions):
        admin = self._admin(name)
        configs = {"remote.storage.enable": "true"} if name.startswith("kafka") else {}
        await _result(admin.create_topics([NewTopic(name, partitions, 1, config=configs)]))
        topic = await eventually(lambda: _result(admin.describe_topics(TopicCollection([name]))))
        return KafkaUuid.parse(str(topic.topic_id).translate(str.maketrans("+/", "-_", "=")))

    async def _store(self, log, number):
        built = builders.segment(
            partition=log, size_bytes=1, start_offset=100 * number, leader_epoch=0
        )
        segment = replace(built.metadata, end_offset=100 * number + 99)
        await self._storage.copy_log_segment_data(segment, built.data)
        await brought_to(self._metadata, segment)

    async def _listed(self, topic_id):
        """Counts a topic's segments in the database, since a call for each partition would load the service."""
        query = "SELECT count(*) FROM remote_log_segment WHERE topic_id = %s"
        cursor = await self._database.execute(query, [uuid.UUID(bytes=topic_id.raw)])
        [count] = await cursor.fetchone()
        return count


async def _result(futures):
    [future] = futures.values()
    return await asyncio.to_thread(future.result, 120)
