"""Tracks when produce requests and local fetches were last served."""

import time
from collections.abc import Callable
from typing import Final

from aquifer_broker.protocol.client import Client

_CATCHING_UP_S: Final = 10.0


class HotTraffic:
    """Latency-sensitive clients: producers, and local readers without a recent remote read.

    A consumer catching up on many partitions alternates between local and remote reads, and must
    not throttle itself. It would lose a third of its speed in the setting of the benchmark
    `far.cold_64p`, once two of the partitions are local.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._last_s = float("-inf")

    def seen(self) -> None:
        """Records were appended, or read from a local log."""
        self._last_s = self._now_s()

    def fetched(self, client: Client, *, local: bool, remote: bool) -> None:
        """A client gets local records, or waits for remote ones, or both."""
        if remote:
            client.remote_until_s = self._now_s() + _CATCHING_UP_S
        elif local and self._now_s() >= client.remote_until_s:
            self.seen()

    def is_within(self, seconds: float) -> bool:
        """Whether there was traffic within the given time."""
        return self._now_s() - self._last_s <= seconds
