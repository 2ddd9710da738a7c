"""Cluster values shared by the broker node and the metadata service.

Internal: applications use the values of `aquifer_client`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, Self

from aquifer_core.errors import AquiferError, ErrorReason
from aquifer_core.ids import KafkaUuid, TopicIdPartition

NO_LEADER: Final = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """Where a listener of a broker is reached."""

    listener: str
    host: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerInfo:
    """A broker; `broker_epoch` rises with every registration of the id."""

    broker_id: int
    incarnation: str
    broker_epoch: int = 0
    endpoints: tuple[Endpoint, ...] = ()
    rack: str = ""
    broker_log_address: str = ""
    alive: bool = True
    log_dirs: tuple[str, ...] = ()

    def endpoint(self, listener: str) -> Endpoint | None:
        """The endpoint of a listener name; None: the broker has no such listener."""
        return next((each for each in self.endpoints if each.listener == listener), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionInfo:
    """A partition; `leader` is -1 when there is none."""

    partition: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int
    leader_epoch: int = 0
    partition_epoch: int = 0
    target_replicas: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicInfo:
    """A topic; `configs` holds only what was set."""

    topic_id: KafkaUuid
    name: str
    partitions: tuple[PartitionInfo, ...]
    configs: Mapping[str, str] = field(default_factory=dict)

    def partition(self, number: int) -> PartitionInfo | None:
        """A partition by its number."""
        if 0 <= number < len(self.partitions) and self.partitions[number].partition == number:
            return self.partitions[number]
        return next((each for each in self.partitions if each.partition == number), None)

    def id_of(self, number: int) -> TopicIdPartition:
        """The full identity of a partition."""
        return TopicIdPartition(self.topic_id, self.name, number)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterUpdate:
    """One message of the watch: a snapshot replaces everything, a delta only what it names."""

    version: int
    is_snapshot: bool = False
    cluster_id: str | None = None
    brokers: tuple[BrokerInfo, ...] = ()
    topics: tuple[TopicInfo, ...] = ()
    deleted_topic_ids: tuple[KafkaUuid, ...] = ()
    broker_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


class ConfigOperation(Enum):
    """How a setting changes; the values are Kafka's."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigChange:
    """Change of one setting; `value` is None for DELETE."""

    key: str
    value: str | None
    operation: ConfigOperation = ConfigOperation.SET


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease:
    """A broker's registration, to be renewed at a third of `lease_ms`."""

    cluster_id: str
    broker_epoch: int
    lease_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResult:
    """Outcome for one topic; `reason` None: done. `topic` is the state afterwards where it exists."""

    name: str
    topic_id: KafkaUuid | None = None
    reason: ErrorReason | None = None
    message: str | None = None
    topic: TopicInfo | None = None

    @classmethod
    def failed(cls, name: str, error: AquiferError, topic_id: KafkaUuid | None = None) -> Self:
        """The result for a rejected topic."""
        return cls(name=name, topic_id=topic_id, reason=error.reason, message=error.message)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOffset:
    """A committed offset; `leader_epoch` -1: unknown."""

    topic: str
    partition: int
    offset: int
    leader_epoch: int = -1
    metadata: str = ""
    commit_timestamp_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Coordination:
    """The registration and cluster version under which a broker coordinates a group."""

    broker_id: int
    broker_epoch: int
    cluster_version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTopic:
    """A topic to create; counts of -1 stand for the defaults, assignments win over both. Without an id it gets a new one."""

    name: str
    num_partitions: int = -1
    replication_factor: int = -1
    assignments: Mapping[int, tuple[int, ...]] = field(default_factory=dict)
    configs: Mapping[str, str] = field(default_factory=dict)
    topic_id: KafkaUuid | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NewPartitions:
    """Partitions to add: the count afterwards, and chosen replicas of the new ones."""

    name: str
    total_count: int
    assignments: Mapping[int, tuple[int, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class IsrChange:
    """A leader's wish for other in-sync replicas, compare-and-set on the partition epoch."""

    topic_id: KafkaUuid
    partition: int
    broker_id: int
    leader_epoch: int
    partition_epoch: int
    isr: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class TopicPartition:
    """Names a partition as clients do."""

    topic: str
    partition: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionState:
    """State of a transactional id.

    Attributes:
        state: Kafka's name of it.
        start_timestamp_ms: when the transaction began, -1 for none.
        version: rises with each write; in a write the version it is based on, 0 for none.
    """

    transactional_id: str
    producer_id: int
    producer_epoch: int
    timeout_ms: int
    state: str
    partitions: tuple[TopicPartition, ...] = ()
    start_timestamp_ms: int = -1
    version: int = 0
