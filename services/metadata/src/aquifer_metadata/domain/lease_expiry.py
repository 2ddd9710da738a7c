"""Decides when broker leases may be expired."""

from typing import NamedTuple

from aquifer_core.ports import Clock


class LeaseCheck(NamedTuple):
    """The brokers' leases at one moment.

    Attributes:
        checked_s: That moment on the clock of the leases, in seconds since the Unix epoch.
        shortest_s: The time until the first lease ends; None without live brokers.
        has_overdue: A lease has ended, or ends so late that the clock must have gone back.
    """

    checked_s: float
    shortest_s: float | None
    has_overdue: bool


class LeaseExpiryGuard:
    """Decides whether overdue leases may be expired.

    Brokers cannot renew leases while this service or its database is down. After startup, a gap between
    checks or a clock change, expiry therefore waits for one lease duration.
    """

    def __init__(self, clock: Clock, *, lease_ms: int, shortest_ms: int | None = None) -> None:
        """`shortest_ms` is the shortest lease of any broker, if that is less than `lease_ms`."""
        self._clock = clock
        self._lease_s = lease_ms / 1000
        self._max_gap_s = (shortest_ms or lease_ms) / 2000  # Half of the shortest lease.
        self._last_check_s: float | None = None
        # How far the lease clock was ahead of the monotonic clock at the last check.
        self._ahead_s = 0.0
        self._may_expire_from_s = 0.0

    def may_expire(self, lease_clock_s: float) -> bool:
        """Records a check of the leases, and returns whether overdue leases may be expired now.

        Call it once per check. `lease_clock_s` is the current time of the database's clock, by
        which leases end. The first check, a pause between checks and a jump of that clock each
        postpone expiry by one lease duration.
        """
        now_s = self._clock.monotonic_s()
        ahead_s = lease_clock_s - now_s
        last_s = self._last_check_s
        if last_s is None or self._has_paused_or_jumped(now_s - last_s, ahead_s):
            self._may_expire_from_s = now_s + self._lease_s
        self._last_check_s, self._ahead_s = now_s, ahead_s
        return now_s >= self._may_expire_from_s

    def interrupted(self) -> None:
        """Records a failed check: brokers may have been unable to renew too."""
        self._last_check_s = None

    def _has_paused_or_jumped(self, since_last_s: float, ahead_s: float) -> bool:
        """Returns whether the last check is too long ago, or the lease clock has jumped since."""
        return max(since_last_s, abs(ahead_s - self._ahead_s)) > self._max_gap_s
