"""A coordinated partition on one broker, which is its home or only serves its consumers."""

import time

from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.cluster_metadata.zones import zone_broker
from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.partition import LogKind, Partition, PartitionContext, Role
from aquifer_broker.hosting.selector import RackConsumer
from aquifer_broker.log.tail.log import Tail


class CoordinatedPartition(Partition):
    """A partition whose log is a *tail*: the latest committed batches, in memory.

    Any broker with a tail serves consumers, in the role READER. The partition's home takes the role
    LEADER, which means that it also tiers the partition and serves share groups.

    Attributes:
        is_ready: Whether the tail has reached the journal's end at least once.
        joined_epoch: The leader epoch that the journal has recorded and the tail has reached.
    """

    kind = LogKind.COORDINATED
    log: Tail

    def __init__(self, log: Tail, info: PartitionInfo, context: PartitionContext) -> None:
        super().__init__(log, info, context, log.waiters)
        self.is_ready = False
        self.joined_epoch = -1

    def start(self, *, may_lead: bool) -> None:
        """Becomes the LEADER, a READER or INACTIVE, as the partition's state requires.

        The home leads only once the journal has recorded its leader epoch, so that later batches
        carry that epoch.
        """
        is_epoch_recorded = self.joined_epoch == self.leader_epoch
        if may_lead and self.is_assigned_leader and is_epoch_recorded:
            if not self.is_leader:
                self.log.begin_epoch(self.leader_epoch)
                self.epoch_start_offset = self.log.log_end_offset
                self._become(Role.LEADER)
        else:
            self._become(Role.READER if self.is_ready else Role.INACTIVE)

    def stop(self) -> None:
        self._become(Role.INACTIVE)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Returns the epoch and end offset with which to answer OffsetForLeaderEpoch.

        A READER learns of epochs only from batches, so it does not know an epoch that has no
        records yet. For such an epoch, which is newer than its last batch, it reports its log end.
        """
        if self.role is Role.READER and 0 <= epoch <= self.leader_epoch:
            latest = self.log.latest_epoch
            if latest is None or latest < epoch:
                return epoch, self.log.log_end_offset
        return self.log.end_offset_for_epoch(epoch)

    def select_read_replica(
        self, consumer: RackConsumer, offset: int, *, has_epoch: bool
    ) -> int | ErrorCode | None:
        """Chooses, on the home, the broker that serves the partition in the consumer's rack.

        With a low replication factor, Metadata may not list that broker as a replica. librdkafka
        goes there anyway. Java's consumer comes back, and is then served here.

        Args:
            has_epoch: Whether the consumer's fetch names a leader epoch.

        Returns:
            The broker's id, None to serve the consumer here, or an error code that makes the
                consumer refresh its metadata.
        """
        if consumer.is_like_kafkajs and not has_epoch:
            # KafkaJS would wait five minutes for a preferred replica that has left the cluster.
            return None
        # Only the home redirects. Metadata already routes a consumer whose client id names a zone.
        may_redirect = self.is_assigned_leader and not consumer.has_zone
        # A consumer whose offset is out of range on the rack's broker returns to the home, which
        # must report that error instead of redirecting the consumer again.
        if not may_redirect or offset > self.log.log_end_offset:
            return None
        topic = self.topic_id_partition.topic
        rack_broker = zone_broker(topic, self.info, consumer.tail_brokers)
        if rack_broker == self.info.leader:
            return None
        is_listed = rack_broker in consumer.shown_replicas(topic, self.info)
        if not is_listed and consumer.has_declined(self.topic_id_partition):
            # The consumer was sent to the unlisted broker before, and did not go.
            self.crossed_zones_s = time.monotonic()
            return None
        if not has_epoch:
            # If this consumer comes back after a redirect, it may not know `rack_broker` yet, and
            # only an error makes it refresh its metadata. So its fetches get a redirect and an
            # error in turn: `^=` adds the partition to the set on one fetch, and removes it on the
            # next.
            consumer.client.redirected ^= {self.topic_id_partition}
            if self.topic_id_partition not in consumer.client.redirected:
                return ErrorCode.not_leader_or_follower
        if not is_listed:
            consumer.note_referral(self.topic_id_partition)
        return rack_broker

    def _adopt(self, info: PartitionInfo) -> None:
        before, self.info = self.info, info
        if (info.leader, info.leader_epoch) != (before.leader, before.leader_epoch):
            self.stop()

    def _become(self, role: Role) -> None:
        if role is not self.role:
            self.role = role
            self._context.on_role_changed(self)
            self._waiters.wake()
