"""Recognizes a client that waits for the result of each write before it makes the next.

Such a client has no backlog that a request could show, yet the time between uploads is all that
limits it. A steady load with one request in flight also sends right after each response. The
difference is that it went on creating records while it waited.

A waiting client that also writes to other brokers pauses before some of its requests on this
connection, but sends the others at once.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from aquifer_core.formats.batches.batch_layout import Field
from aquifer_core.formats.batches.record_batch import BatchHeader

_TURNS: Final = 10
_PROMPT_SHARE: Final = 0.25
"""The part of the time between uploads within which a request follows a response at once."""
_LAST_TURNS: Final = (1 << 16) - 1
_IMMEDIATE_TURNS: Final = 4
"""Of the last 16. A steady load rarely creates so many records just after a response."""
_SMALL_BYTES: Final = 8 << 10
"""A batch of one record that is smaller than this had room for another."""
_CHECK_EVERY_S: Final = 10.0


@dataclass(slots=True)
class Turns:
    """The turns of one connection. In a turn the client sends one request, or several together, and gets all responses.

    Times are the event loop's. Timestamps are only compared with each other, so the client's clock need not be right.

    Attributes:
        answered_s: When the last turn ended, which the caller sets.
    """

    answered_s: float = -inf
    _started_s: float = -inf
    _requests: int = 0
    """Of the previous turn."""
    _sent: int = 0
    _newest_ms: float = -inf
    _valid_from_ms: float = -inf
    _count: int = 0
    _prompt_count: int = 0
    _immediate: int = 0
    """A bit for each of the last turns."""
    _has_waited_long: bool = False
    _delays_s: tuple[float, float] = inf, -inf

    def wants_upload(self, now_s: float, interval_s: float) -> bool:
        """Whether a waiting client has sent its whole turn.

        For one interval in ten seconds, no client of the broker wants an upload. One that has
        stopped waiting then gives itself away.
        """
        return self._sent >= self._requests and now_s % _CHECK_EVERY_S >= interval_s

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
        """Notes a request with the headers of its diskless batches, and returns whether the client
        waits for each write.

        Args:
            is_first: No other request is in flight.
            has_true_times: The timestamps are known to be times of creation.
            long_s: A turn of this length shows that the client creates nothing meanwhile.
        """
        prompt_s, gap_s = _PROMPT_SHARE * interval_s, inf
        if is_first:
            free_s = max(self.answered_s, min(paused_until_s, now_s))
            gap_s = now_s - free_s
            self._has_waited_long |= self._count > 0 and free_s - self._started_s >= long_s
            waited_s = min(interval_s, self.answered_s - self._started_s) if self._sent else 0
            self._valid_from_ms = self._newest_ms + 1000 * waited_s / 2
            self._started_s, self._requests, self._sent = now_s, self._sent, 0
        self._sent += 1
        if not headers or now_s - self._started_s >= prompt_s / 4:
            self._newest_ms = -inf
            self._start_again()
            return False
        oldest_ms = min([header[Field.BASE_TIMESTAMP] for header in headers])
        self._newest_ms = max([header[Field.MAX_TIMESTAMP] for header in headers])
        is_new = oldest_ms >= self._valid_from_ms and self._newest_ms - oldest_ms < 1000 * prompt_s
        # A record that has waited in the client arrives later after its timestamp than the others.
        delay_s = now_s - oldest_ms / 1000
        self._delays_s = min(self._delays_s[0], delay_s), max(self._delays_s[1], delay_s)
        is_new &= self._delays_s[1] - self._delays_s[0] < prompt_s
        if not (is_new or (is_first and not has_true_times and _is_one_small_record(headers))):
            self._start_again()
        elif is_first:
            self._count += 1
            self._prompt_count = self._prompt_count + 1 if gap_s < prompt_s else 0
            is_immediate = is_new and gap_s < prompt_s / 4
            self._immediate = (self._immediate << 1 | is_immediate) & _LAST_TURNS
        # The last ten turns had only records that were created since the turn before, and enough of
        # them followed it at once.
        is_prompt = self._prompt_count >= _TURNS or self._immediate.bit_count() >= _IMMEDIATE_TURNS
        return self._has_waited_long and self._count >= _TURNS and is_prompt

    def _start_again(self) -> None:
        self._count = self._prompt_count = self._immediate = 0
        self._has_waited_long = False
        self._delays_s = inf, -inf


def _is_one_small_record(headers: Sequence[BatchHeader]) -> bool:
    """Whether a request shows that the client had nothing else to send, whatever its timestamps mean."""
    header = headers[0]
    is_one = len(headers) == 1 and not header[Field.LAST_OFFSET_DELTA]
    return is_one and header[Field.LENGTH] < _SMALL_BYTES
