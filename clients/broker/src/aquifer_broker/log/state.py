"""Mutable state of a partition log."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.producers.state import ProducerState

from aquifer_broker.log.compaction.checkpoint import CleanerCheckpoint
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.segments.collection import LogSegments
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.values import FetchIsolation, LogOffsets


@dataclass(slots=True, kw_only=True)
class LogState:
    """Mutable state of a log, changed only in the event loop's thread.

    Attributes:
        log_start_offset: Assigned only by `PartitionLog`, like `first_local_offset`.
        first_local_offset: Where the local part starts; counts only when the topic is tiered.
        recovery_point: Records and indexes below it are flushed, except for the segments in
            `finished`.
        finished: Closed segments whose final index entries are not flushed yet.
        cleaned: Progress of compaction.
        closed: No more segments will be ended.
        highest_offset_in_remote_storage: -1: none known.
        wal_floor: Placeholders of this WAL epoch and earlier ones are refused.
        wal_released_offset: Placeholders below it no longer need their WAL files.
        epochs_saved: Whether the leader epoch checkpoint is up to date.
        may_lack_records: Local files were lost that remote storage may have; set until the two were compared.
        epochs_completed: Remote storage was asked for leader epochs older than the local log.
        is_scratch: The log ends with the process, so nothing is made durable.
        flushing: Held while the log's files are made durable.
    """

    topic_id_partition: TopicIdPartition
    directory: Path
    config: LogConfig
    segments: LogSegments
    producers: ProducerState
    leader_epochs: LeaderEpochCache
    log_start_offset: int
    first_local_offset: int
    log_end_offset: int
    high_watermark: int
    recovery_point: int
    highest_offset_in_remote_storage: int = -1
    wal_floor: int = -1
    wal_released_offset: int = 0
    finished: list[LogSegment] = field(default_factory=list)
    cleaned: CleanerCheckpoint = field(default_factory=CleanerCheckpoint)
    closed: bool = False
    epochs_saved: bool = True
    may_lack_records: bool = False
    epochs_completed: bool = False
    is_scratch: bool = False
    flushing: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def local_log_start_offset(self) -> int:
        """First offset of the local log; the log start when the topic is not tiered."""
        if self.config.tiered:
            return max(self.first_local_offset, self.log_start_offset)
        return self.log_start_offset

    @property
    def last_stable_offset(self) -> int:
        """The offset below which every transaction is decided; at most the high watermark."""
        unstable = self.producers.first_unstable_offset
        if unstable is None:
            return self.high_watermark
        return min(self.high_watermark, max(unstable, self.log_start_offset))

    @property
    def checkpointed_recovery_point(self) -> int:
        """The recovery point to write to the checkpoint file.

        Finishing a segment adds to its indexes, so a segment that is active, or was not flushed since it was finished, must be
        recovered after a crash even if all of its records are on the disk.
        """
        if self.closed:
            return self.recovery_point
        unfinished = (*self.finished, self.segments.active)
        return min(self.recovery_point, *(segment.base_offset for segment in unfinished))

    def segments_in_step(self, offset: int = 0) -> Iterator[LogSegment]:
        """Iterate from the segment that may hold an offset, tolerating changes while the caller awaits.

        Segments deleted concurrently are skipped, and after a move the files are those in the new
        directory.
        """
        segment: LogSegment | None = self.segments.floor(offset) or self.segments.first
        while segment is not None:
            yield segment
            segment = self.segments.following(segment)

    def go_on_in(self, copy: "LogState") -> None:
        """Switches the log to the files of a copy, keeping its in-memory state."""
        self.directory, self.segments, self.finished = copy.directory, copy.segments, []
        self.segments.active.update_config(self.config)
        self.recovery_point = copy.recovery_point
        self.epochs_saved = (
            copy.epochs_saved and copy.leader_epochs.entries == self.leader_epochs.entries
        )

    def upper_bound(self, isolation: FetchIsolation) -> int:
        """Offset, exclusive, that a read may not pass."""
        if isolation is FetchIsolation.LOG_END:
            return self.log_end_offset
        if isolation is FetchIsolation.TXN_COMMITTED:
            return self.last_stable_offset
        return self.high_watermark

    def offsets(self) -> LogOffsets:
        """All offsets at this moment."""
        return LogOffsets(
            self.log_start_offset,
            self.local_log_start_offset,
            self.high_watermark,
            self.last_stable_offset,
            self.log_end_offset,
            self.highest_offset_in_remote_storage,
        )

    def end_of(self, segment: LogSegment) -> int:
        """Offset after the last one of a segment: the next one's base, or the log end."""
        following = self.segments.following(segment)
        return self.log_end_offset if following is None else following.base_offset
