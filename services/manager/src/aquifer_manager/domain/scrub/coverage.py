"""Determines in one streaming pass which offsets of a segment other segments cover.

A range of offsets is a pair of its first and last offset, both inclusive.
"""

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
        self._uncovered = {epoch: [offsets] for epoch, offsets in segment.epoch_ranges().items()}

    def note(self, other: RemoteLogSegmentMetadata) -> None:
        """Counts the offsets of another stored segment as covered, if that segment is finished.

        A segment of an earlier generation does not count, because it may have records that a
        rewrite has removed since.
        """
        if (
            other.state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED
            or other.segment_id == self.segment.segment_id
            or other.generation < self.segment.generation
        ):
            return
        for epoch, covered in other.epoch_ranges().items():
            if self._uncovered.get(epoch):
                self._uncovered[epoch] = _without(self._uncovered[epoch], covered)

    def left(self, log: LogDescription | None, log_start_offset: int) -> list[_Range]:
        """Returns this segment's offset ranges that neither another segment nor `log` covers.

        Offsets below `log_start_offset` are ignored. `log` is the leader's local log, if known. It
        covers only offsets above the broker's highest remote offset, because the broker may delete
        the local records up to that offset at any time.
        """
        local = {} if log is None else _local_ranges(log)
        uncovered: list[_Range] = []
        for epoch, ranges in self._uncovered.items():
            remaining = [(max(first, log_start_offset), last) for first, last in ranges]
            if epoch in local:
                remaining = _without(remaining, local[epoch])
            uncovered += [(first, last) for first, last in remaining if first <= last]
        return uncovered


class Coverages:
    """Tracks the `Coverage` of several segments, while other segments are noted by start offset.

    A tracked segment is *reached* once a noted segment ends at or after its start. It is dropped
    from the reached ones once a noted segment starts after its end.

    Attributes:
        any_noted: Whether `note` has been called.
    """

    def __init__(self, segments: Iterable[RemoteLogSegmentMetadata]) -> None:
        self._of = {segment.segment_id.id: Coverage(segment) for segment in segments}
        self._not_reached = deque(
            sorted(self._of.values(), key=lambda coverage: coverage.segment.start_offset)
        )
        self._reached: list[Coverage] = []
        self.any_noted = False

    def of(self, segment_id: KafkaUuid) -> Coverage:
        """The coverage of one of the segments."""
        return self._of[segment_id]

    def note(self, other: RemoteLogSegmentMetadata) -> None:
        """Counts the offsets of `other` as covered in each tracked segment that `other` overlaps.

        Call it in ascending order of start offset. A tracked segment that ends before `other`
        starts can then overlap no later segment either, and is dropped from `_reached`.
        """
        self.any_noted = True
        while self._not_reached and self._not_reached[0].segment.start_offset <= other.end_offset:
            self._reached.append(self._not_reached.popleft())
        if not self._reached:
            return
        self._reached = [
            reached for reached in self._reached if reached.segment.end_offset >= other.start_offset
        ]
        for coverage in self._reached:
            coverage.note(other)


def _local_ranges(log: LogDescription) -> dict[int, tuple[int, int]]:
    """Returns leader epoch -> the range of that epoch's local offsets that are not copied yet.

    The broker does not delete these records before they are copied.
    """
    # Each epoch ends where the next one starts, and the last epoch ends at the log's end.
    starts = [entry.start_offset for entry in log.leader_epochs] + [log.log_end_offset]
    first_uncopied = max(log.local_log_start_offset, log.highest_remote_offset + 1)
    return {
        entry.epoch: (max(entry.start_offset, first_uncopied), next_start - 1)
        for entry, next_start in zip(log.leader_epochs, starts[1:], strict=True)
    }


def _without(ranges: list[tuple[int, int]], removed: tuple[int, int]) -> list[tuple[int, int]]:
    """Returns `ranges` without the offsets of `removed`. A range with first > last is empty."""
    first, last = removed
    if first > last:
        return ranges
    remaining = []
    for start, end in ranges:
        if start <= end:
            part_before = (start, min(end, first - 1))
            part_after = (max(start, last + 1), end)
            remaining += [(low, high) for low, high in (part_before, part_after) if low <= high]
    return remaining
