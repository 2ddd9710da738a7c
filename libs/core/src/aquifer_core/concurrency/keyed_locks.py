"""One lock for each key."""

import asyncio
from collections.abc import Hashable
from typing import Generic, TypeVar
from weakref import WeakValueDictionary

_Key = TypeVar("_Key", bound=Hashable)


class KeyedLocks(Generic[_Key]):
    """Serializes work by key. A lock is discarded once nothing holds it or waits for it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[_Key, asyncio.Lock] = WeakValueDictionary()

    def hold(self, key: _Key) -> asyncio.Lock:
        """Returns the key's lock, for use in `async with`."""
        return self._locks.get(key) or self._locks.setdefault(key, asyncio.Lock())
