"""Bounds how long a TCP connection that is not gRPC's waits for a host that has vanished.

The peer's kernel answers keepalive probes, so a process that is only busy keeps its connections.
"""

import socket
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

PROBE_INTERVAL_S: Final = 1
PROBES: Final = 3
SILENCE_MS: Final = (1 + PROBES) * PROBE_INTERVAL_S * 1000
"""A connection ends after this long without a packet from its peer. It is shorter than any lease."""


def end_when_silent(
    connection: Any, *, interval_s: int = PROBE_INTERVAL_S, may_stall: bool = False
) -> None:
    """Makes the kernel probe a socket's peer, and end the connection after four silent intervals.

    The connection also ends if sent data stays unacknowledged for four intervals. Linux applies
    this second limit even if the peer is alive and has merely stopped reading. Pass `may_stall` to
    turn the second limit off. The caller then needs its own timeout for sending.
    """
    limit_ms = 0 if may_stall else (1 + PROBES) * interval_s * 1000
    for level, name, value in (
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", interval_s),
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", interval_s),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", PROBES),
        (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", limit_ms),
    ):
        # Only Linux has all options, and a transport that has just closed has no socket.
        with suppress(AttributeError, OSError):
            connection.setsockopt(level, getattr(socket, name), value)


class FailedAddresses:
    """Remembers failed attempts to connect, so that one silent address does not delay every
    connection. It is thread-safe.
    """

    def __init__(self, remember_s: float) -> None:
        self._remember_s = remember_s
        self._failed_s: dict[object, float] = {}
        self._lock = threading.Lock()

    def ordered[T](self, addresses: Iterable[T]) -> list[T]:
        """Returns the addresses with the failed ones at the end, and the latest failure last."""
        oldest_s = time.monotonic() - self._remember_s
        with self._lock:
            self._failed_s = {key: at_s for key, at_s in self._failed_s.items() if at_s > oldest_s}
            return sorted(addresses, key=lambda address: self._failed_s.get(address, oldest_s))

    @contextmanager
    def attempt(self, address: object) -> Iterator[None]:
        """Records a failure of the block.

        Cancellation counts, because a caller's deadline may be shorter than the attempt's.
        """
        try:
            yield
        except BaseException:
            with self._lock:
                self._failed_s[address] = time.monotonic()
            raise
