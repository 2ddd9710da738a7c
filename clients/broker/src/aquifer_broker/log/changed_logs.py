"""Collects the logs that have changed, so that periodic work skips the idle ones."""

from functools import partial

from aquifer_broker.log.waiters import LogWaiters


class ChangedLogs[K]:
    """The keys of the watched logs that have changed since they were last taken.

    A busy log costs one callback per `take`.
    """

    def __init__(self) -> None:
        self._watched: dict[K, LogWaiters] = {}
        self._changed: dict[K, None] = {}
        # The logs that will call `_on_change` at their next change.
        self._armed: set[LogWaiters] = set()

    def __len__(self) -> int:
        return len(self._changed)

    def watch(self, key: K, waiters: LogWaiters) -> None:
        """Watches a log, which counts as changed. Idempotent."""
        if self._watched.get(key) is not waiters:
            self.forget(key)
            self._watched[key] = waiters
        self._changed[key] = None

    def forget(self, key: K) -> None:
        """Stops watching a log. Idempotent."""
        if (waiters := self._watched.pop(key, None)) is not None:
            self._armed.discard(waiters)
            self._changed.pop(key, None)

    def mark(self, key: K) -> None:
        """Counts a log as changed, if it is watched."""
        if key in self._watched:
            self._changed[key] = None

    def peek(self) -> list[K]:
        """Returns the changed logs without taking them. Other threads may call it."""
        return list(self._changed)

    def take(self) -> list[K]:
        """Returns the keys of the changed logs, and resets them to unchanged.

        Each of those logs gets a one-time callback, so that the next call returns it if it changes
        again.
        """
        changed, self._changed = list(self._changed), {}
        for key in changed:
            if (waiters := self._watched[key]) not in self._armed:
                self._armed.add(waiters)
                waiters.on_next_change(partial(self._on_change, key, waiters))
        return changed

    def _on_change(self, key: K, waiters: LogWaiters) -> None:
        self._armed.discard(waiters)
        self.mark(key)
