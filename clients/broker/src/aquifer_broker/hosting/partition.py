"""What handlers know of a partition on this broker, whichever kind it is."""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import ClassVar

from aquifer_core.cluster_metadata.read_replica import is_replica_topic
from aquifer_core.cluster_metadata.topology import IsrChange, PartitionInfo, PartitionResult
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import is_coordinated
from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.selector import RackConsumer
from aquifer_broker.log.base import Log
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.waiters import LogWaiters

SubmitIsr = Callable[[IsrChange, Callable[[PartitionResult], None]], None]


class LogKind(Enum):
    """The kinds of hosted partition. Only a replica's log is on disk, and the others are tails."""

    REPLICA = auto()
    COORDINATED = auto()
    LINKED = auto()
    READ_ONLY = auto()

    @staticmethod
    def of_topic(configs: Mapping[str, str]) -> LogKind:
        """Returns the kind for a topic's stored configs, which a log's config follows with a delay."""
        if is_coordinated(configs):
            return LogKind.LINKED if is_being_copied(configs) else LogKind.COORDINATED
        return LogKind.READ_ONLY if is_replica_topic(configs) else LogKind.REPLICA

    @staticmethod
    def required_by(config: LogConfig) -> LogKind:
        """Returns the kind for a topic's config. The config does not show a read replica's topic."""
        if not config.is_coordinated:
            return LogKind.REPLICA
        return LogKind.LINKED if config.is_linked else LogKind.COORDINATED


class Role(Enum):
    """What this broker does for a partition.

    A partition is created INACTIVE, and returns to INACTIVE whenever its leader or leader epoch
    changes, so no role carries over into another epoch. From there, a `Replica` becomes the LEADER
    or a FOLLOWER. A `CoordinatedPartition` becomes a READER, which serves consumers from its tail,
    once that tail has reached the journal's end. On its home it becomes the LEADER once the journal
    has recorded the leader epoch. A `ReadOnlyPartition` is either the LEADER or INACTIVE.
    """

    INACTIVE = "inactive"
    READER = "reader"
    FOLLOWER = "follower"
    LEADER = "leader"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionContext:
    """A partition's only access to the world outside its log. No callback may block.

    Attributes:
        max_lag_s: `replica.lag.time.max.ms`.
        now_s: A monotonic clock.
        live_epoch: The broker epoch of a broker; None if it is not alive.
        submit_isr: Sends an ISR change and later calls back with a definite result.
        on_role_changed: The role or the leader epoch changed.
        on_isr_changed: The ISR of a led partition changed, with the numbers of members added and
            removed.
        is_withdrawing: Whether this broker is about to withdraw or may have, so that any in-sync
            follower may be elected.
    """

    node_id: int
    max_lag_s: float
    now_s: Callable[[], float]
    live_epoch: Callable[[int], int | None]
    submit_isr: SubmitIsr
    on_role_changed: Callable[[Partition], None]
    on_isr_changed: Callable[[int, int], None]
    is_withdrawing: Callable[[], bool] = lambda: False


