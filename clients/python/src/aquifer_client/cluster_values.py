"""The public views of the cluster's values. Unlike those of `aquifer_core`, they keep their released form."""

from collections.abc import Mapping
from dataclasses import dataclass

from aquifer_core.cluster_metadata import topology
from aquifer_core.errors import ErrorReason
from aquifer_core.ids import KafkaUuid, TopicIdPartition

Broker = topology.BrokerInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class Partition:
    """A partition; `leader` is None while it has none. The first replica is the preferred leader."""

    partition: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int | None
    leader_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """A topic; `configs` holds only explicitly set values."""

    topic_id: KafkaUuid
    name: str
    partitions: tuple[Partition, ...]
    configs: Mapping[str, str]

    def id_of(self, partition: int) -> TopicIdPartition:
        """The `TopicIdPartition` of one of its partitions."""
        return TopicIdPartition(self.topic_id, self.name, partition)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSnapshot:
    """The whole cluster at one version."""

    version: int
    cluster_id: str
    brokers: tuple[Broker, ...]
    topics: tuple[Topic, ...]
    broker_configs: Mapping[str, Mapping[str, str]]

    def topic(self, name: str) -> Topic | None:
        """A topic by name."""
        return next((topic for topic in self.topics if topic.name == name), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResult:
    """Outcome for one topic; `reason` is None on success."""

    name: str
    topic_id: KafkaUuid | None
    reason: ErrorReason | None
    message: str
    topic: Topic | None


def topic_view(topic: topology.TopicInfo) -> Topic:
    """Returns the view of a topic with its partitions."""
    return Topic(
        topic_id=topic.topic_id,
        name=topic.name,
        partitions=tuple(
            Partition(
                partition=partition.partition,
                replicas=partition.replicas,
                isr=partition.isr,
                leader=None if partition.leader < 0 else partition.leader,
                leader_epoch=partition.leader_epoch,
            )
            for partition in topic.partitions
        ),
        configs=topic.configs,
    )


def snapshot_view(snapshot: topology.ClusterUpdate) -> ClusterSnapshot:
    """Returns the view of an update that is a snapshot."""
    return ClusterSnapshot(
        version=snapshot.version,
        cluster_id=snapshot.cluster_id or "",
        brokers=snapshot.brokers,
        topics=tuple(map(topic_view, snapshot.topics)),
        broker_configs=snapshot.broker_configs,
    )


def result_view(result: topology.TopicResult) -> TopicResult:
    """Returns the view of the outcome for one topic."""
    return TopicResult(
        name=result.name,
        topic_id=result.topic_id,
        reason=result.reason,
        message=result.message or "",
        topic=None if result.topic is None else topic_view(result.topic),
    )
