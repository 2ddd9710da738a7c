"""Adaptive (AIMD) concurrency limit for S3 requests."""

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, RemoteStorageUnavailableError
from aquifer_core.ports import Clock
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_storage.adapters.s3.errors import RefusedByStoreError

logger = structlog.get_logger(__name__)

_DECREASE: Final = 0.5
_LOWEST: Final = 1 / 16
_SPACING_S: Final = 0.1
_RETRY_AFTER_MS: Final = 1_000

_LIMITS: Final[weakref.WeakSet[AdaptiveLimit]] = weakref.WeakSet()


def _observe(_options: CallbackOptions) -> Iterable[Observation]:
    return [
        Observation(
            limit.value,
            {semconv.OBJECT_STORE.key: limit.store, semconv.OPERATION.key: limit.operation},
        )
        for limit in list(_LIMITS)
    ]


metrics.get_meter("aquifer_storage").create_observable_gauge(
    **semconv.OBJECT_STORE_LIMIT.arguments, callbacks=[_observe]
)


class AdaptiveLimit:
    """Limits the concurrent requests of one kind of operation.

    A rejection (503, 429, no response) halves the limit, once for all requests that were in
    progress together; successes raise it by one per full set of requests. Below one, a single
    request goes at a time, and after a rejection the next one waits `0.1 s / limit`: a store that
    refuses everything is asked less than once a second, and is found again when it recovers.

    A store also rejects changes of a single object, for example more than one a second. So a
    request that names its key lowers the limit only if another key was rejected too, with no
    success in between.

    `value` is the current limit. Each request in progress holds a *permit*, and the others wait in
    order. Waiters fail only if no request has succeeded for `stall_timeout_s`.
    """

    def __init__(
        self, store: str, operation: str, *, max_requests: int, stall_timeout_s: float, clock: Clock
    ) -> None:
        self.store = store
        self.operation = operation
        self.value = float(max_requests)
        self._max_requests = max_requests
        self._stall_timeout_s = stall_timeout_s
        self._clock = clock
        self._in_use = 0  # The permits that are taken.
        # Each waiter's future, with the monotonic time at which it began to wait.
        self._waiting: deque[tuple[asyncio.Future[None], float]] = deque()
        # When the limit was last lowered, and when a request last succeeded.
        self._lowered_s = float("-inf")
        self._succeeded_s = float("-inf")
        # Since the last success: the key that was rejected last, and whether the rejections concern
        # more than one object.
        self._rejected_key: str | None = None
        self._is_rejecting_all = False
        self._pauses = TaskOwner()  # Tasks that release a permit after a pause.
        _LIMITS.add(self)  # Reports `value` as a metric.

    @asynccontextmanager
    async def slot(self, key: str | None = None) -> AsyncIterator[None]:
        """Hold a permit for one request; its outcome adjusts the limit.

        Raises:
            RemoteStorageUnavailableError: the store has rejected every request for a long time.
        """
        await self._acquire()
        began_s = self._clock.monotonic_s()
        try:
            yield
        except RefusedByStoreError:
            self._release()  # a credentials or bucket error is not a sign of load
            raise
        except RemoteStorageUnavailableError as error:
            if self._is_load(key):
                self._back_off(began_s, error)
            else:
                self._release()  # Only this one object is being throttled.
            raise
        except AquiferError:
            self._succeeded()  # An error such as "not found" still means that the store answered.
            raise
        except BaseException:
            self._release()
            raise
        self._succeeded()

    def lower(self, error: AquiferError) -> None:
        """Count a failure that occurred after the permit was released."""
        self._lower(self._clock.monotonic_s(), error)

    async def close(self) -> None:
        """Cancel pauses and fail all waiters."""
        _LIMITS.discard(self)
        while self._waiting:
            self._fail(self._waiting.popleft()[0], "the object store was closed")
        await self._pauses.cancel()

    async def _acquire(self) -> None:
        """Takes a permit, after waiting in line if none is free."""
        if not self._waiting and self._in_use < self._permits:
            self._in_use += 1
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        entry = (waiter, self._clock.monotonic_s())
        self._waiting.append(entry)
        try:
            await waiter
        except asyncio.CancelledError:
            if entry in self._waiting:
                self._waiting.remove(entry)
            elif waiter.done() and not waiter.cancelled() and waiter.exception() is None:
                self._release()  # The permit was granted just before the cancellation.
            raise

    @property
    def _permits(self) -> int:
        return max(1, int(self.value))

    def _release(self) -> None:
        """Returns a permit, and hands the free permits to the first waiters."""
        self._in_use -= 1
        while self._waiting and self._in_use < self._permits:
            waiter, _ = self._waiting.popleft()
            if not waiter.done():
                self._in_use += 1
                waiter.set_result(None)

    def _is_load(self, key: str | None) -> bool:
        """Notes a rejection, and returns whether it shows that the store as a whole is overloaded.

        Rejections of a single key may only mean that this object is changed too often. The store
        counts as overloaded once it rejects a second key, or a request without a key. That lasts
        until the next success.
        """
        is_second_key = self._rejected_key is not None and self._rejected_key != key
        if key is None or is_second_key:
            self._is_rejecting_all = True
        self._rejected_key = key
        return self._is_rejecting_all

    def _succeeded(self) -> None:
        """Raises the limit after a response, and releases the request's permit.

        A limit below one doubles. A higher one rises by about one for each full set of requests.
        """
        self._rejected_key, self._is_rejecting_all = None, False
        self._succeeded_s = self._clock.monotonic_s()
        more = self.value * 2 if self.value < 1 else self.value + 1 / self.value
        self.value = min(float(self._max_requests), more)
        self._release()

    def _back_off(self, began_s: float, error: AquiferError) -> None:
        """Handles a rejection: lowers the limit, releases the permit, and fails overdue waiters.

        If the limit is below one, the permit is released only after a pause, which spaces requests.
        """
        self._lower(began_s, error)
        if self.value < 1:
            self._pauses.start(self._pause(_SPACING_S / self.value), if_cancelled=self._release)
        else:
            self._release()
        self._give_up_waiting(error)

    def _lower(self, began_s: float, error: AquiferError) -> None:
        """Halves the limit for a rejected request that began at `began_s`, down to `_LOWEST`."""
        if began_s < self._lowered_s:
            return  # The request was already in progress when the limit was last lowered.
        self._lowered_s = self._clock.monotonic_s()
        self.value = max(_LOWEST, self.value * _DECREASE)
        logger.info(
            "object_store_limit_lowered",
            store=self.store,
            operation=self.operation,
            limit=self.value,
            waiting=len(self._waiting),
            error=error.message,
        )

    async def _pause(self, seconds: float) -> None:
        await self._clock.sleep(seconds)
        self._release()

    def _give_up_waiting(self, error: AquiferError) -> None:
        """Fails the waiters that have waited for `stall_timeout_s` while no request succeeded."""
        now_s = self._clock.monotonic_s()
        while self._waiting:
            waiter, since_s = self._waiting[0]
            if now_s - max(since_s, self._succeeded_s) <= self._stall_timeout_s:
                return
            self._waiting.popleft()
            self._fail(
                waiter, f"the object store is rejecting {self.operation} requests: {error.message}"
            )

    def _fail(self, waiter: asyncio.Future[None], text: str) -> None:
        if not waiter.done():
            waiter.set_exception(
                RemoteStorageUnavailableError(text, retry_after_ms=_RETRY_AFTER_MS)
            )