class Partition(ABC):
    """A log with this broker's role: a `Replica`, `CoordinatedPartition` or `ReadOnlyPartition`.

    The object outlives leader epochs, so a caller that awaits must compare `leader_epoch`
    afterwards. It has no sockets, files, tasks or timers: events come in through its methods and go
    out through the context.

    Attributes:
        was_read: Whether a consumer has asked for the partition since this flag was last cleared.
        writes_batches: Whether new batches carry `leader_epoch`. False in a read replica, and for a
            linked topic.
        crossed_zones_s: The monotonic time at which the partition last served a consumer that would
            not go to the broker in the consumer's rack.
    """

    kind: ClassVar[LogKind]
    writes_batches = True
    crossed_zones_s = -math.inf

    def __init__(
        self, log: Log, info: PartitionInfo, context: PartitionContext, waiters: LogWaiters
    ) -> None:
        """Creates an inactive partition."""
        self.topic_id_partition = log.topic_id_partition
        self.log = log
        self.info = info
        self.role = Role.INACTIVE
        # The log end at the time when this broker became the leader; -1 before that.
        self.epoch_start_offset = -1
        self.was_read = False
        self._context = context
        # The last state from the metadata watch. After an ISR change, `info` can be newer.
        self._last_watched = info
        self._waiters = waiters

    @property
    def is_in_sync_follower(self) -> bool:
        """Whether this broker follows the leader as a member of the ISR."""
        return False

    @property
    def is_leader(self) -> bool:
        """Whether this broker serves the partition as its leader."""
        return self.role is Role.LEADER

    @property
    def serves_consumers(self) -> bool:
        """Whether a consumer may read here, if its protocol version allows."""
        return self.role is Role.LEADER or self.role is Role.READER or self.is_in_sync_follower

    @property
    def is_assigned(self) -> bool:
        """Whether the metadata names this broker as a replica."""
        return self._context.node_id in self.info.replicas

    @property
    def is_assigned_leader(self) -> bool:
        """Whether the metadata names this broker as the leader, which it may not be ready to be."""
        return self.info.leader == self._context.node_id

    @property
    def leader_epoch(self) -> int:
        """Epoch of the leader, this broker or another."""
        return self.info.leader_epoch

    def leads_in(self, leader_epoch: int) -> bool:
        """Whether this broker is the leader in exactly this epoch."""
        return self.role is Role.LEADER and self.info.leader_epoch == leader_epoch

    @property
    def waiters(self) -> LogWaiters:
        """The callbacks of `subscribe`."""
        return self._waiters

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Calls back when the offsets, role or ISR may have changed. Returns a function to unsubscribe.

        A change of a replica's `low_watermark` or `is_epoch_established` counts too.
        """
        return self._waiters.subscribe(callback)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Waits for a condition on what `subscribe` reports. Use with `asyncio.timeout`."""
        await self._waiters.wait_until(condition)

    def update(self, info: PartitionInfo) -> None:
        """Applies a state from the metadata watch, unless the partition has a newer one already.

        The response to an ISR change can bring a state before the watch does.
        """
        # The watch's own states get older only if the database was restored or rebuilt. The older
        # state is then the valid one.
        was_reset = version_of(info) < version_of(self._last_watched)
        self._last_watched = info
        if was_reset:
            self.stop()
        if info != self.info and (was_reset or version_of(info) >= version_of(self.info)):
            self._adopt(info)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Returns the epoch and end offset for OffsetForLeaderEpoch, or (-1, -1) if unknown."""
        return self.log.end_offset_for_epoch(epoch)

    def divergence(self, fetch_offset: int, last_fetched_epoch: int) -> tuple[int, int] | None:
        """Returns the last common epoch and its end offset if the fetcher's log has diverged.

        Returns None if the log has not diverged, and (-1, -1) for an unknown epoch (KIP-595).
        """
        if last_fetched_epoch < 0:
            return None
        epoch, end_offset = self.end_offset_for_epoch(last_fetched_epoch)
        if epoch < last_fetched_epoch or end_offset < fetch_offset:
            return epoch, end_offset
        return None

    def select_read_replica(
        self, consumer: RackConsumer, offset: int, *, has_epoch: bool
    ) -> int | ErrorCode | None:
        """Returns the id of the broker that should serve a consumer (KIP-392), or None for this one.

        An error code instead makes the consumer refresh its metadata first. `has_epoch` says
        whether the consumer's request names a leader epoch.
        """
        return None

    def refresh(self) -> None:
        """Wakes all waiters, as needed after a change of configuration or of live brokers."""
        self._waiters.wake()

    def close(self) -> None:
        """Stops permanently: the partition has left this broker."""
        self.stop()

    @abstractmethod
    def stop(self) -> None:
        """Gives up the role. Idempotent."""

    @abstractmethod
    def _adopt(self, info: PartitionInfo) -> None:
        """Replaces `info` with a new state, and gives up the role if the new state ends it."""


def version_of(info: PartitionInfo) -> tuple[int, int]:
    """Orders the states of a partition."""
    return info.leader_epoch, info.partition_epoch
