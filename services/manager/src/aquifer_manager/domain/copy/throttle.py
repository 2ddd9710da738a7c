"""Schedules copies under the byte quota without holding a slot while waiting (KIP-956)."""

from dataclasses import dataclass
from typing import Final

from aquifer_core.ports import Clock

from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.scheduling.tasks import TaskKey

_KEPT_S: Final = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class _Turn:
    """A quota reservation and its monotonic start time."""

    at_s: float
    size_bytes: int


class CopyThrottle:
    """Reserves quota for tasks in FIFO order.

    A reservation is charged immediately, delaying later ones. It is refunded if unused a minute after it is
    due.
    """

    def __init__(self, quota: ByteQuota, *, clock: Clock) -> None:
        self._quota = quota
        self._clock = clock
        self._turns: dict[TaskKey, _Turn] = {}

    def wait_s(self, key: TaskKey, size_bytes: int) -> float:
        """Returns the seconds until a task's copy may start, and reserves the bytes if it has not yet.

        A result of 0 consumes the reservation, which is corrected if `size_bytes` has changed
        since.
        """
        now_s = self._clock.monotonic_s()
        self._drop_unused(now_s)
        turn = self._turns.get(key)
        if turn is None:
            turn = _Turn(at_s=now_s + self._quota.charge(size_bytes), size_bytes=size_bytes)
            self._turns[key] = turn
        if turn.at_s > now_s:
            return turn.at_s - now_s
        del self._turns[key]
        self._quota.give_back(turn.size_bytes - size_bytes)
        return 0.0

    def has_turn(self, key: TaskKey) -> bool:
        """Whether the task has a reservation."""
        self._drop_unused(self._clock.monotonic_s())
        return key in self._turns

    def cancel(self, key: TaskKey) -> None:
        """Refunds the task's reservation, if it has one."""
        if (turn := self._turns.pop(key, None)) is not None:
            self._quota.give_back(turn.size_bytes)

    def set_rate(self, bytes_per_second: int | None) -> list[TaskKey]:
        """Changes the rate. That cancels all reservations; returns their tasks, oldest first."""
        if bytes_per_second == self._quota.bytes_per_second:
            return []
        waiting = list(self._turns)
        for key in waiting:
            self.cancel(key)
        self._quota.set_rate(bytes_per_second)
        return waiting

    def _drop_unused(self, now_s: float) -> None:
        """Refunds the reservations that were not used in time. They are ordered oldest first."""
        while self._turns:
            key, turn = next(iter(self._turns.items()))
            if turn.at_s > now_s - _KEPT_S:
                return
            self.cancel(key)
