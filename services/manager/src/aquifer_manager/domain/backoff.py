"""Retries idempotent operations until a deadline."""

from collections.abc import Awaitable, Callable
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    DeadlineExceededError,
    UnavailableError,
)
from aquifer_core.ports import Clock
from aquifer_core.runtime.backoff import Backoff

RETRIABLE: Final = (UnavailableError, DeadlineExceededError, ConcurrentUpdateError)
"""Retriable errors. After the first two, the operation may have taken effect."""


async def retry_until[T](
    operation: Callable[[], Awaitable[T]],
    *,
    backoff: Backoff,
    deadline_s: float,
    clock: Clock,
    on_failure: Callable[[AquiferError], None] = lambda _: None,
) -> T:
    """Retries an idempotent operation on `RETRIABLE` errors, and raises the last one at the monotonic deadline."""
    failures = 0
    while True:
        try:
            return await operation()
        except RETRIABLE as error:
            failures += 1
            await pause_or_raise(error, backoff.delay_s(failures), deadline_s, clock)
            on_failure(error)


async def pause_or_raise(
    error: AquiferError, delay_s: float, deadline_s: float, clock: Clock
) -> None:
    """Sleeps before a retry, for at least the error's `retry_after_ms`. Raises the error if the deadline would pass."""
    delay_s = max(delay_s, (error.retry_after_ms or 0) / 1000)
    if clock.monotonic_s() + delay_s >= deadline_s:
        raise error
    await clock.sleep(delay_s)
