"""Retry policy of client calls."""

import random
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import AquiferError, ErrorReason, QuotaExceededError, UnavailableError
from aquifer_core.runtime.backoff import Backoff

from aquifer_rpc.settings import GrpcClientSettings

_NEED_OPERATOR: Final = (
    ErrorReason.DATABASE_OUTDATED,
    ErrorReason.CLUSTER_MISMATCH,
    ErrorReason.CHANGE_NOT_IN_BUCKET,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """Retries UNAVAILABLE with backoff and jitter, and RESOURCE_EXHAUSTED only with `RetryInfo`.

    ABORTED is not retried here, because the caller must reread its state first. Nor is an error that needs an operator.
    """

    max_attempts: int
    backoff_min_s: float
    backoff_max_s: float

    @classmethod
    def of(cls, settings: GrpcClientSettings) -> RetryPolicy:
        """Builds the policy from settings."""
        return cls(
            max_attempts=settings.max_attempts,
            backoff_min_s=settings.retry_backoff_min_s,
            backoff_max_s=settings.retry_backoff_max_s,
        )

    def pause_s(self, error: AquiferError, attempt: int) -> float | None:
        """Returns the delay before the next attempt, or None if the call must not be retried.

        The delay is at least as long as the server has asked for.

        Args:
            attempt: The number of the failed attempt, counted from 1.
        """
        if attempt >= self.max_attempts:
            return None
        server_delay_s = None if error.retry_after_ms is None else error.retry_after_ms / 1000
        if isinstance(error, QuotaExceededError):
            return None if server_delay_s is None else server_delay_s * random.uniform(1.0, 1.1)
        if not isinstance(error, UnavailableError) or error.reason in _NEED_OPERATOR:
            return None
        backoff = Backoff.between(self.backoff_min_s, self.backoff_max_s)
        return max(server_delay_s or 0.0, backoff.delay_s(attempt))
