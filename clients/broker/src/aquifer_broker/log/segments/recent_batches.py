"""Where the last batches of the active segment are, so that a read at the log end needs no search."""

from array import array
from bisect import bisect_left, bisect_right
from typing import Final

from aquifer_broker.log.values import AppendedBatch

_KEPT: Final = 32


class RecentBatches:
    """The last offset and end position of up to 64 recent batches.

    The first entry marks where the oldest of them begins.
    """

    __slots__ = ("_end_positions", "_last_offsets")

    def __init__(self, first: AppendedBatch, position: int) -> None:
        """Starts empty, at the position where `first` is about to be added."""
        self._last_offsets = array("q", [first.base_offset - 1])
        self._end_positions = array("q", [position])

    def add(self, last_offset: int, end_position: int) -> None:
        """Records the next batch of the file."""
        self._last_offsets.append(last_offset)
        self._end_positions.append(end_position)
        if len(self._last_offsets) > 2 * _KEPT:
            del self._last_offsets[:_KEPT], self._end_positions[:_KEPT]

    def position_of(self, offset: int) -> int | None:
        """Where the batches from the one that holds an offset on begin; None if that is further back."""
        index = bisect_left(self._last_offsets, offset)
        return self._end_positions[index - 1] if index else None

    def range_of(self, offset: int) -> tuple[int, int] | None:
        """Where the batch that holds an offset, or else the next one, begins and ends; None if it is not known."""
        index = bisect_left(self._last_offsets, offset)
        if 0 < index < len(self._end_positions):
            return self._end_positions[index - 1], self._end_positions[index]
        return None

    def boundary_below(self, position: int) -> int:
        """The last known batch boundary at or before a position; 0 if there is none."""
        index = bisect_right(self._end_positions, position)
        return self._end_positions[index - 1] if index else 0
