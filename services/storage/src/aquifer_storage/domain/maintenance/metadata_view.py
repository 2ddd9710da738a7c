"""What the storage service needs from the metadata service."""

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.cluster_metadata.store_binding import OwnerState, StoreBinding
from aquifer_core.cluster_metadata.trash import Disposal
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState

from aquifer_storage.domain.maintenance.last_batch import LastBatch
from aquifer_storage.domain.wal.keys import WalAddress


class MetadataView(Protocol):
    """The calls to the metadata service. The contract of RemoteStoreService describes them in full."""

    async def binding(self) -> StoreBinding | None:
        """The store that metadata describes."""

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        """Replace the expected binding, or raise `ConcurrentUpdateError`."""

    async def disposal(self, segment_id: RemoteLogSegmentId) -> Disposal:
        """What to do with a segment that is being deleted; see the contract of TrashService."""

    async def new_store_id(self, location: str, expected: StoreBinding | None) -> str:
        """The id for a store that has none, or raise `ConcurrentUpdateError` if the binding has changed."""

    async def owner(self, topic_id: KafkaUuid | None = None) -> OwnerState:
        """The cluster's identity, and whether it has this topic."""

    async def admit(self, cluster_id: str, *, store_is_used: bool) -> None:
        """Tells a new database whether the store holds other clusters."""

    async def sample_wal_files(self) -> list[WalAddress]:
        """The newest WAL files that are still needed, of both kinds of diskless topics."""

    async def sample_segments(self) -> list[RemoteLogSegmentMetadata]:
        """The last finished segments of the most recently written partitions."""

    def stalled_deletions(self, min_age_ms: int) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Unfinished deletions that no manager is responsible for."""

    async def update(self, update: RemoteLogSegmentMetadataUpdate) -> None:
        """Move a segment to another state."""

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        """Takes a step for many segments; see `RemoteLogMetadataManager.record_deletions`."""

    async def is_live(self, segment_id: RemoteLogSegmentId) -> bool:
        """Whether a segment is in COPY_SEGMENT_FINISHED."""

    async def state_of(self, segment_id: RemoteLogSegmentId) -> RemoteLogSegmentState | None:
        """A segment's latest state, or None if metadata has no history of it."""

    async def may_be_only_copy(
        self, segment_id: RemoteLogSegmentId, start_offset: int, last: LastBatch | None
    ) -> bool:
        """Whether the log lacks records that an unknown segment may hold. `last` is None if its data cannot be read."""
