"""The operations behind `AuditService`."""

from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.ids import KafkaUuid, TopicIdPartition


class StoredOffsets(NamedTuple):
    """See the message of this name."""

    topic_id_partition: TopicIdPartition
    log_start_offset: int | None
    segment_runs: Sequence[int]
    released_offset: int | None
    journal_end_offset: int | None
    journal_runs: Sequence[int]


class AuditStore(Protocol):
    """Errors are those of the matching RPCs."""

    def stored_offsets(self, topic: str) -> AsyncIterator[Sequence[StoredOffsets]]:
        """Pages of the partitions of a topic name, or of all."""

    async def accept(self, topic_id: KafkaUuid, gaps: Sequence[Gap]) -> None:
        """Records gaps as accepted."""
