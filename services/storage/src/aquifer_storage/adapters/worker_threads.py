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
        """Run a call in a thread and return what it returns.

        Cancellation stops a request that the call is sending, and waits for the call, so that its resources stay valid.
        """
        context, interruption = contextvars.copy_context(), Interruption()
        context.run(CURRENT.set, interruption)
        work = self._pool.submit(lambda: context.run(call, *args, **kwargs))
        future = asyncio.wrap_future(work)
        try:
            return await shielded(future)
        except asyncio.CancelledError:
            # No caller is left to receive the error.
            future.add_done_callback(lambda done: done.cancelled() or done.exception())
            if not work.cancel():
                interruption.trigger()
                await asyncio.wait([future])
            raise

    def close(self) -> None:
        """Let the calls in progress end by themselves and take no more. Idempotent."""
        self._pool.shutdown(wait=False, cancel_futures=True)
