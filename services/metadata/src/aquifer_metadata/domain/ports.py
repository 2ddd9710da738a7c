"""Storage interfaces for cluster state and segment history.

Every method raises `RemoteStorageUnavailableError` if the state is unavailable. All state is shared between
the replicas of the service.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from typing import Protocol

from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    ClusterUpdate,
    ConfigChange,
    Coordination,
    GroupOffset,
    IsrChange,
    Lease,
    NewPartitions,
    NewTopic,
    PartitionResult,
    ReplicaReport,
    TopicPartition,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_metadata.domain.cluster import (
    BrokerClaim,
    ClockReadings,
    ConfigResource,
    RenewedLease,
    TopicResults,
)
from aquifer_metadata.domain.lease_expiry import LeaseCheck


class BrokerStore(Protocol):
    """Brokers and their leases."""

    async def allocate_id(self) -> int:
        """An id for a stateless broker, which no other process has or gets.

        Raises:
            UnavailableError: A recovery is in progress.
        """

    async def claim(self, claim: BrokerClaim) -> int:
        """Reserves a broker id for a starting process, and returns the reservation's length in ms.

        Idempotent.

        Raises:
            PreconditionError: A process with another `lock_id` has a claim or a lease
                (STALE_BROKER_EPOCH).
        """

    async def register(self, broker: BrokerInfo) -> Lease:
        """Grants a broker incarnation a lease, and any leadership that it is eligible for; idempotent.

        Raises:
            PreconditionError: another process has the id (STALE_BROKER_EPOCH).
        """

    async def heartbeat(self, broker_id: int, broker_epoch: int) -> RenewedLease:
        """Renews a lease.

        Raises:
            RemoteResourceNotFoundError: not registered, or expired (BROKER_NOT_FOUND).
            PreconditionError: another incarnation has registered (STALE_BROKER_EPOCH).
        """

    async def unregister(self, broker_id: int, broker_epoch: int) -> None:
        """Ends a lease at once and moves leadership away; idempotent.

        A stateless broker is removed when its lease ends.
        """

    async def remove(self, broker_id: int) -> None:
        """Deletes the registration and the dynamic settings of a decommissioned broker.

        Raises:
            RemoteResourceNotFoundError: It is not registered.
            InvalidRequestError: It is alive or has replicas.
        """

    async def check_leases(self) -> LeaseCheck:
        """Reads the clock of the leases, and whether any is due."""

    async def expire_leases(self, checked_s: float) -> Sequence[int]:
        """Expires the leases that had ended by `checked_s`, and returns the affected brokers.

        `checked_s` is a time of the lease clock, from `check_leases`. The brokers' partitions get
        new leaders. Only one replica of this service runs this at a time.

        A lease also expires if it ends much later than a new lease would. That means that the clock
        was set back, and live brokers have renewed their leases since.
        """


class ClockStore(Protocol):
    """The cluster's clocks."""

    async def describe(self) -> ClockReadings:
        """Reads the time and the reports of the last half minute."""

    async def report(self, process: str, skew_ms: int) -> None:
        """Records how far a process's clock is ahead; 0 withdraws its report. Idempotent."""


class TopicStore(Protocol):
    """Topics."""

    @property
    def max_partitions(self) -> int:
        """The most partitions that a topic may have."""

    async def creation_defaults(self) -> Mapping[str, str]:
        """The cluster's `num.partitions` and `default.replication.factor`, each only if it is certain."""

    async def create(self, topics: Sequence[NewTopic], *, validate_only: bool) -> TopicResults:
        """Creates topics, with one result each."""

    async def delete(self, names: Sequence[str], topic_ids: Sequence[KafkaUuid]) -> TopicResults:
        """Deletes topics and their group offsets, with one result each.

        Their remote partitions are marked for deletion atomically, and accept no further copies.
        """

    async def add_partitions(
        self, topics: Sequence[NewPartitions], *, validate_only: bool
    ) -> TopicResults:
        """Adds partitions, with one result per topic."""


class ConfigStore(Protocol):
    """Settings of topics and brokers."""

    async def alter(
        self, resource: ConfigResource, changes: Sequence[ConfigChange], *, validate_only: bool
    ) -> tuple[Mapping[str, str], int]:
        """Changes configs atomically; returns the resulting configs and the version.

        Raises:
            RemoteResourceNotFoundError: no such topic.
            InvalidConfigurationError: a key or value is invalid.
        """

    async def describe(self, resource: ConfigResource) -> Mapping[str, str]:
        """The explicitly set configs.

        Raises:
            RemoteResourceNotFoundError: no such topic.
        """

    async def topic_defaults(self, resource: ConfigResource) -> Mapping[str, str] | None:
        """The topic defaults in a broker's file; None if it sent none, or is no registered broker."""


