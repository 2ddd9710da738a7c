"""Bounded thread pool for CPU-bound work that releases the GIL."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial


class CpuThreads:
    """Hashes, compresses and encrypts off the event loop, in at most `count` threads."""

    def __init__(self, count: int | None = None) -> None:
        self.count = count or os.cpu_count() or 1
        self._pool = ThreadPoolExecutor(self.count, thread_name_prefix="cpu")

    async def run[**P, T](self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a call in a thread. If cancelled, a running call completes and its result is discarded."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._pool, partial(call, *args, **kwargs))

    def close(self) -> None:
        """Stop accepting calls. Idempotent."""
        self._pool.shutdown(wait=False, cancel_futures=True)
