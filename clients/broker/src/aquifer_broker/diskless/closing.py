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
_EARLY_SHARE: Final = 0.9
"""A file that closes within this share of the interval has closed early."""


class Closing(NamedTuple):
    """The facts about a WAL file at its closing.

    Attributes:
        at_s: The monotonic time.
        wall_ms: The wall-clock time, which places the file in a trial.
        requests: The number of Produce requests in the file.
        waited_s: The mean time for which they had waited for the file to close.
    """

    at_s: float
    wall_ms: int
    requests: int
    waited_s: float


class ClosingPolicy:
    """Decides when one WAL writer closes its files. Times are monotonic.

    A file is *open* while it takes batches, and *under way* from `close` until `end`. That time is
    its *round trip*, and the *pace* is a *multiple* of the round trip. The open file is *due* one
    interval after the previous file closed, or one pace after it if that is later. A *hurried* file
    is due earlier: as soon as the cap on uploads per second allows.

    The policy searches for the best multiple in *trials* of two wall-clock seconds: the even second
    uses half the multiple, and the odd second the whole. After a trial, the multiple moves towards
    the pace at which requests waited less, or towards one if it has delayed no file. The cost is
    that the writer never settles on one pace, and that the trials need the brokers' clocks to
    agree. See "The pace of files" in docs/internals/wal.md.

    Attributes:
        interval_s: The shortest time between files while producers keep up.
        closed_s: When the last file closed.
        round_trip_s: The median time that the last five files took; 0 before the first.
    """

    def __init__(self, interval_s: float) -> None:
        self.interval_s = interval_s
        self.closed_s = -inf
        self.round_trip_s = 0.0
        self._closed_early_s = -inf  # When a file last closed well before its interval had passed.
        self._hurried_due_s = inf  # When the open file is due if it is hurried; otherwise infinity.
        self._last_round_trip_s = inf  # Of the last closed file; infinity while that is under way.
        self._last_closed_second = 0  # The wall-clock second in which the last file closed.
        self._trial = 0  # The current trial's number: its wall-clock second divided by two.
        self._under_way = 0  # The number of files under way.
        self._multiple = 1.0
        self._has_delayed = False  # Whether the pace has delayed a file in the current trial.
        self._recent_round_trips_s: deque[float] = deque(maxlen=5)
        # The requests' waits in the current trial: in its faster second, and in its slower one.
        self._trial_waits_s: tuple[list[float], list[float]] = [], []

    @property
    def usual_s(self) -> float:
        """When the next file is due unless it is hurried.

        The pace is based on the last file's round trip. One slow file must not hold up the next, so
        that round trip is capped at `_SLOW_MEDIANS` times the median. While the last file is still
        under way, the cap is used in its place. The cap is multiplied by the number of files under
        way, so that few files pile up in an outage.
        """
        round_trip_cap_s = (
            _SLOW_MEDIANS * self.round_trip_s * max(1, self._under_way)
            if self._recent_round_trips_s
            else inf
        )
        round_trip_s = min(self._last_round_trip_s, round_trip_cap_s)
        # A trial uses the whole multiple in its odd second, and half of it in its even second.
        multiple = self._multiple if self._last_closed_second % 2 else self._multiple / 2
        pace_s = min(multiple * round_trip_s, _LONGEST_S)
        return self.closed_s + max(self.interval_s, pace_s)

    def due_s(self, opened_s: float, is_arriving: bool = False, is_expected: bool = False) -> float:
        """Returns when the open file, which was opened at `opened_s`, closes.

        The file stays open for half an interval longer if more records are about to arrive. If they
        missed this file, they would wait a whole interval for the next.

        Args:
            is_arriving: The file has only a part of a request so far.
            is_expected: A producer is about to send a request. A hurried file does not wait for
                that.
        """
        usual_s = self.usual_s
        is_hurried = self._hurried_due_s < usual_s
        is_waiting = is_arriving or (is_expected and not is_hurried)
        due_s = max(opened_s, min(self._hurried_due_s, usual_s))
        return due_s + self.interval_s / 2 if is_waiting else due_s

    def forecast_s(self, now_s: float, *, is_open: bool) -> float:
        """When the next file will close: infinity while the writer is idle, and the past while files close early."""
        if not is_open and now_s > self.usual_s + self.interval_s:
            return inf
        is_irregular = now_s < self._closed_early_s + _IRREGULAR_S
        return -inf if is_irregular else min(self._hurried_due_s, self.usual_s)

    def hurry(self, now_s: float, cap_per_s: float) -> float:
        """Makes the open file due as early as the cap on uploads allows, and returns the delay until then.

        Call it when a producer can send nothing more. The due time changes only if the cap allows
        an upload before the interval ends.
        """
        due_s = max(now_s, self.closed_s + 1 / cap_per_s)
        if due_s < self.closed_s + self.interval_s:
            self._hurried_due_s = min(self._hurried_due_s, due_s)
        return due_s - now_s

    def close(self, opened_s: float, requests: int, now_s: float, wall_ms: int) -> Closing:
        """Notes that the open file has closed, and returns its `Closing`, which must be passed to `end` once."""
        if now_s < self.closed_s + _EARLY_SHARE * self.interval_s:
            self._closed_early_s = now_s
        due_without_pace_s = max(opened_s, self.closed_s + self.interval_s)
        self._has_delayed |= self.usual_s > due_without_pace_s
        self.closed_s, self._last_closed_second = now_s, wall_ms // 1000
        self._hurried_due_s = self._last_round_trip_s = inf
        self._under_way += 1
        # On average, a request has waited for half of the time for which the file was open.
        return Closing(now_s, wall_ms, requests, (now_s - opened_s) / 2)

    def end(self, closing: Closing, now_s: float) -> None:
        """Notes that a file is no longer under way, and learns from its round trip.

        Call it when the first of the file's batches has a result, or when the file is uploaded and
        its commits only wait for an earlier file.
        """
        self._under_way -= 1
        taken_s = now_s - closing.at_s
        self._recent_round_trips_s.append(taken_s)
        self.round_trip_s = median(self._recent_round_trips_s)
        if closing.at_s == self.closed_s:  # No later file has closed.
            self._last_round_trip_s = taken_s
        if self._last_closed_second // 2 != self._trial:  # A new two-second trial has begun.
            self._learn()
        second, into_ms = divmod(closing.wall_ms, 1000)
        # The pace changes every second. A file that closed early in a second still met the queue
        # that the other pace left, so it is not counted.
        if second // 2 == self._trial and into_ms >= _SETTLING_MS:
            waits_at_this_pace = self._trial_waits_s[second % 2]
            waits_at_this_pace.extend([closing.waited_s + taken_s] * closing.requests)

    def _learn(self) -> None:
        """Concludes a trial: moves the multiple towards the pace with the shorter waits, and starts the next trial.

        If the pace has delayed no file, the multiple returns towards one, which suits most loads.
        """
        faster_pace_waits, slower_pace_waits = self._trial_waits_s
        if not self._has_delayed:
            self._multiple **= 0.5
        elif any(faster_pace_waits) and any(slower_pace_waits):
            # The ratio is below 1 if the faster pace did better, and then shrinks the multiple.
            wait_ratio = fmean(faster_pace_waits) / fmean(slower_pace_waits)
            step = min(max(wait_ratio**_GAIN, 1 / _MAX_STEP), _MAX_STEP)
            # The faster pace uses half the multiple. With 1.75, which is below 2, that pace stays
            # below `_LONGEST_S`. Otherwise both paces would be capped, and could not be compared.
            max_multiple = 1.75 * max(_LONGEST_S / max(self.round_trip_s, self.interval_s), 1)
            self._multiple = min(max(self._multiple * step, 1 / 32), max_multiple)
        self._trial = self._last_closed_second // 2
        self._trial_waits_s = [], []
        self._has_delayed = False