class PartitionStore(Protocol):
    """Leaders, in-sync replicas and replicas of partitions; see `leadership` for the rules.

    Results are in the order of the request. Without `per_partition`, an election or reassignment
    raises its first error and changes nothing.
    """

    async def change_isrs(self, requests: Sequence[IsrChange]) -> list[PartitionResult]:
        """Applies ISR changes in one transaction."""

    async def report_replicas(
        self, broker_id: int, broker_epoch: int, reports: Sequence[ReplicaReport]
    ) -> None:
        """Records the state of a broker's replicas.

        Raises:
            PreconditionError: The registration has ended (STALE_BROKER_EPOCH).
        """

    async def give_up_replicas(
        self, broker_id: int, topic_id: KafkaUuid, partitions: Collection[int]
    ) -> list[int]:
        """Stops waiting for the logs that a broker lacks in these partitions. Idempotent.

        Returns the partitions in which the broker's replica was missing.
        """

    async def elect_leaders(
        self, partitions: Sequence[TopicPartition], *, unclean: bool, per_partition: bool = False
    ) -> tuple[list[PartitionResult], int]:
        """Holds elections; also returns the cluster version."""

    async def reassign(
        self,
        targets: Sequence[tuple[TopicPartition, tuple[int, ...]]],
        *,
        per_partition: bool = False,
    ) -> tuple[list[PartitionResult], int]:
        """Starts, replaces or cancels reassignments; also returns the cluster version."""


class GroupStore(Protocol):
    """Offsets of consumer groups.

    A fenced write changes nothing. It raises PreconditionError (STALE_BROKER_EPOCH) if the
    coordinator's registration has ended, or ConcurrentUpdateError if another broker may have taken
    over the group.
    """

    async def commit(
        self,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordinator: Coordination | None,
        *,
        may_wait: bool = True,
    ) -> bool:
        """Stores a group's offsets atomically. Without a coordinator, the write is not fenced.

        Returns:
            Whether the commit may be acknowledged. False means that the offsets are stored, but
                must reach the bucket first; the caller then repeats the call with `may_wait`.
        """

    async def fetch(
        self,
        group_id: str,
        partitions: Sequence[TopicPartition],
        after: TopicPartition | None = None,
        limit: int | None = None,
    ) -> Sequence[GroupOffset]:
        """Returns a group's offsets in `partitions`, or in all partitions if none are named.

        They are sorted by topic and partition. `after` and `limit` select a page.
        """

    async def delete(
        self, group_id: str, partitions: Sequence[TopicPartition], coordinator: Coordination | None
    ) -> None:
        """Deletes the given partitions' offsets, or the whole group; unfenced without a coordinator. Idempotent."""

    async def due(
        self,
        expiry_time_ms: int,
        retention_ms: int,
        after: DueOffsets | None = None,
        limit: int | None = None,
    ) -> Sequence[DueOffsets]:
        """Returns a page of the offsets that `expire` could change, sorted by group and topic."""

    async def expire(
        self, group_id: str, expiry: OffsetExpiry, coordinator: Coordination | None
    ) -> int:
        """Applies `expiry` and drops offsets of deleted topics; returns how many were deleted. Idempotent."""

    async def group_ids(
        self, after: str = "", limit: int | None = None, topic: str = ""
    ) -> Sequence[str]:
        """Groups that have offsets, in `topic` unless that is empty, sorted."""


class ProducerIdStore(Protocol):
    """Producer ids."""

    async def allocate_producer_ids(self, count: int) -> int:
        """Reserves a block of ids that is never reissued; returns the first."""


class ClusterWatch(Protocol):
    """Changes of the cluster as they happen."""

    def changes(
        self, from_version: int, *, accepts_partial: bool = False
    ) -> AsyncGenerator[ClusterUpdate]:
        """Yields every change of the cluster after `from_version`, indefinitely.

        A snapshot comes first if `from_version` is 0 or too old. Watchers of the same change get
        the same object. A delta has `changed_partitions` and `removed_broker_ids` only with
        `accepts_partial`.
        """


class RemoteLogHistory(Protocol):
    """Past states of partitions' remote segments."""

    async def highest_deleted_offset(self, tip: TopicIdPartition, leader_epoch: int) -> int | None:
        """The highest end offset of the epoch's finished segments whose deletion is in the history."""

    def segments_at(
        self, tip: TopicIdPartition, timestamp_ms: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """The segments and their states at a past time, by start offset.

        Raises:
            OffsetOutOfRangeError: the history does not reach back that far.
        """
