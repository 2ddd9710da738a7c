"""What outlives a broker's process: the topics, their leaders, and the plugin's files."""

from dataclasses import dataclass, field
from typing import NamedTuple

from aquifer_core.ids import KafkaUuid

from simulation.kafka.stand_in.log import Partition, Topic

BROKER_IDS = (1, 2)


class Wish(NamedTuple):
    """A pending deletion of a partition's remote data. Only disabled tiering has a leader epoch."""

    reason: str
    leader_epoch: int | None = None


@dataclass
class PluginFiles:
    database_position: str = ""
    deletions: dict[Partition, Wish] = field(default_factory=dict)


class Controller:
    """A cluster of two brokers, each with a replica of every partition. `brokers` are those that run.

    The brokers in `outdated` do not mark the segments that have no transaction index, like Kafka 3.9.
    """

    def __init__(self, outdated=()):
        self.outdated = outdated
        self.cluster_id, self.topics, self.brokers = str(KafkaUuid.random()), {}, {}
        self.files = {each: PluginFiles() for each in BROKER_IDS}

    @property
    def partitions(self):
        return [each for topic in self.topics.values() for each in topic.partitions]

    def register(self, broker):
        self.brokers[broker.id] = broker
        for partition in self.partitions:
            if partition.leader is None:
                partition.elect(broker.id)

    def fence(self, broker_id):
        self.brokers.pop(broker_id, None)
        for partition in self.partitions:
            if partition.leader == broker_id:
                partition.elect(min(self.brokers, default=None))

    def create(self, name, configs, leaders):
        topic = self.topics[name] = Topic(name, dict(configs))
        topic.partitions += (Partition(topic, *each) for each in enumerate(leaders))
        return topic

    def delete(self, topic):
        del self.topics[topic.name]
        for partition in topic.partitions:
            if topic.is_tiered and partition.leader:
                self.files[partition.leader].deletions[partition] = Wish("TOPIC_DELETED")

    def alter(self, topic, configs):
        """Changes configs, as with `remote.log.delete.on.disable=true`."""
        was_tiered = topic.is_tiered
        topic.configs |= configs
        for partition in topic.partitions:
            if topic.is_tiered:
                for files in self.files.values():
                    files.deletions.pop(partition, None)
            elif was_tiered and partition.leader:
                partition.raise_start(partition.local_start)
                wish = Wish("TIERING_DISABLED", partition.epoch)
                self.files[partition.leader].deletions[partition] = wish

    def is_settled(self, topic):
        """Whether the services know all about a topic, and no copy or deletion of it is due."""
        if any(p.topic is topic for each in self.files.values() for p in each.deletions):
            return False
        return all(e.is_settled(p) for e in self.brokers.values() for p in topic.partitions)
