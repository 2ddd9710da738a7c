"""Notifies waiters when a log advances."""

import asyncio
from collections.abc import Callable


class LogWaiters:
    """Callbacks to run after every move of a log's offsets."""

    __slots__ = ("_callbacks", "_once")

    def __init__(self) -> None:
        self._callbacks: dict[int, Callable[[], None]] = {}
        self._once: list[Callable[[], None]] = []

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Adds a callback and returns an idempotent unsubscribe function."""
        # One callback may be subscribed twice, so the key is the id of a new object. `unsubscribe`
        # refers to that object, which keeps its id from being reused by a later subscription.
        entry = [callback]
        key = id(entry)
        self._callbacks[key] = callback

        def unsubscribe() -> None:
            entry.clear()
            self._callbacks.pop(key, None)

        return unsubscribe

    def on_next_change(self, callback: Callable[[], None]) -> None:
        """Calls back once, at the next `wake` or `note_change`. Further appends then cost nothing."""
        self._once.append(callback)

    def note_change(self) -> None:
        """Runs the callbacks of `on_next_change`, for a change that no reader waits for."""
        callbacks, self._once = self._once, []
        for callback in callbacks:
            callback()

    def wake(self) -> None:
        """Runs every callback."""
        if self._once:
            self.note_change()
        if self._callbacks:
            for callback in tuple(self._callbacks.values()):
                callback()

    async def wait_until(self, reached: Callable[[], bool]) -> None:
        """Returns once a condition on the log holds; checked whenever an offset changes."""
        if reached():
            return
        event = asyncio.Event()
        unsubscribe = self.subscribe(event.set)
        try:
            while not reached():
                event.clear()
                await event.wait()
        finally:
            unsubscribe()
