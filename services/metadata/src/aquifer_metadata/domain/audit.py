"""The operations behind `AuditService`."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.health._bounds import KnownBounds
from aquifer_core.ids import KafkaUuid, TopicIdPartition


class StoredOffsets(NamedTuple):
    """See the message of this name."""

    topic_id_partition: TopicIdPartition
    log_start_offset: int | None
    segment_runs: Sequence[int]
    released_offset: int | None
    journal_end_offset: int | None
    journal_runs: Sequence[int]


class StoredBounds(NamedTuple):
    """See the message `KnownBounds`."""

    topic_id: KafkaUuid
    partition: int
    version: int
    known: KnownBounds


class DeclaredStart(NamedTuple):
    """See the message `LogStart`."""

    topic_id: KafkaUuid
    partition: int
    offset: int


class EarlyDeletion(NamedTuple):
    """See the message of this name."""

    topic_id: KafkaUuid
    partition: int
    start_offset: int
    end_offset: int


class AuditStore(Protocol):
    """Errors are those of the matching RPCs."""

    def stored_offsets(self, topic: str) -> AsyncIterator[Sequence[StoredOffsets]]:
        """Pages of the partitions of a topic name, or of all."""

    async def revise(
        self, topic_id: KafkaUuid, *, lost: Sequence[Gap], found: Sequence[Gap]
    ) -> None:
        """Adds and removes gaps that are not accepted."""

    async def accept(
        self, topic_id: KafkaUuid, gaps: Sequence[Gap], moved_partitions: Collection[int] = ()
    ) -> None:
        """Records gaps as accepted, and ends the losses in the bounds of some partitions."""

    def known_bounds(self, topic: str) -> AsyncIterator[Sequence[StoredBounds]]:
        """Pages of the partitions of a topic name, or of all."""

    async def record_bounds(self, bounds: Sequence[StoredBounds]) -> Sequence[StoredBounds]:
        """Replaces those whose version is current. Returns the partitions that have losses afterwards."""

    async def declare_starts(self, starts: Sequence[DeclaredStart]) -> None:
        """Raises the offsets up to which log starts may rise."""

    async def early_deletions(
        self, retention_ms: Mapping[KafkaUuid, int]
    ) -> Sequence[EarlyDeletion]:
        """Of the topics whose retention times are given."""
