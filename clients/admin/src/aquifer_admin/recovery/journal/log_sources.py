"""Combines what a rebuild has read of one coordinated partition's log, without I/O.

A log has a tiered part, which is in segments, followed by the journal's entries. An entry is an
encoded batch or transaction marker; its first byte is its `Kind`. A batch's entry is a placeholder
that points into a WAL file. The mirror is the journal's copy in the bucket, and the spool holds
what was read of it. An undecided batch is in a WAL file, but has no entry. Offsets are released
once they are tiered or deleted, and their entries may then be dropped.
"""

import math
import time
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, takewhile
from typing import Final

from aquifer_client.rebuild.plan import PlannedSegment
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Kind, batch_of, offset_of
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from aquifer_core.producers.state import ProducerState

from aquifer_admin.recovery.journal.holes import Passed, find_passed, split_at_log_start
from aquifer_admin.recovery.journal.replay import Evidence, LogReplay
from aquifer_admin.recovery.journal.spool import Spool
from aquifer_admin.recovery.journal.stale import Verdict
from aquifer_admin.recovery.journal.tiered import Segment, TieredPart, with_awaited

_CLOCK_ERROR_MS: Final = 5_000


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSources:
    """The segments, journal entries and WAL files from which one log is rebuilt.

    Attributes:
        evidence: What is known of the log besides its entries, such as its start offset.
        lacking: The segments whose records cannot be read.
        files: The WAL files in the bucket.
        trimmed_offset: Below this offset, an undamaged mirror lacks only the entries that it has
            released.
        has_start: The log's start offset is recorded.
    """

    key: LogKey
    evidence: Evidence
    segments: Sequence[Segment]
    lacking: Sequence[PlannedSegment]
    spool: Spool
    files: Container[WalFileId]
    trimmed_offset: int
    has_start: bool

    def tiered(self, until: float = math.inf) -> TieredPart:
        """Returns the log's tiered part, using only the segments that begin before `until`."""

        def has_any(offsets: range) -> bool:
            return self.has_mirrored(offsets) or self._has_unmirrored(offsets)

        return with_awaited(
            [segment for segment in self.segments if segment.start_offset < until],
            [planned for planned in self.lacking if planned.offsets.start < until],
            self.evidence.start_offset,
            self.has_journal,
            has_any,
        )

    def has_journal(self, offsets: range) -> bool:
        """Whether the journal can serve all these offsets in place of the segments.

        That needs consecutive entries whose WAL files exist.
        """
        if any(
            segment.rewrite.erased_after and segment.end_offset >= offsets.start
            for segment in self.segments
        ):
            # `erased_after` is set once compaction has removed a tombstone or a marker. The
            # journal's original batches would then bring deleted values back.
            return False
        reached = offsets.start
        for entry in self.spool.entries(self.key, reached):
            batch = batch_of(entry)
            is_readable = entry[0] != Kind.BATCH or self._has_wal_file(batch)
            if batch.base_offset > reached or not is_readable or reached >= offsets.stop:
                break
            reached = batch.next_offset
        return reached >= offsets.stop

    def unserved(self, offsets: range) -> list[range]:
        """Returns the parts of `offsets` that have no journal entry, or whose WAL file is missing."""
        served = (
            range(offset_of(entry), batch_of(entry).next_offset)
            for entry in self._entries_at(offsets)
            if entry[0] != Kind.BATCH or self._has_wal_file(batch_of(entry))
        )
        return without([offsets], served)

    def has_mirrored(self, offsets: range) -> bool:
        """Whether the journal has a batch at these offsets whose WAL file is there."""
        entries = self._entries_at(offsets)
        return any(self._has_wal_file(batch_of(each)) for each in entries if each[0] == Kind.BATCH)

    def has_undecided(self, copied_ms: float) -> bool:
        """Whether an undecided batch is old enough to precede a segment copied at `copied_ms`."""
        stored = (RecordBatch(each.placeholder) for each in self.spool.undecided(self.key))
        return any(_may_precede(batch, copied_ms) for batch in stored)

    def _entries_at(self, offsets: range) -> Iterator[bytes]:
        entries = self.spool.entries(self.key, offsets.start)
        return takewhile(lambda entry: offset_of(entry) < offsets.stop, entries)

    def _has_wal_file(self, batch: RecordBatch) -> bool:
        return coordinates_of(batch).file in self.files

    def _has_unmirrored(self, offsets: range) -> bool:
        """Whether an undecided batch may hold records of the unreadable segment at `offsets`.

        The mirror must have a hole at these offsets, and the batch must fit the segment in time.
        The batch's timestamp must be above those of all earlier segments (`after_ms`), and at most
        the highest one up to this segment's end (`until_ms`). Its WAL file must also be old enough
        to precede the segment's copy.
        """
        # Below `trimmed_offset`, the mirror lacks entries because it released them, which is no
        # hole.
        first = max(offsets.start, self.trimmed_offset)
        holes = self.spool.gaps(self.key, first, offsets.stop)
        if not holes or holes[0].start >= offsets.stop:
            return False
        all_segments = [*self.segments, *(each.metadata for each in self.lacking)]
        after_ms, until_ms = (
            max(
                (each.max_timestamp_ms for each in all_segments if each.end_offset < end),
                default=-1,
            )
            for end in (offsets.start, offsets.stop)
        )
        undecided = (RecordBatch(each.placeholder) for each in self.spool.undecided(self.key))
        copied_ms = max(
            (each.metadata.event_timestamp_ms for each in self.lacking if each.offsets == offsets),
            default=math.inf,
        )
        return any(
            after_ms < batch.max_timestamp_ms <= until_ms and _may_precede(batch, copied_ms)
            for batch in undecided
        )

    def lacks_deleted(self, tiered: TieredPart) -> bool:
        """Whether the journal lacks offsets below the log start that no segment has."""
        holes = self.spool.gaps(self.key, tiered.end_offset, tiered.start_offset)
        return bool(holes) and holes[0].start < tiered.start_offset

    def passed(self) -> list[Passed]:
        """Returns the batches that belong in holes of the mirror."""
        return find_passed(self.spool.undecided(self.key), self.spool.entries(self.key))

    def gaps(self) -> list[range]:
        """Returns the offsets after the tiered part that the journal lacks."""
        return self.spool.gaps(self.key, self.tiered().released_offset, self.evidence.end_offset)

    def _kept_offset(self, tiered: TieredPart) -> int | None:
        """Returns the offset from which the journal can keep deleted records for the trash.

        Records that were deleted before they were tiered lie between the last segment and the log
        start. The journal keeps only a run of them that is consecutive, has all its WAL files, and
        reaches the log start. Returns None if there is no such run.
        """
        run_start, reached = None, max(tiered.end_offset, self.evidence.released_offset)
        if reached >= tiered.start_offset:
            return None
        for entry in self.spool.entries(self.key, reached):
            batch = batch_of(entry)
            if batch.base_offset >= tiered.start_offset:
                break
            if run_start is None or batch.base_offset != reached:
                run_start = batch.base_offset  # A new run begins, at first or after a break.
            if entry[0] == Kind.BATCH and not self._has_wal_file(batch):
                run_start = None  # An unreadable batch breaks the run.
            reached = batch.next_offset
        return run_start if reached >= tiered.start_offset else None

    def bounded(self, tiered: TieredPart) -> TieredPart:
        """Completes `tiered` in place with its start offset and `kept_offset`, and returns it.

        `kept_offset` is the first of the deleted records that the journal keeps for the trash.
        """
        if not self.has_start and tiered.last is not None:
            # The log's start is not recorded, so its first segment defines it.
            all_segments = chain(self.segments, (planned.metadata for planned in self.lacking))
            first = min(segment.start_offset for segment in all_segments)
            tiered.start_offset = max(tiered.start_offset, first)
            tiered.gaps = without(tiered.gaps, [range(first)])
        tiered.kept_offset = self._kept_offset(tiered)
        return tiered

    def replay(
        self,
        tiered: TieredPart,
        producers: ProducerState,
        verdicts: Mapping[Coordinates, Verdict] | None = None,
    ) -> tuple[LogReplay, Iterator[bytes]]:
        """Returns a replay of the log, and an iterator over its entries after the tiered part.

        The replay runs as the iterator is consumed, and changes `producers`. `verdicts` says what
        to do with undecided batches that mirrored ones have overtaken.
        """
        log = LogReplay(self.evidence, tiered, producers, self.files)
        now_ms = time.time_ns() // 1_000_000
        # With the end 0, only holes before the mirror's last entry are found. Some undecided
        # batches are known to belong in those holes, because their producer has a later mirrored
        # batch.
        holes = self.spool.gaps(self.key, tiered.end_offset, 0)
        passed = self.passed() if holes else []
        placement = split_at_log_start(passed, holes, tiered.start_offset)
        return log, chain(
            log.mirrored(self.spool.entries(self.key, tiered.end_offset), placement),
            log.unmirrored(
                self.spool.undecided(self.key), now_ms, verdicts, self.spool.notices(self.key)
            ),
        )


def _may_precede(batch: RecordBatch, copied_ms: float) -> bool:
    """Whether a batch can be older than a segment that was copied at `copied_ms`.

    Producers choose their timestamps, so this compares the WAL epoch of the batch's file, which is
    a time: no segment has a batch from an epoch that began after the segment's copy.
    """
    return coordinates_of(batch).file.epoch <= copied_ms + _CLOCK_ERROR_MS
