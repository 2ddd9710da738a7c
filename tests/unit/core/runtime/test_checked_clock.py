"""The clock that stamps by the later and expires by the earlier of two times."""

import pytest
from aquifer_core.runtime.checked_clock import CLOCK_TOLERANCE_MS, CheckedClock, expiry_time_ms
from fixtures.broker.logs import NOW_MS, ManualClock
from fixtures.faults.wrong_clocks import DAY_MS, ONE_WRONG_CLOCK, ComparedClock, ShiftedClock


@pytest.mark.parametrize("wrong", ONE_WRONG_CLOCK)
def test_one_wrong_clock_makes_nothing_look_older(wrong):
    right = ManualClock()
    clock = ComparedClock(right, **wrong)
    right.now += 3000
    [shift_ms] = wrong.values()
    assert expiry_time_ms(clock) == right.now + min(shift_ms, 0)
    assert clock.now_ms() == right.now + max(shift_ms, 0)
    assert clock.skew_ms() == wrong.get("own_ms", -shift_ms)


def test_a_jump_between_comparisons_is_noticed_at_once():
    own = ShiftedClock(0, ManualClock())
    clock = CheckedClock(own)
    clock.compare(NOW_MS, asked_s=own.monotonic_s())
    own.right.now += DAY_MS
    own.shift_ms = 8 * DAY_MS
    assert (expiry_time_ms(clock), clock.skew_ms()) == (NOW_MS + DAY_MS, 8 * DAY_MS)


def test_nothing_expires_before_the_first_comparison():
    clock = CheckedClock(ManualClock())
    assert (expiry_time_ms(clock), clock.now_ms(), clock.skew_ms()) == (0, NOW_MS, 0)


def test_small_differences_and_slow_responses_are_no_skew():
    right = ManualClock()
    close = ComparedClock(right, own_ms=CLOCK_TOLERANCE_MS)
    assert (close.skew_ms(), expiry_time_ms(close)) == (0, NOW_MS + CLOCK_TOLERANCE_MS)
    stalled, asked_s = CheckedClock(right), right.monotonic_s()
    right.now += 60_000
    stalled.compare(NOW_MS, asked_s=asked_s)
    assert (stalled.skew_ms(), expiry_time_ms(stalled)) == (0, right.now)
