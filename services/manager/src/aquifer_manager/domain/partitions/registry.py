"""The registry of brokers, and of the partitions that they lead and follow.

An *incarnation* identifies one registration of a broker with this manager, and changes when the
broker restarts or turns to another manager. A broker's *role* in a partition is leader or follower.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from math import inf

from aquifer_core.bounds import services as bounds
from aquifer_core.errors import (
    ErrorReason,
    RemoteResourceNotFoundError,
    StaleLeaderEpochError,
    UnavailableError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.partition_role import PartitionRole, TopicConfig

from aquifer_manager.domain.partitions.assignment import Assignment, Broker, RegisteredPartition
from aquifer_manager.domain.partitions.state import PartitionWork
from aquifer_manager.domain.scheduling.tasks import TaskKey


class Registry:
    """Brokers, leases and partitions, in memory only. Brokers announce them again to a new manager.

    Attributes:
        version: rises whenever a partition is added or removed.
    """

    def __init__(self, *, lease_ms: int, clock: Clock) -> None:
        self.lease_ms = lease_ms
        self.version = 0
        self._clock = clock
        self._brokers: dict[int, Broker] = {}
        self._partitions: dict[TopicIdPartition, RegisteredPartition] = {}
        self._by_topic_id: dict[KafkaUuid, set[TopicIdPartition]] = {}
        # The former addresses of brokers, whose connections can be closed unless they are reused.
        self._possibly_unused_addresses: set[str] = set()
        # By topic name: the number of partitions whose leader is registered here.
        self._leader_count_by_topic: Counter[str] = Counter()

    def register(self, broker_id: int, incarnation: str, address: str) -> set[TopicIdPartition]:
        """Registers a broker. Idempotent per incarnation; a new incarnation starts without partitions.

        Returns:
            Partitions that lost a role.

        Raises:
            InvalidRequestError: a text is too long, or there are too many brokers.
        """
        known = self._brokers.get(broker_id)
        bounds.BROKER_ADDRESS.check(max(len(incarnation), len(address)))
        added_brokers = 1 if known is None else 0
        bounds.MANAGED_BROKERS.check(len(self._brokers) + added_brokers)
        changed: set[TopicIdPartition] = set()
        if known is not None and known.incarnation != incarnation:
            changed = self._drop_roles(broker_id)
        if known is not None:
            self._possibly_unused_addresses.add(known.address)
        self._brokers[broker_id] = Broker(
            broker_id=broker_id,
            incarnation=incarnation,
            address=address,
            lease_until_s=self._lease_end_s(),
        )
        return changed

    def keep(self, broker_id: int, incarnation: str) -> None:
        """Renews a lease.

        Raises:
            RemoteResourceNotFoundError: not registered, or another incarnation is (BROKER_NOT_FOUND).
        """
        broker = self.broker(broker_id, incarnation)
        self._brokers[broker_id] = replace(broker, lease_until_s=self._lease_end_s())

    def broker(self, broker_id: int, incarnation: str | None = None) -> Broker:
        """A registered broker with a valid lease.

        Raises:
            RemoteResourceNotFoundError: not registered, or another incarnation is (BROKER_NOT_FOUND).
        """
        broker = self._brokers.get(broker_id)
        if (
            broker is None
            or broker.lease_until_s < self._clock.monotonic_s()
            or (incarnation is not None and broker.incarnation != incarnation)
        ):
            raise RemoteResourceNotFoundError(
                f"broker {broker_id} is not registered with this manager",
                reason=ErrorReason.BROKER_NOT_FOUND,
                metadata={"brokerId": str(broker_id)},
            )
        return broker

    def brokers(self) -> list[Broker]:
        """All registered brokers."""
        return list(self._brokers.values())

    def incarnation_check(self, address: str) -> Callable[[str], None]:
        """Returns a function that checks the incarnation in a response from `address`.

        Call this before sending the request. If the response has another incarnation than the one
        registered now, the broker has restarted or turned to another manager. The retention
        settings that it announced may then be outdated, so the function ends the broker's lease and
        raises `UnavailableError`. If the broker has registered again since this call, the function
        still raises, but the new registration keeps its lease.
        """
        at_address = [broker for broker in self._brokers.values() if broker.address == address]

        def check(incarnation: str) -> None:
            mismatched = [broker for broker in at_address if incarnation != broker.incarnation]
            for broker in mismatched:
                current = self._brokers.get(broker.broker_id)
                if current is not None and current.incarnation == broker.incarnation:
                    self._brokers[broker.broker_id] = replace(current, lease_until_s=-inf)
            if mismatched:
                raise UnavailableError(
                    f"broker {mismatched[0].broker_id} has restarted or has turned to another manager",
                    reason=ErrorReason.PEER_UNAVAILABLE,
                )

        return check

    def expire(self) -> tuple[list[Broker], set[TopicIdPartition]]:
        """Removes the brokers whose leases have expired, and their roles.

        Returns those brokers, and the partitions that lost a role.
        """
        now_s = self._clock.monotonic_s()
        gone = [broker for broker in self._brokers.values() if broker.lease_until_s < now_s]
        changed: set[TopicIdPartition] = set()
        for broker in gone:
            del self._brokers[broker.broker_id]
            self._possibly_unused_addresses.add(broker.address)
            changed |= self._drop_roles(broker.broker_id)
        return gone, changed

    def take_left_addresses(self) -> set[str]:
        """Return, once each, the addresses that no broker uses any longer."""
        left = self._possibly_unused_addresses - {
            broker.address for broker in self._brokers.values()
        }
        self._possibly_unused_addresses.clear()
        return left

    def check_room(self, partitions: set[TopicIdPartition]) -> None:
        """Raises `InvalidRequestError` if these would be too many partitions, or one has an unusable topic name."""
        new = [tip for tip in partitions if tip not in self._partitions]
        bounds.check_topic_names(*(tip.topic for tip in new))
        bounds.MANAGED_PARTITIONS.check(len(self._partitions) + len(new))

    def lead(self, broker_id: int, roles: Iterable[PartitionRole]) -> set[TopicIdPartition]:
        """Records that a broker leads these partitions, ignoring outdated leader epochs.

        Returns the partitions that changed.
        """
        changed = set()
        for role in roles:
            partition = self._partition(role)
            if role.leader_epoch < partition.leader_epoch:
                continue
            partition.leader_epoch = role.leader_epoch
            partition.config = role.config
            self._set_leader(partition, broker_id)
            partition.followers.pop(broker_id, None)
            partition.work.begin_epoch(role.leader_epoch)
            changed.add(role.topic_id_partition)
        return changed

    def follow(self, broker_id: int, roles: Iterable[PartitionRole]) -> set[TopicIdPartition]:
        """Records that a broker follows these partitions, ignoring outdated leader epochs.

        Returns the partitions that changed.
        """
        changed = set()
        for role in roles:
            partition = self._partition(role)
            if role.leader_epoch < partition.leader_epoch:
                continue
            # The known leader is outdated if it now follows, or if a newer epoch has begun.
            if partition.leader_broker_id == broker_id or (
                role.leader_epoch > partition.leader_epoch
            ):
                self._set_leader(partition, None)
            partition.leader_epoch = role.leader_epoch
            partition.config = role.config
            partition.followers[broker_id] = role.leader_epoch
            changed.add(role.topic_id_partition)
        return changed

    def reconfigure(self, topic_id: KafkaUuid, config: TopicConfig) -> set[TopicIdPartition]:
        """Sets a topic's settings; returns its registered partitions."""
        changed = set(self._by_topic_id.get(topic_id, ()))
        for tip in changed:
            self._partitions[tip].config = config
            if not config.remote_storage_enable:
                self._partitions[tip].work.forget_remote_state()
        return changed

    def stop(self, broker_id: int, partitions: Iterable[TopicIdPartition]) -> set[TopicIdPartition]:
        """Records that a broker no longer hosts these partitions. Returns the partitions that changed."""
        return {tip for tip in partitions if self._drop_role(broker_id, tip)}

    def fence(self, assignment: Assignment) -> bool:
        """Stops the leader's tasks until the next announcement; False if already done."""
        if not self.is_current(assignment):
            return False
        assignment.work.fenced = True
        return True

    def get(self, tip: TopicIdPartition) -> RegisteredPartition | None:
        """A registered partition."""
        return self._partitions.get(tip)

    def require(self, tip: TopicIdPartition) -> RegisteredPartition:
        """A registered partition.

        Raises:
            RemoteResourceNotFoundError: not registered (PARTITION_NOT_FOUND).
        """
        partition = self._partitions.get(tip)
        if partition is None:
            raise RemoteResourceNotFoundError(
                f"{tip} is not registered with this manager",
                reason=ErrorReason.PARTITION_NOT_FOUND,
                metadata={"topicIdPartition": str(tip)},
            )
        return partition

    def partitions(self, topic: str = "") -> Iterator[RegisteredPartition]:
        """Registered partitions, of one topic or (empty) of all."""
        for partition in list(self._partitions.values()):
            if not topic or partition.topic_id_partition.topic == topic:
                yield partition

    def led_topics(self) -> list[str]:
        """The topics with a partition whose leader is registered here."""
        return list(self._leader_count_by_topic)

    def tasks(self, tip: TopicIdPartition) -> set[TaskKey]:
        """The tasks that a partition should have; none when it is not registered."""
        partition = self._partitions.get(tip)
        return partition.tasks() if partition else set()

    def leader(self, tip: TopicIdPartition) -> Assignment | None:
        """The assignment for leader tasks; None if the leader is not registered here.

        Raises:
            StaleLeaderEpochError: metadata knows a newer leader; nothing is done until one is announced.
        """
        partition = self._partitions.get(tip)
        if partition is None or partition.leader_broker_id is None:
            return None
        if partition.work.fenced:
            raise StaleLeaderEpochError(
                f"{tip}: metadata has a newer leader than broker {partition.leader_broker_id} in"
                f" epoch {partition.leader_epoch}; waiting for the leader to be announced again",
                metadata={"given": str(partition.leader_epoch)},
            )
        return self._assignment(partition, partition.leader_broker_id)

    def observed_leader(self, tip: TopicIdPartition) -> Assignment | None:
        """The leader to poll, even if fenced; None if it is not registered here."""
        partition = self._partitions.get(tip)
        if partition is None or partition.leader_broker_id is None:
            return None
        return self._assignment(partition, partition.leader_broker_id)

    def follower(self, tip: TopicIdPartition, broker_id: int) -> Assignment | None:
        """The assignment for a follower task; None if the broker does not follow the partition."""
        partition = self._partitions.get(tip)
        if partition is None or broker_id not in partition.followers:
            return None
        return self._assignment(partition, broker_id)

    def is_current(self, assignment: Assignment) -> bool:
        """Whether the broker still leads in the same epoch, unfenced."""
        partition = self._partitions.get(assignment.topic_id_partition)
        return (
            partition is not None
            and not partition.work.fenced
            and partition.leader_broker_id == assignment.broker_id
            and partition.leader_epoch == assignment.leader_epoch
        )

    def _assignment(self, partition: RegisteredPartition, broker_id: int) -> Assignment | None:
        """Returns a broker's assignment for a partition, or None if the broker is not registered.

        A follower's assignment has the leader epoch that the follower itself has announced.
        """
        broker = self._brokers.get(broker_id)
        if broker is None:
            return None
        return Assignment(
            topic_id_partition=partition.topic_id_partition,
            broker_id=broker_id,
            address=broker.address,
            leader_epoch=partition.followers.get(broker_id, partition.leader_epoch),
            config=partition.config,
            work=partition.work,
        )

    def _partition(self, role: PartitionRole) -> RegisteredPartition:
        """Returns the registered partition for a role, and registers it first if it is new."""
        tip = role.topic_id_partition
        partition = self._partitions.get(tip)
        if partition is None:
            partition = RegisteredPartition(
                topic_id_partition=tip,
                leader_epoch=role.leader_epoch,
                config=role.config,
                work=PartitionWork(topic_id_partition=tip),
            )
            self._partitions[tip] = partition
            self.version += 1
            self._by_topic_id.setdefault(tip.topic_id, set()).add(tip)
        return partition

    def _set_leader(self, partition: RegisteredPartition, broker_id: int | None) -> None:
        """Sets or clears a partition's leader, and updates its topic's count of partitions with a leader."""
        topic = partition.topic_id_partition.topic
        leader_count = self._leader_count_by_topic[topic]
        if partition.leader_broker_id is not None:
            leader_count -= 1
        if broker_id is not None:
            leader_count += 1
        partition.leader_broker_id = broker_id
        if leader_count:
            self._leader_count_by_topic[topic] = leader_count
        else:
            self._leader_count_by_topic.pop(topic, None)

    def _drop_roles(self, broker_id: int) -> set[TopicIdPartition]:
        return {tip for tip in list(self._partitions) if self._drop_role(broker_id, tip)}

    def _drop_role(self, broker_id: int, tip: TopicIdPartition) -> bool:
        """Removes a broker's role in a partition, and returns whether it had one.

        A partition that is left without any broker is removed too.
        """
        partition = self._partitions.get(tip)
        if partition is None:
            return False
        was_leader = partition.leader_broker_id == broker_id
        if was_leader:
            self._set_leader(partition, None)
            partition.work.forget_remote_state()
        was_follower = partition.followers.pop(broker_id, None) is not None
        if partition.leader_broker_id is None and not partition.followers:
            del self._partitions[tip]
            self.version += 1
            self._remove_from_topic(tip)
        return was_leader or was_follower

    def _remove_from_topic(self, tip: TopicIdPartition) -> None:
        others = self._by_topic_id[tip.topic_id]
        others.discard(tip)
        if not others:
            del self._by_topic_id[tip.topic_id]

    def _lease_end_s(self) -> float:
        return self._clock.monotonic_s() + self.lease_ms / 1000
