"""The segments of a tail. They are only lists of batches until one is tiered."""

import copy
import random
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from operator import attrgetter
from typing import Final

from aquifer_core.config.definitions import INT_MAX
from aquifer_core.formats.indexes.time_index import TIME_INDEX_ENTRY_BYTES
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction, collect_aborted
from aquifer_core.ports import Clock

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.records import Located, WalRecords
from aquifer_broker.log.values import FetchIsolation

_BASE_OFFSET: Final = attrgetter("base_offset")


class TailSegment(WalBatches):
    """A segment of a tail: the batches between two rolls.

    Attributes:
        aborted: The transactions whose abort markers it has.
        max_timestamp_ms: The largest timestamp, or -1 when no record has one.
        first_timestamp_ms: The timestamp of the first batch that has one, from which `segment.ms`
            counts.
        rolled_ms: When it was rolled; 0 before.
        snapshot: The producer snapshot at its end, once it is rolled. A large one is dropped when
            the segment is released.
        has_fillers: It has batches that fill gaps. The journal lacks those, so the segment cannot
            be folded.
        is_folded: Its batches were dropped to save memory. It appears as one batch, which cannot be
            read.
    """

    def __init__(self, base_offset: int, now_ms: int, config: LogConfig) -> None:
        super().__init__(base_offset, now_ms)
        self.aborted: list[AbortedTransaction] = []
        self.max_timestamp_ms = -1
        self.first_timestamp_ms: int | None = None
        self.rolled_ms = 0
        self.snapshot = b""
        self.has_fillers = self.is_folded = False
        self._jitter_ms = random.randint(0, min(config.segment_jitter_ms, config.segment_ms))

    def roll_after_ms(self, config: LogConfig) -> int:
        """The time after which a batch begins another segment."""
        first_ms = self.started_ms if self.first_timestamp_ms is None else self.first_timestamp_ms
        return first_ms + config.segment_ms - self._jitter_ms

    def is_full(
        self, config: LogConfig, end_offset: int, size_bytes: int, time_ms: int, clock: Clock
    ) -> bool:
        """Whether a batch has to go into a new segment, by the rules for a segment on disk.

        It has to if the segment would be too large or too old, would span too many offsets, or
        would have a full index once it is tiered. `end_offset`, `size_bytes` and `time_ms` describe
        the batch.
        """
        if time_ms >= 0 and self.first_timestamp_ms is not None:
            waited_ms = time_ms - self.first_timestamp_ms
        else:
            waited_ms = clock.now_ms() - self.started_ms
        new_size_bytes = self.logical_positions[-1] + size_bytes
        max_index_entries = config.segment_index_bytes // TIME_INDEX_ENTRY_BYTES
        return (
            new_size_bytes > config.segment_bytes
            or waited_ms > config.segment_ms - self._jitter_ms
            or end_offset - self.offsets[0] > INT_MAX
            # An index gets at most one entry per batch, and at most one per index interval. It can
            # be full only if there are enough batches (`files` has one item each) and enough bytes.
            or (
                len(self.files) >= max_index_entries
                and new_size_bytes >= max_index_entries * config.index_interval_bytes
            )
        )

    def folded(self) -> TailSegment:
        """Returns a copy that takes constant memory, in which one unreadable batch stands for all."""
        single_batch = WalBatches(self.base_offset, self.started_ms)
        single_batch.files.append(None)
        single_batch.offsets.append(self.end_offset)
        single_batch.max_timestamps.append(self.max_timestamp_ms)
        single_batch.logical_positions.append(self.logical_bytes)
        single_batch.oldest_epoch, single_batch.newest_epoch = self.oldest_epoch, self.newest_epoch
        result = copy.copy(self)
        # This replaces the fields of `WalBatches`, and keeps those of this class.
        vars(result).update(vars(single_batch), is_folded=True)
        return result


class TailSegments(WalRecords):
    """The diskless part of a `Tail`, which is all of it.

    Attributes:
        all: The segments, oldest first. The last one is active, and only it may be empty.
    """

    def __init__(
        self, state: BaseState, first: TailSegment, unfold: Callable[[int], Awaitable[object]]
    ) -> None:
        """`unfold` reloads the folded segment that holds an offset."""
        super().__init__(state)
        self.all = [first]
        self._unfold = unfold

    @property
    def segments(self) -> Collection[TailSegment]:
        return self.all if self.all[-1].files else self.all[:-1]

    @property
    def history_start(self) -> int:
        return self.all[0].base_offset

    def index_of(self, offset: int) -> int:
        """The index of the segment that may hold an offset; 0 for an offset below the first segment."""
        return bisect_right(self.all, offset, 1, key=_BASE_OFFSET) - 1

    def from_offset(self, offset: int) -> list[TailSegment]:
        """The segments from the one that may hold an offset on."""
        return self.all[self.index_of(offset) :]

    def swap(self, segment: WalBatches, other: TailSegment) -> None:
        """Replaces a segment, if it is still there."""
        if self.all[index := self.index_of(segment.base_offset)] is segment:
            self.all[index] = other

    def locate(self, offset: int, isolation: FetchIsolation) -> Located | None:
        """Returns the segment and the batch numbers that a consumer may read from `offset` on.

        Returns None if the offset is not readable locally, or if its segment is folded.
        """
        state, segment = self._state, self.all[-1]
        bound = state.upper_bound(isolation)
        if not state.local_log_start_offset <= offset < bound:
            return None
        if offset < segment.offsets[0]:  # The offset is before the active segment.
            segment = self.all[self.index_of(offset)]
            if segment.is_folded:
                return None
        return segment, range(segment.number_of(offset), segment.number_of(bound))

    def aborted_between(self, start_offset: int, end_offset: int) -> Sequence[AbortedTransaction]:
        aborted: list[AbortedTransaction] = []
        for segment in self.from_offset(start_offset):
            chosen, is_complete = collect_aborted(segment.aborted, start_offset, end_offset)
            aborted += chosen
            if is_complete:
                break
        return aborted

    async def load(self) -> None:
        for segment in self.from_offset(self.released_offset):
            await self._unfold(segment.end_offset - 1)

    def _end_of(self, segment: WalBatches) -> int:
        return segment.end_offset

    def _replace(self, segment: WalBatches, lost: Iterable[int]) -> None:
        assert isinstance(segment, TailSegment)
        self.swap(segment, segment.without(lost))
