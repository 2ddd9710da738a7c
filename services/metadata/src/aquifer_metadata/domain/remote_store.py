"""The port behind RemoteStoreService, whose contract documents each method."""

from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.store_binding import OwnerState, StoreBinding
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata


class RemoteUsage(NamedTuple):
    """The finished segments of a partition; the fields are those of the message `RemoteUsage`."""

    topic_id: KafkaUuid
    topic: str
    partition: int
    segments: int
    size_bytes: int
    start_offset: int
    end_offset: int
    first_size_bytes: int
    first_end_offset: int
    first_timestamp_ms: int
    unmerged_segments: int = 0
    uncompacted_bytes: int = 0
    replaced_bytes: int = 0


class RemoteStore(Protocol):
    """Store-wide metadata."""

    async def binding(self) -> StoreBinding | None:
        """The store that metadata describes."""

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        """Replaces the expected binding, or raises `ConcurrentUpdateError`."""

    async def new_store_id(self, location: str) -> tuple[StoreBinding | None, str]:
        """The binding, and the id that every caller gets for a new store until that binding changes."""

    async def owner(self, topic_id: KafkaUuid | None) -> OwnerState:
        """The cluster's identity, and whether it has this topic."""

    async def admit(self, cluster_id: str, *, store_is_used: bool) -> None:
        """Decides whether a database that was created empty may start a new cluster. See `AdmitNewCluster`."""

    async def sample_wal_files(self) -> tuple[str, list[str]]:
        """The cluster id and the names of the newest pinned WAL files."""

    async def sample_segments(self) -> list[RemoteLogSegmentMetadata]:
        """The last finished segments of the most recently written partitions."""

    def stalled_deletions(self, min_age_ms: int) -> AsyncIterator[list[RemoteLogSegmentMetadata]]:
        """Pages of unfinished deletions that no manager is responsible for."""

    async def partitions(self, topic: str) -> list[tuple[TopicIdPartition, bool]]:
        """Partitions of all topics with a name, each with whether it has segments."""

    def usage(self, topic: str) -> AsyncIterator[list[RemoteUsage]]:
        """Pages of totals, for the same partitions as `partitions`."""
