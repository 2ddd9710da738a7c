"""Three brokers of Apache Kafka on the services, with a read replica."""

import shutil
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import timedelta

from aquifer_broker.protocol.versions import ApiKey
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState
from aquifer_standalone.kafka.cluster import KafkaSettings, name_of
from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.read_replica import ReadReplica, ReplicaSettings
from aquifer_standalone.stack import StackSettings
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.supervised import skip_unless_ci
from history.cluster import BROKER_IDS, RECOVERY_S, ObservedStack

CONTROLLER = 1
"""This broker is also the only controller."""

EARLIEST, LATEST, EARLIEST_LOCAL = -2, -1, -4
"""Timestamps of ListOffsets."""

_ELECT_LEADERS, _ALTER_PARTITION_REASSIGNMENTS = 43, 45
_ANSWER = timedelta(seconds=10)
_PROPERTIES = {
    "remote.log.manager.task.interval.ms": "500",
    "remote.fetch.max.wait.ms": "5000",
    "log.retention.check.interval.ms": "1000",
    "log.initial.task.delay.ms": "500",
    "log.index.size.max.bytes": "65536",
    "log.cleaner.dedupe.buffer.size": "4000000",
    "replica.fetch.backoff.ms": "200",
    "broker.heartbeat.interval.ms": "500",
    "initial.broker.registration.timeout.ms": "180000",
    "auto.create.topics.enable": "false",
    "auto.leader.rebalance.enable": "false",
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
}
_JVM = (
    "-Xms128m",
    "-Xmx384m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    "-XX:-UsePerfData",
)


async def soon(check):
    """Repeats a check through the faults beside it, and returns its first truthy result."""
    return await eventually(check, timeout_s=RECOVERY_S, interval_s=0.25)


