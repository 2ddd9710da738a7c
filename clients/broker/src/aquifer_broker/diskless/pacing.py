"""Asks a producer to hold back its next request until the open WAL file is about to close.

This helps a producer that reaches its limit of requests in flight. Left alone, it would use up that
limit on the first few records after a response. All later records would then miss the open file.
"""

from dataclasses import dataclass
from math import inf
from typing import Final

_MARGIN_S: Final = 0.02
_DELAY_DECAY: Final = 0.9
_MIN_PAUSE_S: Final = 0.01
# Clocks and timers are not exact.
_EARLY_S: Final = 0.005
# Pauses keep a window from filling, so they go on for this long after it last was full.
_AFTER_STALL_S: Final = 30.0


@dataclass(slots=True)
class ProducerPacing:
    """The pacing of one connection.

    The pause is a throttle time (KIP-219), which the broker does not enforce. Times are the event
    loop's.

    A producer's *window* is the number of requests that it may have in flight, and the producer is
    *stalled* while its window is full. Pacing is off until a response finds the producer stalled,
    and stays on for 30 seconds after the last stall. While it is on, a response asks for a pause
    unless one is running or too little time is left. The pause ends early enough for the records
    that the producer held back to arrive before the next file closes.

    Pacing *rests* while the producer is behind or waits for each write, because early uploads serve
    such a producer. It also rests if a stalled client sends during its pause, for twice as long
    each time. The cost of a pause is that the client sees it as throttling, and that a pause which
    ends too late makes the records miss the file that they were held back for.

    Attributes:
        ends_s: The end of the last pause.
    """

    ends_s: float = -inf
    _last_stall_s: float = -inf
    _rests_until_s: float = -inf
    _delay_s: float = 0.02
    """From the end of a pause until the records that were held back are in the file."""
    _awaits_held_records: bool = False
    _was_stalled_at_pause: bool = False
    """No request was on its way when the pause began."""
    _rest_s: float = 2.0
    """The length of a rest. It doubles each time that the client sends during a pause."""

    def pause_s(self, now_s: float, closes_s: float, *, is_stalled: bool) -> float:
        """Returns the pause that a response should ask for, or 0 for none, and starts that pause.

        The pause ends in time for the held-back records to reach the WAL file that closes at
        `closes_s`.
        """
        if is_stalled and now_s >= self._rests_until_s:
            self._last_stall_s = now_s
        is_in_pause = now_s < self.ends_s
        has_stalled_recently = now_s < self._last_stall_s + _AFTER_STALL_S
        if is_in_pause or not has_stalled_recently:
            return 0
        pause_s = closes_s - self._delay_s - _MARGIN_S - now_s
        self._delay_s *= _DELAY_DECAY  # `note_request` only raises the estimate, so it decays here.
        if not _MIN_PAUSE_S <= pause_s < inf:  # `closes_s` is infinite while the writer is idle.
            return 0
        self.ends_s = now_s + pause_s
        self._awaits_held_records = True
        self._was_stalled_at_pause = is_stalled
        return pause_s

    def note_request(self, now_s: float, interval_s: float, *, is_full: bool) -> None:
        """Updates the pacing when a request arrives.

        `is_full` says that the request is so large that the producer may have more records waiting.
        """
        has_pause_ended = now_s >= self.ends_s - _EARLY_S
        if has_pause_ended:
            if self._awaits_held_records:
                # Measure how long the held-back records took to arrive, up to `interval_s`. After a
                # full request more of them may follow, so the next request is measured too.
                self._awaits_held_records = is_full
                self._delay_s = max(self._delay_s, min(now_s - self.ends_s, interval_s))
        elif self._was_stalled_at_pause:
            # A stalled client had no request on its way, so it sent this one during the pause. It
            # ignores pauses, so pacing rests, for twice as long each time.
            self._rest_s *= 2
            self.ends_s, self._awaits_held_records = -inf, False
            self.rest(now_s + self._rest_s)

    def rest(self, until_s: float) -> None:
        """Suspends pacing: no pause begins before `until_s`, nor afterwards until the window is full again."""
        self._rests_until_s = max(self._rests_until_s, until_s)
        self._last_stall_s = -inf
