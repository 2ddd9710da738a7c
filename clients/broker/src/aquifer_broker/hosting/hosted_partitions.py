"""The registry of the partitions that are open on this broker, in which handlers look them up."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

import structlog
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.assignments import Assignments
from aquifer_broker.hosting.awaited_logs import AwaitedLogs
from aquifer_broker.hosting.backlog import Backlog
from aquifer_broker.hosting.demand import Demand
from aquifer_broker.hosting.partition import Partition, Role
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.hosting.tail_readers import TailReaders
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.presence import Presence, Slot

logger = structlog.get_logger(__name__)

type _Key = tuple[Slot, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class LeadershipListener:
    """Receives leadership changes; must not block."""

    on_hosted: Callable[[Partition], None]
    """The partition is new, has another leader, or its topic's configuration may have changed."""
    on_stopped: Callable[[TopicIdPartition, bool], None]
    """The partition has left this broker. The flag says whether the topic is gone for good."""


class HostedPartitions:
    """The open partitions of every kind, and the listeners to their changes.

    The registry opens and deletes no log. The `Reconciler` decides what is open, and hosts add it.

    A partition is registered under its topic's *slot*, which is the name of a live topic and the id
    of a hidden one. A hidden topic is replicated and tiered like any other, but no lookup by name
    finds it.

    Attributes:
        awaited: The logs that take no role yet, because remote storage may have records that they
            have lost.
        demand: The partitions for which requests need a tail here.
        readers: Surrounds each consumer's fetch.
    """

    def __init__(
        self, *, view: ClusterView, assignments: Assignments, backlog: Backlog, logs: LogManager
    ) -> None:
        self.awaited = AwaitedLogs(backlog, logs)
        self.demand = Demand(view, backlog, self.get)
        self.readers = TailReaders()
        self._view = view
        self._assignments = assignments
        self._backlog = backlog
        self._logs = logs
        # Slot and partition number -> partition.
        self._hosted: dict[_Key, Partition] = {}
        # The part of `_hosted` that needs periodic work: the live topics and the tiered hidden
        # ones.
        self._tended: dict[_Key, Partition] = {}
        self._listeners: list[LeadershipListener] = []
        self._role_listeners: list[Callable[[Partition], None]] = []

    # Listings and lookups.

    def hosted(self) -> Collection[Partition]:
        """Returns all partitions with a replica or a tail on this broker, hidden ones too."""
        return tuple(self._hosted.values())

    def tended(self) -> Collection[Partition]:
        """Returns the partitions that need periodic work: all but the hidden ones that are not tiered."""
        return tuple(self._tended.values())

    def replicas(self) -> list[Replica]:
        """Returns the hosted partitions that have a log on disk."""
        return [hosted for hosted in self._hosted.values() if isinstance(hosted, Replica)]

    def get(self, topic: Slot, partition: int) -> Partition | None:
        """Returns a partition with a replica or a tail here, whatever its role."""
        return self._hosted.get((topic, partition))

    def in_slot(self, partition: TopicIdPartition, presence: Presence) -> Partition | None:
        """Returns the partition under its topic's name or id, as `presence` selects, or None."""
        return self._hosted.get(_key_of(partition, presence))

    def find(self, topic_id_partition: TopicIdPartition) -> Partition | None:
        """Returns the partition with exactly this topic id, hidden or not."""
        tip, get = topic_id_partition, self._hosted.get
        hosted = get((tip.topic_id, tip.partition)) or get((tip.topic, tip.partition))
        return hosted if hosted and hosted.topic_id_partition == topic_id_partition else None

    # Lookups for requests, which return an error code if this broker cannot serve the partition.

    def leader(self, topic: str, partition: int, expected_epoch: int = -1) -> Replica | ErrorCode:
        """Returns the replica if this broker leads it in the expected epoch, where -1 means any."""
        hosted = self._hosted.get((topic, partition))
        if not isinstance(hosted, Replica) or not hosted.is_leader:
            return self._why_not(topic, partition)
        return _in_epoch(hosted, expected_epoch)

    def leader_by_id(
        self, topic_id: KafkaUuid, partition: int, expected_epoch: int = -1
    ) -> Replica | ErrorCode:
        """Returns the replica if this broker leads it in the expected epoch, where -1 means any."""
        topic = self._view.topic_by_id(topic_id)
        if topic is None:
            return ErrorCode.unknown_topic_id
        return self.leader(topic.name, partition, expected_epoch)

    def hosted_leader(
        self, topic_id: KafkaUuid, partition: int, expected_epoch: int = -1
    ) -> Replica | ErrorCode:
        """Returns the replica that this broker leads, as `leader_by_id` does, even if it is hidden."""
        hosted = self._hosted.get((topic_id, partition))
        if isinstance(hosted, Replica) and hosted.is_leader:
            return _in_epoch(hosted, expected_epoch)
        return self.leader_by_id(topic_id, partition, expected_epoch)

    def leader_or_home(self, topic_id: KafkaUuid, partition: int) -> Partition | ErrorCode:
        """Returns the partition if this broker is its leader or, for a coordinated one, its home."""
        topic = self._view.topic_by_id(topic_id)
        hosted = topic and self._hosted.get((topic.name, partition))
        return hosted if hosted and hosted.is_leader else self.leader_by_id(topic_id, partition)

    def serving(
        self, topic: str, partition: int, expected_epoch: int = -1
    ) -> Partition | ErrorCode:
        """Returns the partition if this broker leads it or serves its consumers from a tail.

        The partition is marked as read. An `expected_epoch` of -1 matches any leader epoch.
        """
        hosted = self._hosted.get((topic, partition))
        if hosted is None or not (hosted.is_leader or hosted.role is Role.READER):
            return self._why_not(topic, partition)
        hosted.was_read = True
        return _in_epoch(hosted, expected_epoch)

    def readable(
        self, topic: str, partition: int, expected_epoch: int = -1
    ) -> Partition | ErrorCode:
        """Returns the partition if this broker is `serving` it or is an in-sync follower (KIP-392)."""
        hosted = self._hosted.get((topic, partition))
        if hosted is not None and hosted.is_in_sync_follower:
            return _in_epoch(hosted, expected_epoch)
        return self.serving(topic, partition, expected_epoch)

    def _why_not(self, topic: str, partition: int) -> ErrorCode:
        """Returns the error code for a request for a partition that this broker does not serve."""
        topic_info = self._view.topic(topic)
        if topic_info is None or (info := topic_info.partition(partition)) is None:
            return ErrorCode.unknown_topic_or_partition
        # A replica whose log is missing or offline is a storage error.
        recorded_log_dir = info.directories.get(self._assignments.node_id)
        is_replicated = kind_of(topic_info.configs).is_replicated
        if is_replicated and self._logs.lacks(topic_info.id_of(partition), recorded_log_dir):
            return ErrorCode.kafka_storage_error
        try:
            # The result is not needed. The lookup raises if the log is offline.
            self._logs.get(topic, partition)
        except LogStorageError:
            return ErrorCode.kafka_storage_error
        return ErrorCode.not_leader_or_follower

    # Waiting until the lookups are current.

    async def catch_up(self, topics: Iterable[tuple[str, Iterable[int]]]) -> set[tuple[str, int]]:
        """Waits until the partitions have tails with all that was acknowledged before the call.

        A *tail* is an in-memory log, and is opened if necessary. Topics with replicas on disk are
        skipped.

        Returns:
            The topic name and number of each partition whose tail did not catch up.
        """
        return await self.demand.catch_up(topics)

    async def wait_settled(self, timeout_s: float) -> bool:
        """Waits until this broker hosts what it can of the current view. Returns False on timeout.

        The wait ends when three things hold:

        - The reconciler has no work left.
        - Remote storage has been queried for each log in `awaited`.
        - Each recovering leader here that has checked its log has begun to lead.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._backlog.settled.wait()
                # `wait_asked` returns True if it had to wait. A query or the end of a recovery can
                # give the reconciler new work, so all conditions are then checked again.
                while await self.awaited.wait_asked() or self._has_unreported_recovery():
                    await self._view.wait_until(
                        lambda: not self._has_unreported_recovery(), timeout_s
                    )
                    await self._backlog.settled.wait()
        except TimeoutError:
            return False
        return True

    def _has_unreported_recovery(self) -> bool:
        """Whether a recovering leader here has checked its log, but the view still shows a recovery."""
        return any(
            self._assignments.is_recovering(replica.info)
            and replica.log.checked_epoch == replica.leader_epoch
            and replica.log.is_online
            for replica in self.replicas()
        )

    # Listeners.

    def add_listener(self, listener: LeadershipListener) -> None:
        """Tells the listener of the hosted partitions and of every later change."""
        self._listeners.append(listener)
        for hosted in self._hosted.values():
            listener.on_hosted(hosted)

    def on_role_changed(self, listener: Callable[[Partition], None]) -> None:
        """Calls the listener in the same step as a partition starts or stops leading or following."""
        self._role_listeners.append(listener)

    # Changes, which only this package makes.

    def add[P: Partition](self, hosted: P) -> P:
        """Registers a partition and returns it.

        The caller calls `notify_hosted` once the partition has its role.
        """
        presence = hosted.log.config.presence
        key = _key_of(hosted.topic_id_partition, presence)
        self._hosted[key] = hosted
        # A hidden topic needs periodic work only if it is tiered.
        if presence.has_clients or hosted.log.tiering_enabled:
            self._tended[key] = hosted
        return hosted

    def close(self, partition: TopicIdPartition) -> bool:
        """Stops hosting or awaiting a partition, and returns whether it was hosted. Idempotent.

        Its log stays open. The caller disposes of the log, and tells the listeners.
        """
        self.awaited.discard(partition)
        self._backlog.forget_applied(partition)
        if (hosted := self.find(partition)) is None:
            return False
        key = _key_of(partition, hosted.log.config.presence)
        del self._hosted[key]
        self._tended.pop(key, None)
        hosted.close()
        return True

    def notify_hosted(self, hosted: Partition) -> None:
        """Calls each `LeadershipListener.on_hosted`."""
        for listener in self._listeners:
            listener.on_hosted(hosted)

    def notify_stopped(self, partition: TopicIdPartition, *, is_deleted: bool = False) -> None:
        """Calls each `LeadershipListener.on_stopped`."""
        for listener in self._listeners:
            listener.on_stopped(partition, is_deleted)

    def notify_role_changed(self, hosted: Partition) -> None:
        """Handles a change of a partition's role or leader epoch, and calls the role listeners.

        It makes the reconciler look at the partition afresh when the partition is next queued. A
        partition that leads or follows is also removed from `awaited`.
        """
        self._backlog.forget_applied(hosted.topic_id_partition)
        if hosted.role in (Role.LEADER, Role.FOLLOWER):
            self.awaited.discard(hosted.topic_id_partition)
            logger.info(
                "partition_hosted",
                partition=str(hosted.topic_id_partition),
                leader=hosted.info.leader,
                leader_epoch=hosted.leader_epoch,
            )
        for listener in self._role_listeners:
            listener(hosted)


def _key_of(partition: TopicIdPartition, presence: Presence) -> _Key:
    return presence.slot(partition.topic_id, partition.topic), partition.partition


def _in_epoch[P: Partition](hosted: P, expected_epoch: int) -> P | ErrorCode:
    """Returns `hosted` if its leader epoch is as expected (-1 means any), or else the error code."""
    if expected_epoch in (-1, hosted.leader_epoch):
        return hosted
    if expected_epoch < hosted.leader_epoch:
        return ErrorCode.fenced_leader_epoch
    return ErrorCode.unknown_leader_epoch