class ApacheCluster(ObservedStack):
    """Methods that ask a broker or a service try once, unless their name begins with `until`."""

    replica = None
    metadata = None

    def broker(self, broker_id):
        return self.supervisor.child(name_of(broker_id))

    def install(self, release):
        """Each broker runs this release from its next start on."""
        jar = shutil.copyfile(
            release.plugin, self.settings.data_dir / f"{release.kafka.version}.jar"
        )
        paths = {
            f"remote.log.{role}.manager.class.path": str(jar) for role in ("storage", "metadata")
        }
        self.kafka.settings = replace(
            self.kafka.settings, installation=release.kafka, properties=_PROPERTIES | paths
        )
        for spec in self.kafka.specs():
            self.supervisor.child(spec.name).spec = spec

    async def topics(self, broker_id=CONTROLLER):
        """Returns a broker's view of the topics, by name."""
        response = await self._ask(
            broker_id, ApiKey.METADATA, 12, topics=None, include_topic_authorized_operations=False
        )
        return {topic.name: topic for topic in response.topics}

    async def state(self, place):
        partitions = (await self.topics())[place[0]].partitions
        return next(state for state in partitions if state.partition_index == place[1])

    async def until_known(self, condition, broker_ids=BROKER_IDS):
        """Waits until each broker's view of the topics meets a condition."""
        for broker_id in broker_ids:

            async def holds(broker_id=broker_id):
                return condition(await self.topics(broker_id))

            await soon(holds)

    async def until_in_sync(self, broker_ids=BROKER_IDS):
        def in_sync(topics):
            behind = [
                (name, state)
                for name, topic in topics.items()
                for state in topic.partitions
                if state.leader_id < 0 or set(state.isr_nodes) != set(state.replica_nodes)
            ]
            assert not behind, f"not in sync: {behind}"
            return True

        await self.until_known(in_sync, broker_ids)

    async def until_offset(self, place, timestamp):
        """Returns the leader's answer to ListOffsets."""

        async def listed():
            asked = {"partition_index": place[1], "timestamp": timestamp}
            response = await self._ask(
                (await self.state(place)).leader_id,
                ApiKey.LIST_OFFSETS,
                8,
                replica_id=-1,
                isolation_level=0,
                topics=[{"name": place[0], "partitions": [asked]}],
            )
            [answer] = response.topics[0].partitions
            assert not answer.error_code, answer
            return answer

        return (await soon(listed)).offset

    async def until_assigned(self, place, replicas):
        async def requested():
            asked = {"partition_index": place[1], "replicas": list(replicas)}
            topics = [{"name": place[0], "partitions": [asked]}]
            response = await self._ask(
                CONTROLLER, _ALTER_PARTITION_REASSIGNMENTS, 0, timeout=_ANSWER, topics=topics
            )
            assert not response.error_code, response
            assert not response.responses[0].partitions[0].error_code, response
            return True

        async def assigned():
            state = await self.state(place)
            assert list(state.replica_nodes) == list(replicas), (place, replicas, state)
            return True

        await soon(requested)
        await soon(assigned)

    async def until_preferred_leads(self, place):
        async def leads():
            asked = [{"topic": place[0], "partitions": [place[1]]}]
            await self._ask(
                CONTROLLER,
                _ELECT_LEADERS,
                2,
                election_type=0,
                topic_partitions=asked,
                timeout=_ANSWER,
            )
            state = await self.state(place)
            assert state.leader_id == state.replica_nodes[0], (place, state)
            return True

        await soon(leads)

    async def segments(self, place):
        """Returns the finished remote segments of a partition."""
        topic_id = KafkaUuid((await self.topics())[place[0]].topic_id.bytes)
        partition = TopicIdPartition(topic_id=topic_id, topic=place[0], partition=place[1])
        return [
            segment
            async for segment in self.metadata.list_remote_log_segments(partition)
            if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        ]

    async def until_tiered(self, place, end):
        """Waits until the records below an offset are in the bucket, or deleted."""

        async def tiered():
            reached = max(
                (segment.end_offset + 1 for segment in await self.segments(place)), default=0
            )
            assert reached >= end, f"{place} is tiered up to {reached}, not {end}"
            return True

        await soon(tiered)

    def local_segments(self, place):
        """Returns, for each replica on a disk, the sizes of its segments by base offset."""
        folders = [
            self.kafka.log_dirs(broker_id)[0] / "{}-{}".format(*place) for broker_id in BROKER_IDS
        ]
        logs = [
            {int(file.stem): file.stat().st_size for file in folder.glob("*.log")}
            for folder in folders
        ]
        return list(filter(None, logs))

    async def stored_bytes(self, place):
        """Returns the size that `retention.bytes` limits: the remote segments, and the local ones
        that reach beyond them.
        """
        logs, remote = self.local_segments(place), await self.segments(place)
        end = max((segment.end_offset + 1 for segment in remote), default=0)
        uncopied = []
        for log in logs:
            first = max((base for base in log if base <= end), default=0)
            uncopied.append(sum(size for base, size in log.items() if base >= first))
        return sum(segment.segment_size_bytes for segment in remote) + max(uncopied)

    async def _ask(self, broker_id, api, version, **fields):
        port = int(self.kafka.address(broker_id).rpartition(":")[2])
        async with KafkaWire(port, timeout_s=20) as wire:
            return await wire.ask(api, version, fields)


@asynccontextmanager
async def running_cluster(data_dir, release):
    kafka = KafkaSettings(
        installation=release.kafka,
        plugin=release.plugin,
        brokers=len(BROKER_IDS),
        properties=_PROPERTIES,
        jvm=_JVM,
    )
    cluster = ApacheCluster(
        StackSettings(data_dir=data_dir, store_fsync=False, brokers=0, fsync=False, kafka=kafka)
    )
    async with AsyncExitStack() as running:
        try:
            await running.enter_async_context(cluster)
        except ProcessFailedError as error:
            if not str(error).startswith(("postgres ", "s3 ")):
                raise
            skip_unless_ci("The suite", error)
        cluster.metadata = GrpcRemoteLogMetadataManager()
        await cluster.metadata.configure({"endpoints": cluster.address("metadata")})
        running.push_async_callback(cluster.metadata.close)
        cluster.replica = ReadReplica(cluster, ReplicaSettings())
        await cluster.replica.start()
        try:
            yield cluster
        finally:
            # A controlled shutdown of the last brokers would wait for the controller.
            for broker_id in BROKER_IDS:
                await cluster.broker(broker_id).kill()
