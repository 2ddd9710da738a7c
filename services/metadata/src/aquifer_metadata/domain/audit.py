"""The operations behind `AuditService`."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.health.bounds import KnownBounds
from aquifer_core.ids import KafkaUuid, TopicIdPartition


class StoredOffsets(NamedTuple):
    """The offsets of a partition that its segments and the journal hold.

    The protobuf message of the same name describes the fields. End offsets are exclusive.

    Attributes:
        segment_runs: A flat list with the leader epoch, start offset and end offset of each run of
            adjacent finished segments.
        journal_runs: A flat list with the start offset and end offset of each run of adjacent
            chunks of the journal.
    """

    topic_id_partition: TopicIdPartition
    log_start_offset: int | None
    segment_runs: Sequence[int]
    released_offset: int | None
    journal_end_offset: int | None
    journal_runs: Sequence[int]


class StoredBounds(NamedTuple):
    """A log's last known bounds, with the version of their row."""

    topic_id: KafkaUuid
    partition: int
    version: int
    known: KnownBounds


class DeclaredStart(NamedTuple):
    """An offset up to which a log's start is about to rise on purpose.

    `is_untiered` says that the log was untiered when the rise was declared, even if it is tiered by
    now.
    """

    topic_id: KafkaUuid
    partition: int
    offset: int
    is_untiered: bool = False


class EarlyDeletion(NamedTuple):
    """The offsets of segments that were deleted well before their retention time. The end is exclusive."""

    topic_id: KafkaUuid
    partition: int
    start_offset: int
    end_offset: int


class FutureSegments(NamedTuple):
    """A partition's segments with records from the future; see the message `FutureSegments`."""

    topic_id: str
    partition: int
    start_offset: int
    end_offset: int
    timestamp_ms: int


class ChangedTopics(NamedTuple):
    """The topics that have changed since a cursor; see `ListChangedTopicsResponse`.

    `topic_ids` is None if any topic may have changed.
    """

    cursor: str
    topic_ids: Sequence[KafkaUuid] | None
    cluster_version: int


class AuditStore(Protocol):
    """Stores gaps and known log bounds for the audit. Errors are those of the matching RPCs."""

    async def changed_topics(self, cursor: str) -> ChangedTopics:
        """Returns the topics that have changed since a cursor."""

    def stored_offsets(
        self, topic: str, topic_ids: Sequence[KafkaUuid] = ()
    ) -> AsyncIterator[Sequence[StoredOffsets]]:
        """Yields pages of stored offsets, for one topic, for those in `topic_ids`, or for all."""

    async def revise(
        self, topic_id: KafkaUuid, *, lost: Sequence[Gap], found: Sequence[Gap]
    ) -> None:
        """Adds the gaps in `lost` and removes those in `found`. Accepted gaps do not change."""

    async def accept(
        self, topic_id: KafkaUuid, gaps: Sequence[Gap], moved_partitions: Collection[int] = ()
    ) -> None:
        """Records gaps as accepted, and also accepts the losses in the known bounds of `moved_partitions`."""

    def known_bounds(
        self, topic: str, topic_ids: Sequence[KafkaUuid] = ()
    ) -> AsyncIterator[Sequence[StoredBounds]]:
        """Yields pages of known bounds, for one topic, for those in `topic_ids`, or for all."""

    async def record_bounds(self, bounds: Sequence[StoredBounds]) -> Sequence[StoredBounds]:
        """Replaces the bounds whose version is current, and returns the partitions that have losses afterwards."""

    async def declare_starts(self, starts: Sequence[DeclaredStart]) -> None:
        """Raises the offsets up to which log starts may rise."""

    async def early_deletions(
        self, retention_ms: Mapping[KafkaUuid, int]
    ) -> Sequence[EarlyDeletion]:
        """Returns the segments that were deleted well before their retention time, which is given by topic id."""

    async def future_segments(self) -> Sequence[FutureSegments]:
        """Returns the partitions that have records from over an hour in the future."""
