"""Byte quotas: token buckets with reserve and commit (KIP-956)."""

from aquifer_core.errors import ErrorReason, QuotaExceededError
from aquifer_core.ports import Clock
from aquifer_core.runtime.limits import TokenBucket


class ByteQuota:
    """Byte-rate quota. A segment above the burst size is admitted and delays later requests."""

    def __init__(
        self,
        bytes_per_second: int | None,
        *,
        reason: ErrorReason,
        clock: Clock,
        window_s: float = 1.0,
    ) -> None:
        """Starts with a full bucket, which holds `window_s` seconds at the full rate. A rate of None means no limit."""
        self._bucket = TokenBucket(bytes_per_second, burst_s=window_s, now_s=clock.monotonic_s)
        self._reason = reason

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit at all."""
        return self._bucket.rate is not None

    @property
    def bytes_per_second(self) -> float | None:
        """The rate, or None without a limit."""
        return self._bucket.rate

    def set_rate(self, bytes_per_second: int | None) -> None:
        """Changes the limit; a debt is paid at the new rate."""
        self._bucket.set_rate(bytes_per_second)

    def try_reserve(self, size_bytes: int) -> Reservation:
        """Takes bytes out of the bucket.

        Raises:
            QuotaExceededError: the bucket is empty; retry after `retry_after_ms`.
        """
        wait_s = self._bucket.delay_s()
        if wait_s > 0:
            raise QuotaExceededError(
                f"quota of {self._bucket.rate} bytes per second exceeded",
                reason=self._reason,
                retry_after_ms=max(1, round(wait_s * 1000)),
            )
        self._bucket.take(size_bytes)
        return Reservation(self, size_bytes)

    def charge(self, size_bytes: int) -> float:
        """Charge the bytes now and return the seconds until they may be used."""
        wait_s = self._bucket.delay_s()
        self._bucket.take(size_bytes)
        return wait_s

    def give_back(self, size_bytes: int) -> None:
        """Refunds unused bytes; a negative number charges more."""
        self._bucket.take(-size_bytes)


class Reservation:
    """Bytes reserved from a quota. Call `commit` once with the actual amount."""

    __slots__ = ("_quota", "_reserved_bytes")

    def __init__(self, quota: ByteQuota, reserved_bytes: int) -> None:
        self._quota = quota
        self._reserved_bytes = reserved_bytes

    def commit(self, used_bytes: int) -> None:
        """Settles the difference between what was reserved and what was used."""
        self._quota.give_back(self._reserved_bytes - used_bytes)
        self._reserved_bytes = used_bytes
