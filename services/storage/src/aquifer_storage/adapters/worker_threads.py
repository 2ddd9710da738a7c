"""Blocking calls in a pool of threads, with the caller's trace context."""

import asyncio
import contextvars
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from aquifer_core.concurrency.shielding import shielded

from aquifer_storage.adapters.interruption import CURRENT, Interruption


class WorkerThreads:
    """A thread pool for blocking calls; each call needs its own timeout."""

    def __init__(self, count: int, name: str) -> None:
        self._pool = ThreadPoolExecutor(count, thread_name_prefix=name)

    async def run[**P, T](self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Runs a blocking call in a thread and returns its result.

        If the task is cancelled while the call runs, any request that the call is sending is
        interrupted. The task then waits for the call to end, so that the resources which the call
        uses stay valid.
        """
        context, interruption = contextvars.copy_context(), Interruption()
        context.run(CURRENT.set, interruption)
        work = self._pool.submit(lambda: context.run(call, *args, **kwargs))
        future = asyncio.wrap_future(work)
        try:
            return await shielded(future)
        except asyncio.CancelledError:
            # No caller is left to receive the call's error, so keep asyncio from logging it.
            future.add_done_callback(lambda done: done.cancelled() or done.exception())
            has_started = not work.cancel()
            if has_started:
                interruption.trigger()
                await asyncio.wait([future])
            raise

    def close(self) -> None:
        """Let the calls in progress end by themselves and take no more. Idempotent."""
        self._pool.shutdown(wait=False, cancel_futures=True)
