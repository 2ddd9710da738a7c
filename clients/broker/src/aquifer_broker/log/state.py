"""Mutable state of a partition log."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from aquifer_broker.log.append.recent import LastAppends
from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.compaction.checkpoint import CleanerCheckpoint
from aquifer_broker.log.segments.collection import LogSegments
from aquifer_broker.log.segments.segment import LogSegment


@dataclass(slots=True, kw_only=True)
class LogState(BaseState):
    """Mutable state of a log on disk.

    Attributes:
        recovery_point: Records and indexes below it are flushed, except for the segments in
            `finished`.
        finished: Closed segments whose final index entries are not flushed yet.
        cleaned: Progress of compaction.
        was_compacted: The log may lack records that another replica has. It stays set, unlike `cleaned`.
        closed: The log was closed cleanly, so its active segment needs no recovery.
        epochs_saved: Whether the leader epoch checkpoint is up to date.
        may_lack_records: Local files were lost that remote storage may have; set until the two were compared.
        epochs_completed: Remote storage was asked for leader epochs older than the local log.
        recent: A leader's last appends to the active segment.
        flushing: Held while the log's files are made durable.
    """

    directory: Path
    segments: LogSegments
    recovery_point: int
    finished: list[LogSegment] = field(default_factory=list)
    cleaned: CleanerCheckpoint = field(default_factory=CleanerCheckpoint)
    was_compacted: bool = False
    closed: bool = False
    epochs_saved: bool = True
    may_lack_records: bool = False
    epochs_completed: bool = False
    recent: LastAppends = field(default_factory=LastAppends)
    flushing: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def checkpointed_recovery_point(self) -> int:
        """The recovery point to write to the checkpoint file, which may be below `recovery_point`.

        Closing a segment adds entries to its indexes. The active segment, and the closed segments
        in `finished`, must therefore be recovered after a crash even if all their records are on
        the disk.
        """
        if self.closed:
            return self.recovery_point
        with_unflushed_indexes = (*self.finished, self.segments.active)
        return min(
            self.recovery_point, *(segment.base_offset for segment in with_unflushed_indexes)
        )

    def note_compacted(self) -> None:
        """Sets `was_compacted` durably. Call it before the log changes. Blocks the first time."""
        if not self.was_compacted:
            self.cleaned.save(self.directory)
            self.was_compacted = True

    def segments_in_step(self, offset: int = 0) -> Iterator[LogSegment]:
        """Yields the segments from the one that may hold `offset` on.

        The caller may await between segments, because each step looks up the next one afresh. A
        segment that was deleted meanwhile is skipped. If the log has moved meanwhile, the segments
        are those in its new directory.
        """
        segment: LogSegment | None = self.segments.floor(offset) or self.segments.first
        while segment is not None:
            yield segment
            segment = self.segments.following(segment)

    def switch_to_files_of(self, copy: LogState) -> None:
        """Switches the log to the files of a copy, keeping its in-memory state."""
        self.directory, self.segments, self.finished = copy.directory, copy.segments, []
        self.segments.active.update_config(self.config)
        self.recovery_point = copy.recovery_point
        self.epochs_saved = (
            copy.epochs_saved and copy.leader_epochs.entries == self.leader_epochs.entries
        )

    def end_of(self, segment: LogSegment) -> int:
        """Offset after the last one of a segment: the next one's base, or the log end."""
        following = self.segments.following(segment)
        return self.log_end_offset if following is None else following.base_offset
