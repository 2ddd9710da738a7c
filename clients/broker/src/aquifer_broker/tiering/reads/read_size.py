"""Adapts the remote read size of sequential readers."""

from typing import Final, NamedTuple

from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import IsolationLevel
from cachetools import LRUCache

_MAX_READERS: Final = 10_000
_GROWTH: Final = 4
_QUICK_S: Final = 1.0
_SLOW_S: Final = 4.0


class ReaderPosition(NamedTuple):
    """A reader's next position."""

    topic_id_partition: TopicIdPartition
    isolation: IsolationLevel
    offset: int


class ReadSizer:
    """Sizes reads, identifying readers by their next offset.

    A reader's *window* is the size of its next read. Each fast sequential read makes the window four
    times larger, up to `aquifer.remote.fetch.read.ahead.bytes`. With the whole window at once, a
    consumer that seeks would download more and wait longer (the benchmark `far.seeks`). Slow reads
    stay at the size that the consumer requested, so that they finish within their deadline.
    """

    def __init__(self, max_window_bytes: int) -> None:
        self._max_window_bytes = max_window_bytes
        self._windows: LRUCache[ReaderPosition, int] = LRUCache(_MAX_READERS)

    def window_bytes(self, position: ReaderPosition) -> int:
        """Read size for a position; 0 means only the requested bytes."""
        return self._windows.get(position, 0)

    def is_slow(self, position: ReaderPosition) -> bool:
        """Whether the last read for this position was slow or failed."""
        return self._windows.get(position) == 0

    def advanced(
        self, before: ReaderPosition, position: ReaderPosition, size_bytes: int, took_s: float
    ) -> None:
        """Records that a reader has moved from `before` to `position`, and adapts its window.

        `size_bytes` is what it has consumed, and `took_s` is how long the remote read took.
        """
        window = self._windows.pop(before, 0)
        if took_s < _QUICK_S:
            window = min(_GROWTH * max(window, size_bytes), self._max_window_bytes)
        elif took_s > _SLOW_S:
            window = 0
        self._windows[position] = window

    def failed(self, position: ReaderPosition) -> None:
        """Resets the read size to the minimum after a failure."""
        self._windows[position] = 0
