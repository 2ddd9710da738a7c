"""The port behind RemoteStoreService, whose contract documents each method."""

from collections.abc import AsyncIterator
from typing import Protocol

from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.store_binding import StoreBinding


class RemoteStore(Protocol):
    """Store-wide metadata."""

    async def binding(self) -> StoreBinding | None:
        """The store that metadata describes."""
        ...

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        """Replace the expected binding, or raise `ConcurrentUpdateError`."""
        ...

    async def sample_segments(self) -> list[RemoteLogSegmentMetadata]:
        """The last finished segments of the most recently written partitions."""
        ...

    def stalled_deletions(self, min_age_ms: int) -> AsyncIterator[list[RemoteLogSegmentMetadata]]:
        """Pages of unfinished deletions that no manager is responsible for."""
        ...

    async def partitions(self, topic: str) -> list[tuple[TopicIdPartition, bool]]:
        """Partitions of all topics with a name, each with whether it has segments."""
        ...
