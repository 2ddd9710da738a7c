"""Decides when the open WAL file is due, from the limits on uploads and the time that files take.

It does no I/O.

Files that follow each other too closely only queue, in this broker or in a service that all brokers
share. The time between files is therefore a multiple of the time that they take, and a broker
searches for the multiple with which its requests wait least. One broker alone has little effect on
a shared queue. So all try half their multiple together, in the even seconds of their clocks.
"""

from collections import deque
from math import inf
from statistics import fmean, median
from typing import Final, NamedTuple

_LONGEST_S: Final = 0.25
"""At its slowest, a broker uploads as often as by default."""
_SLOW_MEDIANS: Final = 1.5
"""A file counts as taking this long at most, so that one slow upload does not hold up the next files."""
_SETTLING_MS: Final = 400
"""Earlier in a second, files still meet the queue that the other pace has left."""
_GAIN: Final = 4
_MAX_STEP: Final = 1.6
_IRREGULAR_S: Final = 5.0


class Closing(NamedTuple):
    """When a file closed, by both clocks, with its requests and the mean time for which they had waited."""

    at_s: float
    wall_ms: int
    requests: int
    waited_s: float


class ClosingPolicy:
    """The pace of one WAL writer. Times are monotonic.

    A file is *open* while it takes batches, and *under way* from `close` until `end`. The open file
    is *due* one interval after the previous file closed, or at the searched pace if that is slower.
    A *hurried* file is due earlier, at the cap on uploads. The search runs in *trials* of two
    seconds, the first at half the multiple and the second at the whole. After a trial, the multiple
    moves towards the pace at which requests waited less, or towards one if it has delayed no file.
    The cost is that the writer never settles on one pace, and that the trials need the brokers'
    clocks to agree. See "The pace of files" in docs/internals/wal.md.

    Attributes:
        interval_s: The shortest time between files while producers keep up.
        closed_s: When the last file closed.
        round_trip_s: The median time that the last five files took; 0 before the first.
    """

    def __init__(self, interval_s: float) -> None:
        self.interval_s = interval_s
        self.closed_s = self._closed_early_s = -inf
        self.round_trip_s = 0.0
        self._hurried_s = self._last_taken_s = inf
        self._second = self._trial = self._under_way = 0
        self._multiple, self._has_delayed = 1.0, False
        self._taken_s: deque[float] = deque(maxlen=5)
        self._waits_s: tuple[list[float], list[float]] = [], []

    @property
    def usual_s(self) -> float:
        """When the next file is due unless it is hurried.

        Each file under way delays that, so few pile up in an outage.
        """
        slow_s = (
            _SLOW_MEDIANS * self.round_trip_s * max(1, self._under_way) if self._taken_s else inf
        )
        multiple = self._multiple if self._second % 2 else self._multiple / 2
        pace_s = min(multiple * min(self._last_taken_s, slow_s), _LONGEST_S)
        return self.closed_s + max(self.interval_s, pace_s)

    def due_s(self, opened_s: float, is_arriving: bool = False, is_expected: bool = False) -> float:
        """When the open file closes.

        It waits half an interval for a request whose records would otherwise wait a whole one.

        Args:
            is_arriving: It has only a part of a request.
            is_expected: A producer is about to send one, which a hurried file does not wait for.
        """
        usual_s = self.usual_s
        is_waiting = is_arriving or (is_expected and usual_s <= self._hurried_s)
        due_s = max(opened_s, min(self._hurried_s, usual_s))
        return due_s + self.interval_s / 2 if is_waiting else due_s

    def forecast_s(self, now_s: float, *, is_open: bool) -> float:
        """When the next file will close: infinity while the writer is idle, and the past while files close early."""
        if not is_open and now_s > self.usual_s + self.interval_s:
            return inf
        is_irregular = now_s < self._closed_early_s + _IRREGULAR_S
        return -inf if is_irregular else min(self._hurried_s, self.usual_s)

    def hurry(self, now_s: float, cap_per_s: float) -> float:
        """Replaces the interval with a cap for the open file, because a producer can send nothing
        more. Returns the cap's delay.
        """
        due_s = max(now_s, self.closed_s + 1 / cap_per_s)
        if due_s < self.closed_s + self.interval_s:
            self._hurried_s = min(self._hurried_s, due_s)
        return due_s - now_s

    def close(self, opened_s: float, requests: int, now_s: float, wall_ms: int) -> Closing:
        """Notes that the open file has closed. `end` must follow once."""
        if now_s < self.closed_s + 0.9 * self.interval_s:
            self._closed_early_s = now_s
        self._has_delayed |= self.usual_s > max(opened_s, self.closed_s + self.interval_s)
        self.closed_s, self._second = now_s, wall_ms // 1000
        self._hurried_s = self._last_taken_s = inf
        self._under_way += 1
        return Closing(now_s, wall_ms, requests, (now_s - opened_s) / 2)

    def end(self, closing: Closing, now_s: float) -> None:
        """Notes that a file has its first result, or waits only for an earlier file."""
        self._under_way -= 1
        self._taken_s.append(taken_s := now_s - closing.at_s)
        self.round_trip_s = median(self._taken_s)
        if closing.at_s == self.closed_s:
            self._last_taken_s = taken_s
        if self._second // 2 != self._trial:
            self._learn()
        second, into_ms = divmod(closing.wall_ms, 1000)
        if second // 2 == self._trial and into_ms >= _SETTLING_MS:
            self._waits_s[second % 2].extend([closing.waited_s + taken_s] * closing.requests)

    def _learn(self) -> None:
        """Moves the multiple towards the better pace.

        If it has delayed no file, it returns towards one, which suits most loads.
        """
        faster, slower = self._waits_s
        if not self._has_delayed:
            self._multiple **= 0.5
        elif any(faster) and any(slower):
            step = min(max((fmean(faster) / fmean(slower)) ** _GAIN, 1 / _MAX_STEP), _MAX_STEP)
            # The faster pace stays below the longest, or the two would be the same.
            most = 1.75 * max(_LONGEST_S / max(self.round_trip_s, self.interval_s), 1)
            self._multiple = min(max(self._multiple * step, 1 / 32), most)
        self._trial, self._waits_s, self._has_delayed = self._second // 2, ([], []), False
