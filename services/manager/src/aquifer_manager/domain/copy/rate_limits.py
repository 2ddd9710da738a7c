"""Applies each broker's copy rate limit (KIP-956), and the manager's own across all brokers."""

from typing import Final

from aquifer_core.errors import ErrorReason
from aquifer_core.ports import Clock

from aquifer_manager.domain.copy.throttle import CopyThrottle
from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.scheduling.tasks import TaskKey

_RECHECK_S: Final = 1.0


class CopyRateLimits:
    """The rate limits of segment copies: one for each broker, and a total for all of them.

    A *turn* is a task's reservation of bytes under a limit. A copy waits for its broker's limit
    first, so that a slow broker holds none of the shared quota.
    """

    def __init__(
        self, total_bytes_per_second: int | None, *, clock: Clock, window_s: float = 1.0
    ) -> None:
        """`total_bytes_per_second` limits all brokers together; None means no limit."""
        self._clock = clock
        self._window_s = window_s
        self._total = self._throttle(total_bytes_per_second)
        self._brokers: dict[int, CopyThrottle] = {}

    def set_broker_rate(self, broker_id: int, bytes_per_second: int | None) -> list[TaskKey]:
        """Sets or removes a broker's limit; idempotent. Returns the tasks that must ask for a new turn."""
        if broker_id not in self._brokers:
            self._brokers[broker_id] = self._throttle(None)
        waiting = self._brokers[broker_id].set_rate(bytes_per_second)
        if bytes_per_second is None:
            del self._brokers[broker_id]
        return waiting

    def wait_s(self, key: TaskKey, broker_id: int, size_bytes: int) -> float:
        """Reserves the copy's bytes if necessary, and returns the seconds until it may start.

        A result of 0 uses up the reservation, so the caller must start the copy.
        """
        of_broker = self._brokers.get(broker_id)
        # A task with a turn under the total limit has already passed its broker's limit.
        if of_broker is not None and not self._total.has_turn(key):
            wait_s = of_broker.wait_s(key, size_bytes)
            if wait_s > 0:
                return wait_s
        return self._total.wait_s(key, size_bytes)

    async def wait(self, key: TaskKey, broker_id: int, size_bytes: int) -> None:
        """Sleeps until the limits allow a copy. It is for copies that the scheduler does not run."""
        try:
            while (wait_s := self.wait_s(key, broker_id, size_bytes)) > 0:
                await self._clock.sleep(min(wait_s, _RECHECK_S))
        finally:
            for throttle in (self._total, *self._brokers.values()):
                throttle.cancel(key)

    def _throttle(self, bytes_per_second: int | None) -> CopyThrottle:
        quota = ByteQuota(
            bytes_per_second,
            reason=ErrorReason.COPY_QUOTA,
            clock=self._clock,
            window_s=self._window_s,
        )
        return CopyThrottle(quota, clock=self._clock)
