"""Tracks the time up to which a copy has everything of its source."""

from typing import Final

_MAX_MARKS: Final = 16


class Completeness:
    """Remembers where the source's log has ended, until the copy gets there.

    Attributes:
        complete_ms: The copy has every record that the source had at this time; 0 if that is unknown.
    """

    __slots__ = ("_marks", "complete_ms")

    def __init__(self, complete_ms: int) -> None:
        self.complete_ms = complete_ms
        # Pairs of a source's end offset that the copy has not reached, and when it was seen.
        self._marks: list[tuple[int, int]] = []

    def saw(self, end_offset: int, at_ms: int) -> None:
        """Records where the source's log ended at `at_ms` or later, open transactions included.

        Once `_MAX_MARKS` ends are waiting for the copy, every second one is dropped.
        """
        earlier = [(offset, seen_ms) for offset, seen_ms in self._marks if offset < end_offset]
        if len(earlier) >= _MAX_MARKS:
            earlier = earlier[::2]
        self._marks = [*earlier, (end_offset, at_ms)]

    def reached(self, end_offset: int) -> None:
        """Advances `complete_ms`, given that the copy has the source's records up to `end_offset`."""
        times_ms = (at_ms for offset, at_ms in self._marks if offset <= end_offset)
        self.complete_ms = max([self.complete_ms, *times_ms])
        self._marks = [mark for mark in self._marks if mark[0] > end_offset]
