"""What the cluster view assigns to this broker at this moment."""

from collections.abc import Mapping, Sequence

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.presence import Presence, presence_of


class Assignments:
    """Answers questions about this broker's partitions from the cluster view.

    The view moves on while a log is opened or closed, so a caller that has awaited must ask again.
    """

    def __init__(self, node_id: int, view: ClusterView) -> None:
        self.node_id = node_id
        self._view = view

    def current(self, partition: TopicIdPartition, presence: Presence) -> PartitionInfo | None:
        """Returns a partition's current state, or None if its topic is gone.

        `presence` says whether the caller expects the topic to be live or hidden in the trash. The
        result is also None if the topic is not as expected.
        """
        topic = self._view.hosted_topic(partition.topic_id)
        if topic is None or presence_of(topic) is not presence:
            return None
        return topic.partition(partition.partition)

    def configs_of(self, partition: TopicIdPartition) -> Mapping[str, str]:
        """Returns the stored configs of a partition's topic, which are empty if the topic is gone."""
        topic = self._view.hosted_topic(partition.topic_id)
        return {} if topic is None else topic.configs

    def gaps_of(self, partition: TopicIdPartition) -> Sequence[Gap]:
        """Returns the gaps that the cluster has recorded in a partition's offsets."""
        topic = self._view.hosted_topic(partition.topic_id)
        gaps = topic.gaps if topic else ()
        return [gap for gap in gaps if gap.partition == partition.partition]

    def may_act(self, info: PartitionInfo) -> bool:
        """Whether this process may take the role that a partition's state gives to this broker.

        After a restart, the view still gives this broker the roles of its previous process, whose
        log may be lost. So this process waits until the view shows its own registration. It need
        not wait if it is the partition's only replica and the view knows no previous process.
        """
        if self._view.is_replaced:  # Another process has taken this broker's id.
            return False
        is_registered = self._view.broker_epoch >= 0
        is_first_process_of_only_replica = (
            len(info.replicas) == 1 and self.node_id not in self._view.brokers
        )
        return self.node_id in info.replicas and (is_registered or is_first_process_of_only_replica)

    def is_recovering(self, info: PartitionInfo) -> bool:
        """Whether this process is a partition's leader, and must report its log before it leads."""
        return info.leader_recovering and info.leader == self.node_id and self.may_act(info)

    def is_registering(self) -> bool:
        """Whether the view still shows another process of this broker in place of this one."""
        return self._view.broker_epoch < 0 and self.node_id in self._view.brokers

    def live_epoch(self, broker_id: int) -> int | None:
        """Returns the broker epoch of a broker, or None if that broker is not alive."""
        broker = self._view.brokers.get(broker_id)
        return broker.broker_epoch if broker is not None and broker.alive else None
