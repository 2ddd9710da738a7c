"""Bounded LRU cache with single-flight loading."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable

from cachetools import LRUCache

from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import RemoteStorageUnavailableError


def _one(value: object) -> int:
    return 1


class LoadingCache[Key: Hashable, Value]:
    """An LRU cache bounded by total weight.

    A load continues if its caller is cancelled. A failure reaches all waiters and is not cached.
    """

    def __init__(self, capacity: int, weigh: Callable[[Value], int] = _one) -> None:
        capacity = max(capacity, 1)
        # `LRUCache` refuses a value that is heavier than its capacity. The weight is therefore
        # capped, so that such a value is cached and evicts all others.
        self._values: LRUCache[Key, Value] = LRUCache(
            capacity, lambda value: min(weigh(value), capacity)
        )
        self._loads: dict[Key, asyncio.Future[Value]] = {}  # The loads in progress.
        self._tasks = TaskOwner()

    async def get(self, key: Key, load: Callable[[], Awaitable[Value]]) -> Value:
        """Return the value of a key, loading it on a miss.

        Raises:
            Exception: the load failed.
        """
        if key in self._values:
            return self._values[key]
        return await shielded(self._loading(key, load))

    def __contains__(self, key: Key) -> bool:
        return key in self._values or key in self._loads

    def peek(self, key: Key) -> Value | None:
        """Return a value only if it is loaded."""
        return self._values.get(key)

    def prefetch(self, key: Key, load: Callable[[], Awaitable[Value]]) -> None:
        """Start loading a missing value. A failure reaches only callers that wait in `get`."""
        if key not in self._values:
            self._loading(key, load)

    def _loading(self, key: Key, load: Callable[[], Awaitable[Value]]) -> asyncio.Future[Value]:
        """Returns the future of the key's load in progress, and starts a load if there is none."""
        future = self._loads.get(key)
        if future is None:
            future = asyncio.get_running_loop().create_future()
            self._loads[key] = future
            error_if_cancelled = RemoteStorageUnavailableError("the service is shutting down")
            self._tasks.start(
                self._load(key, future, load),
                if_cancelled=lambda: self._fail(key, future, error_if_cancelled),
            )
        return future

    def put(self, key: Key, value: Value) -> None:
        """Cache a value without loading it."""
        self._values[key] = value

    def forget(self, key: Key) -> None:
        """Drop a value; a load in progress is not kept either."""
        self._loads.pop(key, None)
        self._values.pop(key, None)

    async def close(self) -> None:
        """End the loads in progress."""
        await self._tasks.cancel()

    async def _load(
        self, key: Key, future: asyncio.Future[Value], load: Callable[[], Awaitable[Value]]
    ) -> None:
        """Runs a load, caches its value, and passes the value or the failure to `future`."""
        try:
            value = await load()
        except Exception as error:  # passed to all waiters
            self._fail(key, future, error)
        else:
            # The value is not cached if `forget` has dropped this load meanwhile.
            if self._loads.get(key) is future:
                del self._loads[key]
                self._values[key] = value
            future.set_result(value)

    def _fail(self, key: Key, future: asyncio.Future[Value], error: Exception) -> None:
        if self._loads.get(key) is future:
            del self._loads[key]
        if future.done():
            return
        future.set_exception(error)
        future.exception()  # mark as retrieved, in case there are no waiters
