"""A cluster with its living topics."""

import itertools
import time
from collections import Counter
from contextlib import aclosing

from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream
from aquifer_rpc.cluster_parts import watch_request, whole_changes
from aquifer_rpc.convert.cluster import topic_from_pb
from aquifer_standalone.process import ProcessState
from fixtures.polling import eventually
from history.cluster import RECOVERY_S
from history.operations.lives.bucket import Bucket
from history.operations.lives.topic import Topic
from history.operations.site import BaseSite

# ruff: noqa: T201


class Site(BaseSite):
    """Attributes:
    described: The topics in the last snapshot, by name.
    done: Counts operations by name.
    history: What happened to the whole cluster.
    """

    def __init__(self, cluster, *, has_trash):
        super().__init__(cluster)
        self.has_trash = has_trash
        self.bucket = Bucket(cluster)
        self.topics, self.described = {}, {}
        self.tokens = itertools.count(1)
        self.done = Counter()
        self.history = []
        self.created = self.acknowledged = 0

    @property
    def disks(self):
        return list(filter(self.has_disk, self.cluster.brokers))

    def note(self, text):
        self.history.append((time.time(), f"CLUSTER {text}"))
        print(f"{_clock(time.time())}  {text}", flush=True)

    def bootstrap(self):
        brokers = self.cluster.brokers
        running = [
            each for each in brokers if self.cluster.broker(each).state is ProcessState.READY
        ]
        return self.cluster.address("broker", (running or brokers)[0] - 1)

    async def describe(self):
        """The client's snapshot would lack the gaps."""

        async def snapshot():
            async with connect(self.cluster.address("metadata")) as channel:
                watch = ClusterMetadataServiceStub(channel).WatchClusterMetadata
                async with aclosing(whole_changes(call_stream(watch, watch_request()))) as changes:
                    async for each in changes:
                        if each.WhichOneof("change") == "snapshot":
                            return each.snapshot
            return None

        found = await eventually(snapshot, RECOVERY_S, 0.5)
        self.described = {each.name: topic_from_pb(each) for each in found.topics}

    async def create(self, partitions, replicas, configs):
        self.created += 1
        topic = Topic(self, f"t{self.created}", partitions, configs)
        assignments = dict.fromkeys(range(partitions), replicas) if replicas else {}
        new = NewTopic(
            name=topic.name,
            num_partitions=-1 if replicas else partitions,
            assignments=assignments,
            configs=configs,
        )
        [result] = await self.cluster.metadata.create_topics([new])
        assert result.reason is None, result
        topic.note(f"created with {partitions} partitions on {replicas}: {configs}")
        self.topics[topic.name] = topic
        return topic

    async def retire(self, topic):
        self.close(topic)
        await eventually(lambda: self.cluster.metadata.delete_topics([topic.name]), RECOVERY_S, 1)

    def close(self, topic):
        """Reports the topic's violations with its history, and forgets it."""
        del self.topics[topic.name]
        self.acknowledged += sum(
            len(each.where(lambda e: e.offset is not None)) for each in topic.tables
        )
        for kind, examples in topic.violations.items():
            self.cluster.report(kind, [f"{topic.name}: {examples[0]}"])
        if topic.violations:
            since = [each for each in self.history if each[0] >= topic.history[0][0]]
            for time_s, text in sorted(topic.history + since):
                print(f"    {topic.name} {_clock(time_s)}  {text}")
            for key in self.bucket.objects(f"{topic.name}-"):
                print(f"    {topic.name} object {key.partition('/')[2]}", flush=True)


def _clock(time_s):
    return f"{time.strftime('%X', time.gmtime(time_s))}.{int(time_s % 1 * 10)}"
