"""The placeholders of a log on disk, and what its leader checks before it appends one."""

from collections.abc import Collection, Iterable, Sequence

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.journal.placeholder import Coordinates
from aquifer_core.producers.gaps import has_sequence_gap

from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.diskless.admission import find_commit
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.records import Located, WalRecords
from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.reader import aborted_transactions
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import AppendInfo, FetchIsolation


class DisklessLog(WalRecords):
    """The diskless part of a `PartitionLog`: its segments of placeholders.

    `state.segments.diskless` maps each such segment to its *summary*, an in-memory index of its
    batches in WAL files. The log's other segments hold their records inline.
    """

    _state: LogState

    def __init__(self, state: LogState, guard: LogGuard) -> None:
        super().__init__(state)
        self._guard = guard

    @property
    def segments(self) -> Collection[DisklessSegment]:
        return self._state.segments.diskless.values()

    @property
    def history_start(self) -> int:
        return self._state.segments.first.base_offset

    def find(self, stored: Coordinates) -> AppendInfo | None:
        """The result of an earlier commit of the same batch, or None if the log does not have it."""
        self._guard.check()
        return find_commit(self._state, stored)

    def knows_producer(self, producer_id: int) -> bool:
        """Whether the log can check the producer's sequences."""
        return self._state.producers.peek(producer_id) is not None

    def has_sequence_gap(self, batch: RecordBatch) -> bool:
        """Whether earlier batches of an idempotent producer are missing."""
        producers = self._state.producers
        if producers.is_continued_by(batch):
            return False
        return has_sequence_gap(producers.peek(batch.producer_id), batch)

    def locate(self, offset: int, isolation: FetchIsolation) -> Located | None:
        """Returns the summary and the batch numbers that a consumer may read from `offset` on.

        Returns None if the next records are inline or not readable, and for a follower (LOG_END),
        which reads the placeholders themselves.
        """
        state = self._state
        if not state.segments.diskless or isolation is FetchIsolation.LOG_END:
            return None
        self._guard.check()
        bound = state.upper_bound(isolation)
        if not state.local_log_start_offset <= offset < bound:
            return None
        # Most reads are in the active segment, so that is tried first.
        active_summary = state.segments.diskless.get(state.segments.active)
        if (
            active_summary is not None
            and active_summary.offsets[0] <= offset < active_summary.offsets[-1]
        ):
            return active_summary, range(
                active_summary.number_of(offset), active_summary.number_of(bound)
            )
        for candidate in state.segments_in_step(offset):
            if candidate.base_offset >= bound:
                break
            summary = state.segments.diskless.get(candidate)
            if summary is None:
                # An inline segment. It is skipped only if it has no records left to read.
                with self._guard:
                    location = candidate.find_records(offset, bound)
                if location is not None and not location.is_empty:
                    return None
            elif offset < summary.end_offset:
                return summary, range(summary.number_of(offset), summary.number_of(bound))
            else:
                # A corrupt segment's summary ends early, and the read must not skip the rest.
                summary.check()
        return None

    def aborted_between(self, start_offset: int, end_offset: int) -> Sequence[AbortedTransaction]:
        with self._guard:
            return aborted_transactions(self._state, start_offset, start_offset, end_offset)

    def _end_of(self, segment: WalBatches) -> int:
        assert isinstance(segment, DisklessSegment)
        return self._state.end_of(segment.segment)

    def _replace(self, segment: WalBatches, lost: Iterable[int]) -> None:
        assert isinstance(segment, DisklessSegment)
        if self._state.segments.diskless.get(segment.segment) is segment:
            self._state.segments.diskless[segment.segment] = segment.without(lost)
