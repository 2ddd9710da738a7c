"""Interface to the cluster metadata."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.access import AccessStore
from aquifer_core.cluster_metadata.groups import GroupStateStore
from aquifer_core.cluster_metadata.lag import EndOffsets, LagKind, LagSummary
from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry
from aquifer_core.cluster_metadata.transactions import TransactionLog
from aquifer_core.ids import KafkaUuid


class ConfigResource(Enum):
    """A configurable resource."""

    TOPIC = "TOPIC"
    BROKER = "BROKER"


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerIdBlock:
    """Producer ids that are never reissued."""

    first_id: int
    count: int


class OffsetStore(Protocol):
    """Stores group offsets. Every method raises `UnavailableError` if it is unreachable.

    A fenced write changes nothing. It raises PreconditionError (STALE_BROKER_EPOCH) if the
    coordinator's registration has ended, or ConcurrentUpdateError if brokers have registered since;
    that error's `clusterVersion` is the version to wait for.
    """

    async def commit_offsets(
        self,
        group_id: str,
        offsets: Sequence[topology.GroupOffset],
        coordination: topology.Coordination,
    ) -> None:
        """Stores offsets atomically."""

    async def fetch_offsets(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None
    ) -> list[topology.GroupOffset]:
        """Reads the offsets that exist. With `partitions` None, it reads all of the group's."""

    async def has_offsets(self, group_id: str) -> bool:
        """Whether the group has any offset."""

    async def delete_offsets(
        self,
        group_id: str,
        partitions: Sequence[tuple[str, int]] | None,
        coordination: topology.Coordination,
    ) -> None:
        """Deletes the given offsets, or the whole group for None or an empty list. Idempotent."""

    async def due_offsets(self, expiry_time_ms: int, retention_ms: int) -> list[DueOffsets]:
        """Lists the offsets of all groups that `expire_offsets` could change."""

    async def expire_offsets(
        self, group_id: str, expiry: OffsetExpiry, coordination: topology.Coordination
    ) -> int:
        """Applies `expiry` and drops offsets of deleted topics; returns how many were deleted. Idempotent."""

    async def list_groups(self) -> list[str]: ...


class ClusterMetadata(OffsetStore, Protocol):
    """Cluster metadata operations. Every method raises `UnavailableError` if it is unreachable."""

    @property
    def transactions(self) -> TransactionLog:
        """The state of the transaction coordinators."""

    @property
    def access(self) -> AccessStore:
        """ACLs and SCRAM credentials."""

    @property
    def group_states(self) -> GroupStateStore:
        """The state of consumer and share groups."""

    async def await_manifest(self) -> None:
        """Returns once the bucket has every change that was committed before the call; at once if
        the cluster has no bucket.
        """

    async def allocate_broker_id(self) -> int:
        """Allocates an id for a stateless broker, which no other process has or gets."""

    async def claim_broker_id(self, broker_id: int, incarnation: str, lock_id: str) -> int:
        """Reserves the id for a starting process and returns for how many ms. Idempotent.

        Raises:
            PreconditionError: A process with other locks has the id (STALE_BROKER_EPOCH).
        """

    async def register_broker(self, broker: topology.BrokerInfo) -> topology.Lease:
        """Registers this incarnation; idempotent.

        Raises:
            PreconditionError: (STALE_BROKER_EPOCH) another live incarnation has this id.
        """

    async def heartbeat(self, broker_id: int, broker_epoch: int) -> int:
        """Renews the lease; its length in ms.

        Raises:
            RemoteResourceNotFoundError: the lease has expired; register again.
            PreconditionError: another incarnation has registered.
        """

    async def unregister_broker(self, broker_id: int, broker_epoch: int) -> None:
        """Ends the lease, and with it the registration of a stateless broker. Idempotent."""

    async def remove_broker(self, broker_id: int) -> None:
        """Deletes the registration of a stopped broker without replicas."""

    def watch(
        self, from_version: int, *, on_part: Callable[[], None] | None = None
    ) -> AsyncIterator[topology.ClusterUpdate]:
        """Streams the cluster's changes: a snapshot first when `from_version` is 0 or too old, then
        every change; runs until the stream fails.

        `on_part` is called as a large change arrives, before it is complete.
        """

    async def creation_defaults(self) -> dict[str, int]:
        """The cluster's `num.partitions` and `default.replication.factor`.

        One is missing if the service has no override for it and cannot tell it from the registered brokers.
        """

    async def create_topics(
        self, topics: Sequence[topology.NewTopic], *, validate_only: bool = False
    ) -> list[topology.TopicResult]:
        """Creates topics, and returns their results in the order given."""

    async def delete_topics(
        self, names: Sequence[str], topic_ids: Sequence[KafkaUuid] = ()
    ) -> list[topology.TopicResult]:
        """Deletes topics, and returns the results for the names and then those for the ids."""

    async def create_partitions(
        self, topics: Sequence[topology.NewPartitions], *, validate_only: bool = False
    ) -> list[topology.TopicResult]:
        """Adds partitions, and returns the topics' results in the order given."""

    async def alter_configs(
        self,
        resource: ConfigResource,
        name: str,
        changes: Sequence[topology.ConfigChange],
        *,
        validate_only: bool = False,
    ) -> None:
        """Changes configs atomically.

        Raises:
            RemoteResourceNotFoundError: no such topic.
            InvalidConfigurationError: a key or value is invalid.
        """

    async def change_isrs(
        self, changes: Sequence[topology.IsrChange]
    ) -> list[topology.PartitionResult]:
        """Applies ISR changes in one transaction; results in the order given. Idempotent."""

    async def report_replicas(
        self, broker_id: int, broker_epoch: int, reports: Sequence[topology.ReplicaReport]
    ) -> None:
        """Reports the state of this broker's replicas. Idempotent."""

    async def elect_leaders(
        self, partitions: Sequence[tuple[str, int]], *, unclean: bool
    ) -> list[topology.PartitionResult]:
        """Holds preferred or unclean elections; results in the order given."""

    async def reassign(
        self, targets: Mapping[tuple[str, int], tuple[int, ...]]
    ) -> list[topology.PartitionResult]:
        """Starts reassignments, or cancels those with an empty target; results in the order given."""

    async def summarize_lag(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        """Up to `limit` lags by group and topic, in those of the partitions that the broker leads."""

    async def allocate_producer_ids(self, broker_id: int, count: int) -> ProducerIdBlock: ...
