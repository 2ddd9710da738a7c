"""One lock for each key."""

import asyncio
from collections.abc import Hashable
from weakref import WeakValueDictionary


class KeyedLocks[Key: Hashable]:
    """Serializes work by key. A lock is discarded once nothing holds it or waits for it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[Key, asyncio.Lock] = WeakValueDictionary()

    def hold(self, key: Key) -> asyncio.Lock:
        """Returns the key's lock, for use in `async with`."""
        return self._locks.get(key) or self._locks.setdefault(key, asyncio.Lock())
