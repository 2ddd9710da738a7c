"""A wall clock that is checked against a reference, so that one wrong clock deletes nothing."""

from typing import Final

from aquifer_core.ports import Clock

CLOCK_TOLERANCE_MS: Final = 5_000
"""Clocks that differ by no more than this count as agreeing."""


class CheckedClock:
    """A `Clock` that compares the process's own clock with a reference time.

    While the two disagree it is unknown which is right. Timestamps then take the later one (`now_ms`)
    and deletions the earlier (`expiry_time_ms`), so nothing looks older than it is. The monotonic
    clock carries the reference forward, which covers jumps of the own clock between comparisons.
    """

    def __init__(self, own: Clock) -> None:
        self._own = own
        self._reference: tuple[int, float, float] | None = None

    def compare(self, reference_ms: int, *, asked_s: float) -> None:
        """Records a reference time that was requested at the monotonic time `asked_s` and has just arrived."""
        self._reference = (reference_ms, asked_s, self._own.monotonic_s())

    def skew_ms(self) -> int:
        """The own clock minus the reference; 0 if they agree or there is no reference."""
        own_ms, reference_ms = self._read()
        return own_ms - reference_ms

    def now_ms(self) -> int:
        """The later of the two times, in milliseconds since the Unix epoch."""
        return max(self._read())

    def earliest_ms(self) -> int:
        """The earlier of the two times; 0 before the first comparison, so that nothing expires."""
        return min(self._read()) if self._reference else 0

    def monotonic_s(self) -> float:
        return self._own.monotonic_s()

    async def sleep(self, seconds: float) -> None:
        await self._own.sleep(seconds)

    def _read(self) -> tuple[int, int]:
        """Returns the own time and the current reference time, in milliseconds.

        If the two agree within the tolerance, or there is no reference, both values are the own
        time.
        """
        own_ms = self._own.now_ms()
        if self._reference is None:
            return own_ms, own_ms
        reference_ms, asked_s, answered_s = self._reference
        now_s = self._own.monotonic_s()
        # The reference was read at an unknown moment between the request and the response. So the
        # reference clock is now somewhere between `low_ms` and `high_ms`.
        low_ms = reference_ms + round((now_s - answered_s) * 1000)
        high_ms = reference_ms + round((now_s - asked_s) * 1000)
        agree = low_ms - CLOCK_TOLERANCE_MS <= own_ms <= high_ms + CLOCK_TOLERANCE_MS
        if agree:
            return own_ms, own_ms
        return own_ms, low_ms


def expiry_time_ms(clock: Clock) -> int:
    """The time to use when deleting or forgetting something by its age."""
    return clock.earliest_ms() if isinstance(clock, CheckedClock) else clock.now_ms()
