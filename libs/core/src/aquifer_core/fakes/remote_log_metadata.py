"""A RemoteLogMetadataManager in memory."""

from bisect import bisect_right
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import replace

from aquifer_core.capabilities.log_start import RecordedLogStart, moves_log_start
from aquifer_core.capabilities.partition_summary import MAX_SUMMARIES, PartitionSummary
from aquifer_core.capabilities.segment_run import SegmentRun, trimmed_run
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause, check_new_pauses
from aquifer_core.errors import InvalidRequestError
from aquifer_core.fakes.partition_facts import KnownSegment, PartitionFacts
from aquifer_core.fakes.segment_history import SegmentHistory
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import (
    Clock,
    PartitionChange,
    RemoteLogMetadataManager,
    RetentionPlan,
    RetentionPolicy,
    SegmentEvent,
)
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.remote_log.lineage import has_records_of, lineage_entries
from aquifer_core.remote_log.retention import plan_retention
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_core.state import RemoteLogSegmentState

_State = RemoteLogSegmentState
_Key = tuple[KafkaUuid, int]


class InMemoryRemoteLogMetadataManager(RemoteLogMetadataManager):
    """In-memory segment metadata, for tests and single-process trials.

    `_of` returns a partition's `PartitionFacts`. Its `referenced(epoch)` lists the finished
    segments that serve reads in a leader epoch, as (first offset, last offset, segment) in order of
    offset. A partition is *forgotten* once its deletion has finished.
    """

    def __init__(
        self, *, clock: Clock | None = None, trace_id: Callable[[], str] = lambda: ""
    ) -> None:
        self._partitions: dict[_Key, PartitionFacts] = {}
        self._clock = clock or SystemClock()
        self._history = SegmentHistory(self._clock, trace_id)
        self._pauses: dict[PauseTarget, TaskPause] = {}

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Ignores the properties."""

    async def add_remote_log_segment_metadata(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        """Records a started copy, after all checks have passed. A retry adds nothing."""
        tip = metadata.topic_id_partition
        lifecycle.check_new_segment(metadata)
        partition = self._of(tip)
        partition.check_epoch(tip, leader_epoch)
        lifecycle.check_partition_accepts_segments(tip, partition.delete_state)
        existing = self._find(metadata.segment_id)
        if existing is not None:
            # A retry must repeat the same metadata.
            lifecycle.check_same_segment(existing, metadata)
        elif (last_state := self._history.last_state(metadata.segment_id.id)) is not None:
            # Only the history knows the id, so the segment was deleted and cannot start again.
            lifecycle.check_transition(metadata.segment_id, last_state, metadata.state)
        partition.see_epoch(leader_epoch)
        if existing is None:
            self._history.add(metadata, None, leader_epoch, "copy started")
            partition.add(metadata)

    async def update_remote_log_segment_metadata(
        self, update: RemoteLogSegmentMetadataUpdate, *, leader_epoch: int | None = None
    ) -> None:
        """Applies a valid state change to a segment, and records it in the history."""
        tip = update.segment_id.topic_id_partition
        lifecycle.check_update_target(update)
        partition = self._of(tip)
        partition.check_epoch(tip, leader_epoch)
        known = partition.segments.get(update.segment_id.id)
        if known is None:
            # The segment was never added or is fully deleted; only its history tells which.
            last = self._history.last_state_in(update.segment_id)
            lifecycle.check_update_of_unknown(update, last)
            partition.see_epoch(leader_epoch)
            return
        before = known.metadata
        lifecycle.check_update(update, before.state)
        partition.see_epoch(leader_epoch)
        after = before.with_update(update)
        if after != before:
            self._history.add(after, before.state, leader_epoch, update.reason)
            partition.change(known, after)

    async def remote_log_segment_metadata(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the finished segment that holds the offset in the leader epoch, or None.

        If several segments hold the offset, the one with the highest first offset is returned.
        """
        partition = self._of(topic_id_partition)
        if partition.forgotten:
            raise lifecycle.partition_gone(topic_id_partition)
        holding = [
            known
            for start, end, known in partition.referenced(leader_epoch)
            if start <= offset <= end
        ]
        return holding[-1].metadata if holding else None

    async def highest_offset_for_epoch(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int
    ) -> int | None:
        return self._of(topic_id_partition).highest_offsets.get(leader_epoch)

    async def put_remote_partition_delete_metadata(
        self, metadata: RemotePartitionDeleteMetadata
    ) -> None:
        """Records a step of a partition's deletion. Repeating a step changes nothing.

        The last step drops the partition's segments and the pause of its tasks.
        """
        tip = metadata.topic_id_partition
        partition = self._of(tip)
        lifecycle.check_partition_delete_transition(tip, partition.delete_state, metadata.state)
        if partition.delete_state is metadata.state:
            return
        partition.delete(metadata)
        if partition.forgotten:
            self._forget(partition)
            self._pauses.pop(tip, None)

    async def list_partition_deletions(self) -> AsyncIterator[RemotePartitionDeleteMetadata]:
        for _, partition in sorted(self._partitions.items(), key=lambda item: item[0]):
            if partition.deletion is not None and not partition.forgotten:
                yield partition.deletion

    def _forget(self, partition: PartitionFacts) -> None:
        for known in partition.segments.values():
            before = known.metadata
            gone = replace(before, state=_State.DELETE_SEGMENT_FINISHED)
            self._history.add(gone, before.state, None, "partition deleted")
        partition.forget()

    async def list_remote_log_segments(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int | None = None
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        for metadata in self._of(topic_id_partition).listed(leader_epoch):
            yield metadata

    async def remote_log_size(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        listed = self._of(topic_id_partition).listed(leader_epoch)
        return sum(metadata.segment_size_bytes for metadata in listed)

    async def next_segment_with_txn_index(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the next segment of the leader epoch that has a transaction index.

        The search starts with the segment that holds `offset`. It returns None if no segment holds
        the offset, or if it reaches a gap in the offsets.
        """
        entries = self._of(topic_id_partition).referenced(leader_epoch)
        first = _index_holding(entries, offset)
        if first is None:
            return None
        _, last_covered_offset, _ = entries[first]
        for start, end, known in entries[first:]:
            if start > last_covered_offset + 1:
                return None
            if not known.metadata.txn_index_empty:
                return known.metadata
            last_covered_offset = end
        return None

    async def segment_run(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        """Returns the epoch's consecutive segments from `offset` on, up to about `max_bytes`.

        The run is empty if no segment holds the offset. `may_have_transactions` covers the rest of
        this epoch and all later epochs, not only the run.
        """
        partition = self._of(topic_id_partition)
        if partition.forgotten:
            raise lifecycle.partition_gone(topic_id_partition)
        entries = partition.referenced(leader_epoch)
        first = _index_holding(entries, offset)
        if first is None:
            return SegmentRun(segments=(), may_have_transactions=False)
        rest_of_epoch = [(start, end, known.metadata) for start, end, known in entries[first:]]
        in_later_epochs = [
            segment
            for segment in partition.listed()
            if segment.state is _State.COPY_SEGMENT_FINISHED
            and max(segment.segment_leader_epochs) > leader_epoch
        ]
        remaining = [segment for _, _, segment in rest_of_epoch] + in_later_epochs
        return SegmentRun(
            segments=tuple(trimmed_run(rest_of_epoch, offset, max_bytes)),
            may_have_transactions=not all(segment.txn_index_empty for segment in remaining),
        )

    async def find_segment_for_timestamp(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        min_end_offset: int = 0,
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the first finished segment whose largest timestamp is at least `timestamp_ms`.

        A segment counts only if it has records in the lineage at or after `min_end_offset`. Of
        segments with the same start offset, the longest wins.
        """
        entries = lineage_entries(lineage)
        matching = (
            metadata
            for metadata in self._of(topic_id_partition).listed()
            if metadata.state is _State.COPY_SEGMENT_FINISHED
            and metadata.max_timestamp_ms >= timestamp_ms
            and metadata.end_offset >= min_end_offset
            and has_records_of(metadata, entries, min_end_offset)
        )
        return min(
            matching,
            key=lambda found: (found.start_offset, -found.end_offset, found.segment_id.id),
            default=None,
        )

    async def list_retention_candidates(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        policy: RetentionPolicy,
        now_ms: int,
    ) -> RetentionPlan:
        return plan_retention(self._of(topic_id_partition).listed(), lineage, policy, now_ms)

    async def earliest_log_offset(self, topic_id_partition: TopicIdPartition) -> int | None:
        return self._of(topic_id_partition).earliest_log_offset

    async def recorded_log_start(
        self, topic_id_partition: TopicIdPartition
    ) -> RecordedLogStart | None:
        partition = self._of(topic_id_partition)
        if partition.earliest_log_offset is None:
            return None
        return RecordedLogStart(
            offset=partition.earliest_log_offset, leader_epoch=partition.log_start_epoch
        )

    async def replace_log_start(
        self, topic_id_partition: TopicIdPartition, recorded: int, offset: int, leader_epoch: int
    ) -> None:
        self._move_log_start(topic_id_partition, offset, leader_epoch, replaces=recorded)

    async def update_earliest_log_offset(
        self, topic_id_partition: TopicIdPartition, offset: int, leader_epoch: int
    ) -> None:
        self._move_log_start(topic_id_partition, offset, leader_epoch, replaces=None)

    def _move_log_start(
        self, tip: TopicIdPartition, offset: int, leader_epoch: int, *, replaces: int | None
    ) -> None:
        """Sets the recorded log start to `offset`, unless the partition's deletion has finished.

        The log start may always rise. It may fall only if its current value equals `replaces`.
        """
        partition = self._of(tip)
        partition.check_epoch(tip, leader_epoch)
        partition.see_epoch(leader_epoch)
        if not partition.forgotten and moves_log_start(
            partition.earliest_log_offset, offset, replaces
        ):
            partition.raise_log_start(offset)
            partition.log_start_epoch = leader_epoch

    async def partition_summaries(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        """Returns each partition's summary, or None if the partition still has the given version."""
        if len(partitions) > MAX_SUMMARIES:
            raise InvalidRequestError(f"too many partitions in one request: {len(partitions)}")
        summaries = [self._of(tip).summary() for tip, _ in partitions]
        return [
            None if summary.version == known_version else summary
            for summary, (_, known_version) in zip(summaries, partitions, strict=True)
        ]

    async def pause_tasks(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> None:
        check_new_pauses(targets, paused_by, reason)
        since_ms = self._clock.now_ms()
        for target in targets:
            pause = TaskPause(target=target, since_ms=since_ms, paused_by=paused_by, reason=reason)
            self._pauses.setdefault(target, pause)

    async def resume_tasks(self, targets: Collection[PauseTarget]) -> None:
        for target in targets:
            self._pauses.pop(target, None)

    async def list_task_pauses(self) -> AsyncIterator[TaskPause]:
        for pause in sorted(
            self._pauses.values(), key=lambda pause: (pause.topic, str(pause.target))
        ):
            yield pause

    async def on_partition_leadership_changes(
        self, leaders: Mapping[TopicIdPartition, int], followers: Collection[TopicIdPartition]
    ) -> None:
        for tip, leader_epoch in leaders.items():
            self._of(tip).see_epoch(leader_epoch)

    async def on_stop_partitions(self, partitions: Collection[TopicIdPartition]) -> None:
        """Do nothing: the metadata is kept."""

    async def is_ready(self, topic_id_partition: TopicIdPartition) -> bool:
        return True

    def watch_partition(
        self, topic_id_partition: TopicIdPartition, from_version: int = 0
    ) -> AsyncIterator[PartitionChange]:
        return self._of(topic_id_partition).watch(from_version)

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        return self._history.of(segment_id)

    async def close(self) -> None:
        """Nothing to release."""

    def _of(self, tip: TopicIdPartition) -> PartitionFacts:
        return self._partitions.setdefault((tip.topic_id, tip.partition), PartitionFacts())

    def _find(self, segment_id: RemoteLogSegmentId) -> RemoteLogSegmentMetadata | None:
        for partition in self._partitions.values():
            if segment_id.id in partition.segments:
                return partition.segments[segment_id.id].metadata
        return None


def _index_holding(entries: Sequence[tuple[int, int, KnownSegment]], offset: int) -> int | None:
    """Returns the index of the entry that holds `offset`, or None.

    Each entry is (first offset, last offset, segment), and the entries are sorted by first offset.
    """
    index = bisect_right(entries, offset, key=lambda entry: entry[0]) - 1
    if index < 0:
        return None
    _, last_offset, _ = entries[index]
    return index if offset <= last_offset else None
