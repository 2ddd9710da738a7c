"""Retries idempotent operations until a deadline."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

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


T = TypeVar("T")


async def retry_until(
    operation: Callable[[], Awaitable[T]],
    *,
    backoff: Backoff,
    deadline_s: float,
    clock: Clock,
    on_failure: Callable[[AquiferError], None] = lambda _: None,
) -> T:
    """Retries an idempotent operation on `RETRIABLE` errors while the deadline allows.

    Args:
        operation: called once per attempt.
        deadline_s: monotonic deadline.

    Raises:
        AquiferError: the last failure.
    """
    failures = 0
    while True:
        try:
            return await operation()
        except RETRIABLE as error:
            failures += 1
            pause_s = backoff.delay_s(failures)
            if error.retry_after_ms is not None:
                pause_s = max(pause_s, error.retry_after_ms / 1000)
            if clock.monotonic_s() + pause_s >= deadline_s:
                raise
            on_failure(error)
        await clock.sleep(pause_s)
