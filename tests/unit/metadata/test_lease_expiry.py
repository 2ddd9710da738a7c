"""When leases may be ended."""

import pytest
from aquifer_metadata.domain.lease_expiry import LeaseExpiryGuard


class HandClock:
    """A manual clock, and a lease clock that can be set."""

    def __init__(self) -> None:
        self.seconds = 100.0
        self.leases_ahead_s = 1_000_000.0

    def now_ms(self) -> int:
        return int(self.seconds * 1000)

    def monotonic_s(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        self.seconds += seconds


def rounds(guard: LeaseExpiryGuard, clock: HandClock, count: int) -> list[bool]:
    """One round a second."""
    answers = []
    for _ in range(count):
        answers.append(guard.may_expire(clock.seconds + clock.leases_ahead_s))
        clock.seconds += 1
    return answers


def test_no_lease_expires_within_first_lease_period() -> None:
    clock = HandClock()
    guard = LeaseExpiryGuard(clock, lease_ms=4_000)
    assert rounds(guard, clock, 6) == [False] * 4 + [True] * 2


def test_a_round_that_failed_or_came_late_begins_the_wait_again() -> None:
    clock = HandClock()
    guard = LeaseExpiryGuard(clock, lease_ms=4_000)
    rounds(guard, clock, 6)
    guard.interrupted()
    assert rounds(guard, clock, 5) == [False] * 4 + [True]
    clock.seconds += 3
    assert rounds(guard, clock, 5) == [False] * 4 + [True]


@pytest.mark.parametrize("set_by_s", [3600, -3600])
def test_clock_jump_expires_no_lease_at_once(set_by_s: int) -> None:
    """Otherwise the leases of live brokers would all expire."""
    clock = HandClock()
    guard = LeaseExpiryGuard(clock, lease_ms=4_000)
    rounds(guard, clock, 6)
    clock.leases_ahead_s += set_by_s
    assert rounds(guard, clock, 5) == [False] * 4 + [True]


def test_small_clock_drift_is_tolerated() -> None:
    clock = HandClock()
    guard = LeaseExpiryGuard(clock, lease_ms=4_000)
    rounds(guard, clock, 6)
    for _ in range(10):
        clock.leases_ahead_s += 0.5
        assert rounds(guard, clock, 1) == [True]
