"""Per-partition state of the in-memory RemoteLogMetadataManager."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from operator import attrgetter

from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import PartitionChange
from aquifer_core.remote_log.segment_lifecycle import check_leader_epoch
from aquifer_core.segment import RemoteLogSegmentMetadata, RemotePartitionDeleteMetadata
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState

__all__ = ["KnownSegment", "PartitionFacts"]

_FINISHED = RemoteLogSegmentState.COPY_SEGMENT_FINISHED


@dataclass(slots=True)
class KnownSegment:
    """A segment, with the partition versions of its last change and of its copy finishing."""

    metadata: RemoteLogSegmentMetadata
    version: int
    finished_version: int = 0


@dataclass(slots=True, kw_only=True)
class PartitionFacts:
    """State and watchers of one partition.

    Attributes:
        segments: by id, excluding fully deleted ones.
        highest_offsets: the highest offset ever copied in each leader epoch; deleted segments
            count.
        highest_leader_epoch: None if no leader epoch was seen.
        version: counts the changes.
        changes: all changes, oldest first.
        changed: is set at the next change, and then replaced by a new event.
    """

    segments: dict[KafkaUuid, KnownSegment] = field(default_factory=dict)
    highest_offsets: dict[int, int] = field(default_factory=dict)
    highest_leader_epoch: int | None = None
    earliest_log_offset: int | None = None
    log_start_epoch: int | None = None
    deletion: RemotePartitionDeleteMetadata | None = None
    version: int = 0
    changes: list[PartitionChange] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def delete_state(self) -> RemotePartitionDeleteState | None:
        """State of the partition's deletion; None if it is not being deleted."""
        return None if self.deletion is None else self.deletion.state

    @property
    def forgotten(self) -> bool:
        """Whether its deletion has finished."""
        return self.delete_state is RemotePartitionDeleteState.DELETE_PARTITION_FINISHED

    def listed(self, leader_epoch: int | None = None) -> list[RemoteLogSegmentMetadata]:
        """Returns the segments of a leader epoch, or all segments, by start offset."""
        listed = [
            known.metadata
            for known in self.segments.values()
            if leader_epoch is None or leader_epoch in known.metadata.segment_leader_epochs
        ]
        return sorted(listed, key=attrgetter("start_offset", "segment_id.id"))

    def referenced(self, epoch: int) -> list[tuple[int, int, KnownSegment]]:
        """Returns the finished segments that serve reads in a leader epoch, by first offset.

        Each item is (first offset in the epoch, last offset in the epoch, segment). A segment is
        left out if another finished segment has all of its offsets. Of two segments with the same
        offsets, the one that finished later is returned.
        """
        finished = [
            (*known.metadata.epoch_ranges()[epoch], known)
            for known in self.segments.values()
            if known.metadata.state is _FINISHED and epoch in known.metadata.segment_leader_epochs
        ]
        kept = [entry for entry in finished if not any(_covers(other, entry) for other in finished)]
        return sorted(kept, key=lambda entry: entry[0])

    def summary(self) -> PartitionSummary:
        """The partition's summary."""
        listed = self.listed()
        return PartitionSummary(
            version=self.version,
            earliest_log_offset=self.earliest_log_offset,
            segments=len(listed),
            unfinished_segments=sum(segment.state is not _FINISHED for segment in listed),
            oldest_timestamp_ms=min((segment.age_mark_ms for segment in listed), default=-1),
            highest_end_offset=max((segment.end_offset for segment in listed), default=-1),
            highest_offsets=dict(self.highest_offsets),
        )

    def check_epoch(self, tip: TopicIdPartition, leader_epoch: int | None) -> None:
        """Rejects a stale leader epoch.

        Raises:
            StaleLeaderEpochError: a higher leader epoch was seen.
        """
        check_leader_epoch(tip, leader_epoch, self.highest_leader_epoch)

    def see_epoch(self, leader_epoch: int | None) -> None:
        """Remembers the highest leader epoch; None changes nothing."""
        if leader_epoch is not None:
            highest = self.highest_leader_epoch
            self.highest_leader_epoch = (
                leader_epoch if highest is None else max(leader_epoch, highest)
            )

    def add(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Records a started copy."""
        self.version += 1
        self.segments[metadata.segment_id.id] = KnownSegment(metadata, self.version)
        self._announce(PartitionChange(version=self.version, segment=metadata))

    def change(self, known: KnownSegment, after: RemoteLogSegmentMetadata) -> None:
        """Replaces a segment's metadata with `after`, and announces the change to watchers.

        A finished copy raises `highest_offsets`, and a finished deletion removes the segment.
        """
        previous_state = known.metadata.state
        self.version += 1
        known.metadata, known.version = after, self.version
        if after.state is _FINISHED and previous_state is not _FINISHED:
            known.finished_version = self.version
            for epoch, (_, end) in after.epoch_ranges().items():
                self.highest_offsets[epoch] = max(self.highest_offsets.get(epoch, -1), end)
        elif after.state is RemoteLogSegmentState.DELETE_SEGMENT_FINISHED:
            del self.segments[after.segment_id.id]
        self._announce(PartitionChange(version=self.version, segment=after))

    def raise_log_start(self, offset: int) -> None:
        """Records the log start offset."""
        self.version += 1
        self.earliest_log_offset = offset
        self._announce(PartitionChange(version=self.version, earliest_log_offset=offset))

    def delete(self, metadata: RemotePartitionDeleteMetadata) -> None:
        """Records the state of the partition's deletion."""
        self.version += 1
        self.deletion = metadata
        self._announce(PartitionChange(version=self.version, delete_state=metadata.state))

    def forget(self) -> None:
        """Drops the state of a fully deleted partition."""
        self.segments.clear()
        self.highest_offsets.clear()
        self.earliest_log_offset = None

    async def watch(self, from_version: int) -> AsyncIterator[PartitionChange]:
        """Yields changes after a version, indefinitely. Version 0 starts with the current state."""
        version = from_version
        if version == 0:
            version = self.version
            for change in self._state_as_changes():
                yield change
        while True:
            changed = self.changed
            pending = [change for change in self.changes if change.version > version]
            for change in pending:
                version = change.version
                yield change
            if not pending:
                await changed.wait()

    def _state_as_changes(self) -> list[PartitionChange]:
        """Returns the changes that give a new watcher the current state, in version order.

        These are each segment's last change, the last step of the partition's deletion, and the
        last move of the log start unless the deletion has finished.
        """
        current = [
            PartitionChange(version=known.version, segment=known.metadata)
            for known in self.segments.values()
        ]
        deletions = [change for change in self.changes if change.delete_state is not None]
        log_start_moves = [
            change for change in self.changes if change.earliest_log_offset is not None
        ]
        current += deletions[-1:]
        if not self.forgotten:
            current += log_start_moves[-1:]
        return sorted(current, key=lambda change: change.version)

    def _announce(self, change: PartitionChange) -> None:
        self.changes.append(change)
        self.changed.set()
        self.changed = asyncio.Event()


def _covers(other: tuple[int, int, KnownSegment], entry: tuple[int, int, KnownSegment]) -> bool:
    """Whether the segment `other` makes the segment `entry` redundant.

    Each argument is (first offset, last offset, segment). `other` must have all offsets of `entry`.
    If both have the same offsets, the copy of `other` must also have finished later.
    """
    start, end, known = entry
    other_start, other_end, other_known = other
    if other_start > start or other_end < end:
        return False
    if (other_start, other_end) != (start, end):
        return True
    return other_known.finished_version > known.finished_version
