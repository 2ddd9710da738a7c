"""Recognizes a client that waits for the result of each write before it makes the next.

Such a client has no backlog that a request could show, yet the time between uploads is all that
limits it. A steady load with one request in flight also sends right after each response. The
difference is that the steady load goes on creating records while it waits, which their timestamps
show.

A waiting client that also writes to other brokers pauses before some of its requests on this
connection, but sends the others at once.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from aquifer_core.formats.batches.batch_layout import Field
from aquifer_core.formats.batches.record_batch import BatchHeader

_MIN_STREAK_TURNS: Final = 10
_PROMPT_SHARE: Final = 0.25
"""The part of the time between uploads within which a request follows a response at once."""
_LAST_TURNS_MASK: Final = (1 << 16) - 1
_IMMEDIATE_TURNS: Final = 4
"""The immediate turns needed among the last 16. A steady load rarely creates so many records just
after a response.
"""
_SMALL_BYTES: Final = 8 << 10
"""A batch of one record that is smaller than this had room for another."""
_CHECK_EVERY_S: Final = 10.0


@dataclass(slots=True)
class Turns:
    """Tracks the turns of one connection.

    In a *turn* the client sends one request, or several together, and gets all responses. A
    *streak* is a run of turns whose records were all created after the turn before was answered. A
    turn is *prompt* if it begins soon after the client was free to send, and *immediate* if it
    begins in a quarter of that time.

    Times in seconds are the event loop's. Record timestamps are only compared with each other, so
    the client's clock need not be right.

    Attributes:
        answered_s: When the last turn ended, which the caller sets.
    """

    answered_s: float = -inf
    _started_s: float = -inf
    """When the current turn began."""
    _previous_turn_requests: int = 0
    _turn_requests: int = 0
    _newest_ms: float = -inf
    """The newest record timestamp of the last request."""
    _new_from_ms: float = -inf
    """A record with this timestamp or a later one counts as created after the previous turn."""
    _count: int = 0
    """The turns in the current streak."""
    _prompt_turns: int = 0
    """The number of prompt turns in a row."""
    _immediate_bits: int = 0
    """A bit for each of the last 16 turns, set if the turn was immediate."""
    _has_waited_long: bool = False
    """The streak includes a long turn, in which a steady load would have created records."""
    _delay_range_s: tuple[float, float] = inf, -inf
    """The streak's shortest and longest time from a record's timestamp to its arrival."""

    def wants_upload(self, now_s: float, interval_s: float) -> bool:
        """Returns whether a waiting client has sent its whole turn, so that an upload should start.

        A turn is taken to have as many requests as the previous one. For one `interval_s` in every
        ten seconds the answer is False for all clients of the broker. That delay exposes a client
        that has stopped waiting for its writes, because it creates records meanwhile.
        """
        return (
            self._turn_requests >= self._previous_turn_requests
            and now_s % _CHECK_EVERY_S >= interval_s
        )

    def note_request(
        self,
        headers: Sequence[BatchHeader],
        now_s: float,
        *,
        is_first: bool,
        has_true_times: bool,
        paused_until_s: float,
        interval_s: float,
        long_s: float,
    ) -> bool:
        """Notes a request, and returns whether the client waits for each write.

        The client does if its streak has at least ten turns, one of them was long, and enough of
        them began right after a response.

        Args:
            headers: The headers of the request's diskless batches.
            now_s: When the request arrived.
            is_first: No other request is in flight, so this one begins a turn.
            has_true_times: The timestamps are known to be times of creation.
            paused_until_s: The end of the last pause that the broker asked the client to make.
            interval_s: The usual time between uploads.
            long_s: A turn of this length shows that the client creates nothing meanwhile. A streak
                must include one.
        """
        prompt_s, gap_s = _PROMPT_SHARE * interval_s, inf
        if is_first:
            # Measure the previous turn and the gap since it, and then begin a new turn.
            free_to_send_s = max(self.answered_s, min(paused_until_s, now_s))
            gap_s = now_s - free_to_send_s
            self._has_waited_long |= self._count > 0 and free_to_send_s - self._started_s >= long_s
            waited_s = (
                min(interval_s, self.answered_s - self._started_s) if self._turn_requests else 0
            )
            # A waiting client creates nothing while it waits. So its next records are newer than
            # its last ones by the length of the wait, of which half is required here.
            self._new_from_ms = self._newest_ms + 1000 * waited_s / 2
            self._started_s = now_s
            self._previous_turn_requests = self._turn_requests
            self._turn_requests = 0
        self._turn_requests += 1
        # The requests of a turn arrive together, so a straggler ends the streak.
        if not headers or now_s - self._started_s >= prompt_s / 4:
            self._newest_ms = -inf
            self._reset_streak()
            return False
        oldest_ms = min([header[Field.BASE_TIMESTAMP] for header in headers])
        self._newest_ms = max([header[Field.MAX_TIMESTAMP] for header in headers])
        has_only_new_records = (
            oldest_ms >= self._new_from_ms and self._newest_ms - oldest_ms < 1000 * prompt_s
        )
        # New records all take about equally long from their timestamp to their arrival. If that
        # delay varies within the streak, some records have waited in the client.
        delay_s = now_s - oldest_ms / 1000
        min_delay_s, max_delay_s = self._delay_range_s
        min_delay_s, max_delay_s = min(min_delay_s, delay_s), max(max_delay_s, delay_s)
        self._delay_range_s = min_delay_s, max_delay_s
        has_only_new_records &= max_delay_s - min_delay_s < prompt_s
        # Timestamps may be event times. A lone small record then also shows that nothing waited.
        continues_streak = has_only_new_records or (
            is_first and not has_true_times and _is_one_small_record(headers)
        )
        if not continues_streak:
            self._reset_streak()
        elif is_first:
            self._count += 1
            self._prompt_turns = self._prompt_turns + 1 if gap_s < prompt_s else 0
            is_immediate = has_only_new_records and gap_s < prompt_s / 4
            self._immediate_bits = (self._immediate_bits << 1 | is_immediate) & _LAST_TURNS_MASK
        # Either the last ten turns were all prompt, or four of the last 16 were immediate.
        is_prompt = (
            self._prompt_turns >= _MIN_STREAK_TURNS
            or self._immediate_bits.bit_count() >= _IMMEDIATE_TURNS
        )
        return self._has_waited_long and self._count >= _MIN_STREAK_TURNS and is_prompt

    def _reset_streak(self) -> None:
        self._count = self._prompt_turns = self._immediate_bits = 0
        self._has_waited_long = False
        self._delay_range_s = inf, -inf


def _is_one_small_record(headers: Sequence[BatchHeader]) -> bool:
    """Whether a request shows that the client had nothing else to send, whatever its timestamps mean."""
    header = headers[0]
    is_one = len(headers) == 1 and not header[Field.LAST_OFFSET_DELTA]
    return is_one and header[Field.LENGTH] < _SMALL_BYTES
