"""Supervised periodic loops with backoff and a time-since-success metric."""

import asyncio
import contextvars
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, Self

import structlog
from aquifer_core.errors import AquiferError, DeadlineExceededError
from aquifer_core.runtime.backoff import Backoff
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.code_location import innermost_frame

logger = structlog.get_logger(__name__)

_LOOPS: Final[weakref.WeakSet[SupervisedLoop]] = weakref.WeakSet()


def _observe(_options: CallbackOptions) -> Iterable[Observation]:
    return [
        Observation(loop.seconds_since_success(), {semconv.LOOP.key: loop.name})
        for loop in list(_LOOPS)
    ]


_METER: Final = metrics.get_meter("aquifer_rpc")
_METER.create_observable_gauge(**semconv.LOOP_SECONDS_SINCE_SUCCESS.arguments, callbacks=[_observe])
_FAILURES: Final = _METER.create_counter(**semconv.LOOP_FAILURES.arguments)


class SupervisedLoop:
    """Runs `body` repeatedly while the context is open.

    The next run starts `interval_s` after a success. After a failure the delay doubles from `backoff_min_s`
    to `backoff_max_s`, jittered to 50-100 %. The loop inherits no request id, span or deadline. Leaving the
    context cancels the current run and waits for it.
    """

    def __init__(
        self,
        name: str,
        body: Callable[[], Awaitable[object]],
        *,
        interval_s: float,
        backoff_min_s: float = 0.1,
        backoff_max_s: float = 30.0,
        run_deadline_s: float | None = None,
    ) -> None:
        """Configures the loop without starting it.

        Args:
            name: The loop's name in logs and metrics.
            body: Performs one run. Its result is ignored.
            interval_s: The pause after a successful run.
            run_deadline_s: A run that takes longer is cancelled and counts as failed. None means no
                limit.
        """
        self.name = name
        self.failures_in_a_row = 0
        self._body = body
        self._interval_s = interval_s
        self._backoff = Backoff.between(backoff_min_s, backoff_max_s)
        self._run_deadline_s = run_deadline_s
        self._wake = asyncio.Event()
        self._last_success_s = time.monotonic()
        self._task: asyncio.Task[None] | None = None
        self._leaving = False

    async def __aenter__(self) -> Self:
        self._last_success_s = time.monotonic()
        _LOOPS.add(self)
        _FAILURES.add(0, {semconv.LOOP.key: self.name})  # Creates the series before any failure.
        self._task = asyncio.create_task(
            self._run(), name=f"loop {self.name}", context=contextvars.Context()
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        _LOOPS.discard(self)
        self._leaving = True
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def wake(self) -> None:
        """Triggers a run now, or right after the current one, skipping any backoff."""
        self._wake.set()

    def seconds_since_success(self) -> float:
        """Age of the last success, or time since the start when there was none."""
        return time.monotonic() - self._last_success_s

    async def _run(self) -> None:
        # A body that swallows its cancellation must not keep the loop alive.
        while not self._leaving:
            self._wake.clear()
            pause_s = await self._run_once()
            # Sleep for `pause_s` or until `wake` is called, unless it was called during the run.
            if not self._wake.is_set():
                timer = asyncio.get_running_loop().call_later(pause_s, self._wake.set)
                try:
                    await self._wake.wait()
                finally:
                    timer.cancel()

    async def _run_once(self) -> float:
        """Runs the body once, and returns the delay before the next run.

        A `CancelledError` from the body counts as a failure, unless the loop's own task is being
        cancelled.
        """
        deadline = asyncio.timeout(self._run_deadline_s)
        try:
            async with deadline:
                await self._body()
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is not None and task.cancelling() > 0:
                raise
            return self._failed(error)
        except Exception as error:
            overdue = deadline.expired() and isinstance(error, TimeoutError)
            return self._failed(self._deadline_error(error) if overdue else error)
        self._last_success_s = time.monotonic()
        if self.failures_in_a_row:
            logger.info("loop_recovered", loop=self.name, failures=self.failures_in_a_row)
        self.failures_in_a_row = 0
        return self._interval_s

    def _deadline_error(self, error: Exception) -> DeadlineExceededError:
        # The cause holds the cancelled run's traceback.
        where = innermost_frame(error.__cause__ or error)
        return DeadlineExceededError(f"a run took over {self._run_deadline_s:g} s while in {where}")

    def _failed(self, error: BaseException) -> float:
        """Counts and logs a failed run, and returns the backoff before the next one."""
        self.failures_in_a_row += 1
        pause_s = self._backoff.delay_s(self.failures_in_a_row)
        _FAILURES.add(1, {semconv.LOOP.key: self.name})
        logger.warning(
            "loop_failed",
            loop=self.name,
            failures=self.failures_in_a_row,
            retry_in_s=round(pause_s, 3),
            since_success_s=round(self.seconds_since_success(), 3),
            error=str(error),
            # Expected errors are logged as one line, without a traceback.
            exc_info=None if isinstance(error, AquiferError) else error,
        )
        return pause_s
