"""Brokers and the partitions they announced."""

from dataclasses import dataclass, field

from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.partition_role import TopicConfig

from aquifer_manager.domain.partitions.state import PartitionWork
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType


@dataclass(frozen=True, slots=True, kw_only=True)
class Broker:
    """A registered broker; `lease_until_s` is monotonic time."""

    broker_id: int
    incarnation: str
    address: str
    lease_until_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """The broker, address and leader epoch that a run works for."""

    topic_id_partition: TopicIdPartition
    broker_id: int
    address: str
    leader_epoch: int
    config: TopicConfig
    work: PartitionWork


@dataclass(slots=True, kw_only=True)
class RegisteredPartition:
    """A partition with the brokers that announced it."""

    topic_id_partition: TopicIdPartition
    leader_epoch: int
    config: TopicConfig
    work: PartitionWork
    leader_broker_id: int | None = None
    followers: dict[int, int] = field(default_factory=dict)

    def tasks(self) -> set[TaskKey]:
        """Returns the tasks that the partition should have, given its config and its brokers' roles."""
        tip, config = self.topic_id_partition, self.config
        if not config.remote_storage_enable:
            return set()
        keys = {TaskKey(tip, TaskType.FOLLOWER, broker_id) for broker_id in list(self.followers)}
        if self.leader_broker_id is not None:
            keys.add(TaskKey(tip, TaskType.EXPIRATION))
            if not config.remote_log_copy_disable:
                keys.add(TaskKey(tip, TaskType.COPY))
            if config.rewrite is not None and not config.expiration_paused:
                keys.add(TaskKey(tip, TaskType.REWRITE))
        return keys
