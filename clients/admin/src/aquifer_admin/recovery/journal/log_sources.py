"""Combines what a rebuild has read of one log, without I/O."""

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
    """The sources of one log.

    Attributes:
        lacking: The segments whose records cannot be read.
        files: The WAL files in the bucket.
        trimmed_offset: Below it, a mirror without damage lacks only what it has let go of.
        has_start: The log's start is recorded.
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
        """Finds the tiered part among the segments that begin before an offset."""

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
        """Whether the journal can serve all these offsets in place of the segments."""
        if any(
            segment.rewrite.erased_after and segment.end_offset >= offsets.start
            for segment in self.segments
        ):
            return False  # The journal has values whose tombstones are gone.
        reached = offsets.start
        for entry in self.spool.entries(self.key, reached):
            batch = batch_of(entry)
            is_stored = entry[0] != Kind.BATCH or self._is_stored(batch)
            if batch.base_offset > reached or not is_stored or reached >= offsets.stop:
                break
            reached = batch.next_offset
        return reached >= offsets.stop

    def unserved(self, offsets: range) -> list[range]:
        """Returns those of some offsets for which the journal has no entry, or one whose WAL file is missing."""
        served = (
            range(offset_of(entry), batch_of(entry).next_offset)
            for entry in self._entries_at(offsets)
            if entry[0] != Kind.BATCH or self._is_stored(batch_of(entry))
        )
        return without([offsets], served)

    def has_mirrored(self, offsets: range) -> bool:
        """Whether the journal has a batch at these offsets whose WAL file is there."""
        entries = self._entries_at(offsets)
        return any(self._is_stored(batch_of(each)) for each in entries if each[0] == Kind.BATCH)

    def has_undecided(self, copied_ms: float) -> bool:
        """Whether a segment that was copied at that time can follow a batch that the mirror lacks."""
        stored = (RecordBatch(each.placeholder) for each in self.spool.undecided(self.key))
        return any(_may_precede(batch, copied_ms) for batch in stored)

    def _entries_at(self, offsets: range) -> Iterator[bytes]:
        entries = self.spool.entries(self.key, offsets.start)
        return takewhile(lambda entry: offset_of(entry) < offsets.stop, entries)

    def _is_stored(self, batch: RecordBatch) -> bool:
        return coordinates_of(batch).file in self.files

    def _has_unmirrored(self, offsets: range) -> bool:
        """Whether the mirror has lost offsets of a segment without data, and a WAL file has an
        undecided batch from that segment's time.
        """
        first = max(offsets.start, self.trimmed_offset)
        holes = self.spool.gaps(self.key, first, offsets.stop)
        if not holes or holes[0].start >= offsets.stop:
            return False
        known = [*self.segments, *(each.metadata for each in self.lacking)]
        after_ms, until_ms = (
            max((each.max_timestamp_ms for each in known if each.end_offset < end), default=-1)
            for end in (offsets.start, offsets.stop)
        )
        stored = (RecordBatch(each.placeholder) for each in self.spool.undecided(self.key))
        copied_ms = max(
            (each.metadata.event_timestamp_ms for each in self.lacking if each.offsets == offsets),
            default=math.inf,
        )
        return any(
            after_ms < batch.max_timestamp_ms <= until_ms and _may_precede(batch, copied_ms)
            for batch in stored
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
        """Finds the unreleased batches that lead up to the log start without a loss."""
        first, reached = None, max(tiered.end_offset, self.evidence.released_offset)
        if reached >= tiered.start_offset:
            return None
        for entry in self.spool.entries(self.key, reached):
            batch = batch_of(entry)
            if batch.base_offset >= tiered.start_offset:
                break
            if first is None or batch.base_offset != reached:
                first = batch.base_offset
            if entry[0] == Kind.BATCH and not self._is_stored(batch):
                first = None
            reached = batch.next_offset
        return first if reached >= tiered.start_offset else None

    def bounded(self, tiered: TieredPart) -> TieredPart:
        """Completes where a tiered part begins."""
        if not self.has_start and tiered.last is not None:
            # The log's start is not recorded, so its first segment defines it.
            stored = chain(self.segments, (planned.metadata for planned in self.lacking))
            first = min(segment.start_offset for segment in stored)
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
        """Begins a replay, which changes `producers`. It is complete once its entries are exhausted."""
        log = LogReplay(self.evidence, tiered, producers, self.files)
        now_ms = time.time_ns() // 1_000_000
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
    """Producers choose their timestamps, but no segment has a file whose WAL epoch began after its copy."""
    return coordinates_of(batch).file.epoch <= copied_ms + _CLOCK_ERROR_MS
