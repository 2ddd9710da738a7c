"""Retries and concurrency limits of S3 requests."""

from contextlib import AbstractAsyncContextManager
from typing import Final

from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_core.ports import Clock
from aquifer_core.runtime.backoff import Backoff

from aquifer_storage.adapters.s3.adaptive_limit import AdaptiveLimit
from aquifer_storage.adapters.s3.errors import RefusedByStoreError
from aquifer_storage.domain.maintenance.store_check import FOLDER as CHECK_FOLDER

_BACKOFF: Final = Backoff.between(0.2, 5.0, jitter=1.0)

_KINDS: Final = {
    "get": ("get_object", "head_object", "head_bucket"),
    "put": ("put_object", "create_upload", "upload_part", "complete_upload"),
    "delete": ("delete_object", "delete_objects", "abort_upload"),
    "list": ("list_objects", "list_uploads"),
    "check": (),
}
_CHANGES_OF_ONE_OBJECT: Final = ("put_object", "delete_object")


class Retries:
    """Retries one request with backoff and full jitter, until its timeout.

    The time counts from the first failure: a request that was long in progress before its
    connection broke gets another attempt.
    """

    def __init__(self, timeout_s: float, clock: Clock) -> None:
        self._timeout_s = timeout_s
        self._clock = clock
        self._end_s: float | None = None
        self._tried_new_credentials = False
        self.attempt = 1

    async def pause(
        self, error: RemoteStorageUnavailableError, *, has_new_credentials: bool = False
    ) -> None:
        """Waits before the next attempt, or gives up by raising `error`.

        It gives up if the wait would end after the timeout, or if the store has refused the
        credentials or the bucket.

        Args:
            error: The last attempt's error.
            has_new_credentials: The credentials changed during the last attempt. The request then
                gets one immediate retry, even after a refusal. This happens once per request.
        """
        if has_new_credentials and not self._tried_new_credentials:
            self._tried_new_credentials = True
            self.attempt += 1
            return
        now_s = self._clock.monotonic_s()
        if self._end_s is None:
            self._end_s = now_s + self._timeout_s
        pause_s = _BACKOFF.delay_s(self.attempt)
        if isinstance(error, RefusedByStoreError) or now_s + pause_s > self._end_s:
            raise error
        self.attempt += 1
        await self._clock.sleep(pause_s)


class RequestLimits:
    """The limits of a store, one for each kind of operation: get, put, delete, list, and the
    requests of store checks.
    """

    def __init__(
        self, store: str, *, max_requests: int, stall_timeout_s: float, clock: Clock
    ) -> None:
        self._limits = {
            kind: AdaptiveLimit(
                store, kind, max_requests=max_requests, stall_timeout_s=stall_timeout_s, clock=clock
            )
            for kind in _KINDS
        }
        self._of = {
            operation: self._limits[kind] for kind, names in _KINDS.items() for operation in names
        }

    def of(self, operation: str) -> AdaptiveLimit:
        """Return the limit of an operation."""
        return self._of[operation]

    def slot(self, operation: str, key: str) -> AbstractAsyncContextManager[None]:
        """Returns a context manager that holds a permit of the right limit for one request.

        Requests of store checks have their own limit. For a write or deletion of a single object,
        the limit is told the key. A store may reject changes to one key without being overloaded,
        and the limit must not take that for overload.
        """
        limit = self._limits["check"] if CHECK_FOLDER in key else self.of(operation)
        return limit.slot(key if operation in _CHANGES_OF_ONE_OBJECT else None)

    async def close(self) -> None:
        """Fail the waiting requests."""
        for limit in self._limits.values():
            await limit.close()
