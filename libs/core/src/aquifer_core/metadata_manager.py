"""The RemoteLogMetadataManager interface and its change events."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar

from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.capabilities.segment_run import MAX_RUN_SEGMENTS, SegmentRun, bytes_left
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.remote_log.retention_values import RetentionPlan, RetentionPolicy
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState

__all__ = ["PartitionChange", "RemoteLogMetadataManager", "SegmentEvent"]


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionChange:
    """A change of a partition's remote metadata; versions of one partition rise without reuse.

    Exactly one of `segment` (its state after the change) and `delete_state` is set, or neither for
    a mere move of the earliest log offset.
    """

    version: int
    segment: RemoteLogSegmentMetadata | None = None
    delete_state: RemotePartitionDeleteState | None = None
    earliest_log_offset: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentEvent:
    """One line of a segment's history.

    Attributes:
        sequence: increasing, with gaps.
        from_state: None for the first event.
        leader_epoch: of the leader that requested the change; None if it was not a leader.
        reason: free text; may be empty.
        trace_id: of the call that made the change, 32 hex digits; empty: it was not traced.
        timestamp_ms: by the metadata store's clock.
    """

    sequence: int
    segment_id: RemoteLogSegmentId
    from_state: RemoteLogSegmentState | None
    to_state: RemoteLogSegmentState
    broker_id: int
    leader_epoch: int | None
    reason: str
    trace_id: str
    timestamp_ms: int


class RemoteLogMetadataManager(ABC):
    """Metadata of remote segments (Kafka's `RemoteLogMetadataManager`).

    Strongly consistent: every read sees all completed writes. If the metadata is unavailable, methods raise
    `RemoteStorageUnavailableError` and never return an empty result.

    A plugin must implement the abstract methods. The others have defaults in terms of those, which a plugin
    overrides if it can answer faster or knows more.
    """

    uses_metadata_topic: ClassVar[bool] = False
    """Whether the implementation keeps the metadata in the cluster's metadata topic. A broker and
    its manager must agree.
    """

    @abstractmethod
    async def configure(self, configs: Mapping[str, str]) -> None:
        """Called once, first, with the plugin's properties unchanged."""

    @abstractmethod
    async def add_remote_log_segment_metadata(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        """Records the start of a copy. Idempotent for the same metadata.

        Args:
            metadata: state must be COPY_SEGMENT_STARTED.
            leader_epoch: the writing leader's epoch; None only for importers.

        Raises:
            InvalidRequestError: another state, or the id is known with other content.
            StaleLeaderEpochError: a higher leader epoch has been seen for the partition.
            PreconditionError: the partition is being deleted.
        """

    @abstractmethod
    async def update_remote_log_segment_metadata(
        self, update: RemoteLogSegmentMetadataUpdate, *, leader_epoch: int | None = None
    ) -> None:
        """Moves a segment to another state. Idempotent: moving to the state it has, with the same content, succeeds.

        Raises:
            InvalidRequestError: the target is COPY_SEGMENT_STARTED.
            RemoteResourceNotFoundError: unknown segment. Repeating DELETE_SEGMENT_FINISHED for a
                segment that history records as deleted succeeds.
            InvalidStateTransitionError: forbidden by the state machine.
            StaleLeaderEpochError: a higher leader epoch has been seen for the partition.
        """

    @abstractmethod
    async def remote_log_segment_metadata(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """The finished segment that holds `offset` for `leader_epoch`; None when there is none.

        If several match, the one with the highest end offset. Other epochs are not searched.

        Raises:
            RemoteResourceNotFoundError: the partition's deletion has finished.
        """

    @abstractmethod
    async def highest_offset_for_epoch(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int
    ) -> int | None:
        """Highest offset ever finished for the epoch; never decreases, even after deletion. None if there is none."""

    @abstractmethod
    async def put_remote_partition_delete_metadata(
        self, metadata: RemotePartitionDeleteMetadata
    ) -> None:
        """Records a step of the partition's deletion. FINISHED purges its segments.

        Raises:
            InvalidStateTransitionError: forbidden by the state machine.
        """

    @abstractmethod
    def list_partition_deletions(self) -> AsyncIterator[RemotePartitionDeleteMetadata]:
        """Partitions in DELETE_PARTITION_MARKED or _STARTED, ordered by topic id and partition.

        Each entry has the topic's former name, and the time and broker of the last step.
        """

    @abstractmethod
    def list_remote_log_segments(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int | None = None
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """All segments not yet in DELETE_SEGMENT_FINISHED, by start offset; with `leader_epoch`
        only those of that epoch.
        """

    @abstractmethod
    async def remote_log_size(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        """Sum of `segment_size_bytes` over the listing of one epoch; 0 for an unknown epoch."""

    @abstractmethod
    async def next_segment_with_txn_index(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the epoch's first finished segment from `offset` on that may have a transaction index.

        The search follows only an unbroken chain of segments, and returns None at its end.
        """

    @abstractmethod
    async def find_segment_for_timestamp(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        min_end_offset: int = 0,
    ) -> RemoteLogSegmentMetadata | None:
        """First finished segment in the lineage whose max timestamp is at or after `timestamp_ms`.

        A segment that is only partly in the lineage, after an unclean election, counts if that part
        reaches `min_end_offset`. The caller searches only that part.

        Args:
            lineage: leader epoch -> start offset of the leader's epoch cache.
            min_end_offset: segments that end below this offset (the log start) are ignored.
        """

    @abstractmethod
    async def list_retention_candidates(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        policy: RetentionPolicy,
        now_ms: int,
    ) -> RetentionPlan:
        """Segments that retention would delete now, oldest first, each offset of the lineage
        counted once (Kafka's RLMExpirationTask).
        """

    @abstractmethod
    async def earliest_log_offset(self, topic_id_partition: TopicIdPartition) -> int | None:
        """The log start offset that the leader recorded, None when it never did."""

    @abstractmethod
    async def update_earliest_log_offset(
        self, topic_id_partition: TopicIdPartition, offset: int, leader_epoch: int
    ) -> None:
        """Raises the recorded log start offset; a lower value changes nothing.

        Raises:
            StaleLeaderEpochError: a higher leader epoch has been seen for the partition.
        """

    @abstractmethod
    async def on_partition_leadership_changes(
        self, leaders: Mapping[TopicIdPartition, int], followers: Collection[TopicIdPartition]
    ) -> None:
        """Report the partitions that this node leads or follows. The leader epochs fence older leaders."""

    @abstractmethod
    async def on_stop_partitions(self, partitions: Collection[TopicIdPartition]) -> None:
        """Report that this node no longer hosts the partitions."""

    @abstractmethod
    async def is_ready(self, topic_id_partition: TopicIdPartition) -> bool:
        """Whether the partition's metadata is readable."""

    @abstractmethod
    def watch_partition(
        self, topic_id_partition: TopicIdPartition, from_version: int = 0
    ) -> AsyncIterator[PartitionChange]:
        """Yields changes after `from_version`, indefinitely. Version 0 starts with the current state."""

    @abstractmethod
    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        """A segment's state changes, oldest first, even after its deletion; empty for an unknown id."""

    @abstractmethod
    async def close(self) -> None:
        """Releases all resources; idempotent."""

    async def list_remote_log_segments_from(
        self, topic_id_partition: TopicIdPartition, start_offset: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Lists as `list_remote_log_segments` does, but only the segments that start at or after an offset.

        The default reads the earlier segments too, and skips them.
        """
        async with closing(self.list_remote_log_segments(topic_id_partition)) as listing:
            async for segment in listing:
                if segment.start_offset >= start_offset:
                    yield segment

    async def segment_run(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        """Returns the run (consecutive finished segments) that starts at an offset. Idempotent.

        The default looks up one segment after another. It always reports that there may be transactions, because
        only a listing of the whole log could rule them out.

        Args:
            leader_epoch: the offset's epoch in the reader's lineage; a run never crosses epochs.
            offset: selects the first segment, as in `remote_log_segment_metadata`.
            max_bytes: approximate size limit, counted from the offset. A run also ends at a gap and
                after `MAX_RUN_SEGMENTS`.

        Raises:
            RemoteResourceNotFoundError: the partition's deletion has finished.
        """
        segments: list[RemoteLogSegmentMetadata] = []
        next_offset, found_bytes = offset, 0
        while segment := await self.remote_log_segment_metadata(
            topic_id_partition, leader_epoch, next_offset
        ):
            segments.append(segment)
            found_bytes += bytes_left(segment, max(offset, segment.start_offset))
            if found_bytes >= max_bytes or len(segments) == MAX_RUN_SEGMENTS:
                break
            _, last_offset = segment.epoch_ranges()[leader_epoch]
            next_offset = last_offset + 1
        return SegmentRun(segments=tuple(segments), may_have_transactions=True)

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        """Records the start or the end of the deletion of up to 500 segments, all or none. Idempotent.

        The default declines, because separate updates cannot be all or none.

        Returns:
            False if nothing was changed, so that the caller must update the segments one by one.

        Raises:
            StaleLeaderEpochError: A later leader than that of `step.kafka_leader_epoch` has
                reported the partition as tiered, or a higher epoch than `step.leader_epoch` has
                been seen.
        """
        return False

    async def recorded_log_start(
        self, topic_id_partition: TopicIdPartition
    ) -> RecordedLogStart | None:
        """Returns the recorded log start offset with the leader epoch that recorded it, or None.

        It may take longer than `earliest_log_offset`. The default reports the epoch as unknown.
        """
        offset = await self.earliest_log_offset(topic_id_partition)
        return None if offset is None else RecordedLogStart(offset=offset)

    async def replace_log_start(
        self, topic_id_partition: TopicIdPartition, recorded: int, offset: int, leader_epoch: int
    ) -> None:
        """Raises the recorded log start to `offset`, or lowers it if it still is `recorded`. Idempotent.

        After an unclean election, the recorded log start may come from a lineage that was given up.
        The new leader calls this to lower it, and passes the value that it has read as `recorded`.

        This default implementation can only raise the log start. Callers must therefore still cap
        a recorded start with `RecordedLogStart.within`.

        Raises:
            StaleLeaderEpochError: a higher leader epoch has been seen for the partition.
        """
        await self.update_earliest_log_offset(topic_id_partition, offset, leader_epoch)

    async def put_remote_log_segment_data(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        """The KIP draft's name for `add_remote_log_segment_metadata`."""
        await self.add_remote_log_segment_metadata(metadata, leader_epoch=leader_epoch)

    async def register_partition(self, topic_id_partition: TopicIdPartition) -> None:
        """The KIP draft's `register`: start caching a partition's metadata, as a follower does."""
        await self.on_partition_leadership_changes({}, [topic_id_partition])
