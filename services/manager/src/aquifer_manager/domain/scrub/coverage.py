"""Determines in one streaming pass which offsets of a segment other segments cover."""

from collections import deque
from collections.abc import Iterable

from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

_Range = tuple[int, int]


class Coverage:
    """The offsets of a segment, by leader epoch, that no other segment covers in the same epoch."""

    def __init__(self, segment: RemoteLogSegmentMetadata) -> None:
        self.segment = segment
        self._open = {epoch: [offsets] for epoch, offsets in segment.epoch_ranges().items()}

    def note(self, other: RemoteLogSegmentMetadata) -> None:
        """Subtracts another stored segment, if it is finished.

        One of an earlier generation may have records that were removed since.
        """
        if (
            other.state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED
            or other.segment_id == self.segment.segment_id
            or other.generation < self.segment.generation
        ):
            return
        for epoch, taken in other.epoch_ranges().items():
            if self._open.get(epoch):
                self._open[epoch] = _without(self._open[epoch], taken)

    def left(self, log: LogDescription | None, log_start_offset: int) -> list[_Range]:
        """Offsets at or above the log start that neither another segment nor the local log covers.

        Local records count only above the broker's highest remote offset; it may delete the others
        at any time.
        """
        local = {} if log is None else _local_ranges(log)
        left: list[_Range] = []
        for epoch, ranges in self._open.items():
            open_ranges = [(max(first, log_start_offset), last) for first, last in ranges]
            if epoch in local:
                open_ranges = _without(open_ranges, local[epoch])
            left += [(first, last) for first, last in open_ranges if first <= last]
        return left


class Coverages:
    """Coverage of several segments by others, which are fed in start offset order."""

    def __init__(self, segments: Iterable[RemoteLogSegmentMetadata]) -> None:
        self._of = {segment.segment_id.id: Coverage(segment) for segment in segments}
        self._later = deque(
            sorted(self._of.values(), key=lambda coverage: coverage.segment.start_offset)
        )
        self._reached: list[Coverage] = []
        self.any_noted = False

    def of(self, segment_id: KafkaUuid) -> Coverage:
        """The coverage of one of the segments."""
        return self._of[segment_id]

    def note(self, other: RemoteLogSegmentMetadata) -> None:
        """Subtracts another stored segment."""
        self.any_noted = True
        while self._later and self._later[0].segment.start_offset <= other.end_offset:
            self._reached.append(self._later.popleft())
        if not self._reached:
            return
        self._reached = [
            reached for reached in self._reached if reached.segment.end_offset >= other.start_offset
        ]
        for coverage in self._reached:
            coverage.note(other)


def _local_ranges(log: LogDescription) -> dict[int, tuple[int, int]]:
    """Returns, for each leader epoch, the offsets that the local log holds and keeps until they are copied."""
    starts = [entry.start_offset for entry in log.leader_epochs] + [log.log_end_offset]
    kept_from = max(log.local_log_start_offset, log.highest_remote_offset + 1)
    return {
        entry.epoch: (max(entry.start_offset, kept_from), end - 1)
        for entry, end in zip(log.leader_epochs, starts[1:], strict=True)
    }


def _without(ranges: list[tuple[int, int]], taken: tuple[int, int]) -> list[tuple[int, int]]:
    first, last = taken
    if first > last:
        return ranges
    left = []
    for start, end in ranges:
        if start <= end:
            parts = (start, min(end, first - 1)), (max(start, last + 1), end)
            left += [(low, high) for low, high in parts if low <= high]
    return left
