"""Asks the kernel whether bytes move on this process's connections to an address.

gRPC shows only whole messages, and one of those can take many seconds on a narrow link. Only Linux
has the counters. Elsewhere, and through an HTTP proxy, nothing seems to move.
"""

import asyncio
import os
import socket
import struct
import time
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from math import inf
from typing import Final, NamedTuple

_DESCRIPTORS: Final = "/proc/self/fd"
_DESCRIPTORS_PER_STEP: Final = 500
_TCP_INFO: Final = struct.Struct("=44xI4xI64xQQ8xI52xQQ")
"""The fields of `struct tcp_info` that `_Counters` has."""
_MIN_RECEIVED_BYTES: Final = 1024
"""Less may be the pings and window updates that gRPC sends even for a process that hangs."""
_REPLY_MS: Final = 100
"""What is sent this soon after something has arrived may only be the reply to a ping."""


class _Counters(NamedTuple):
    """The state of one TCP connection."""

    sent_ago_ms: int
    received_ago_ms: int
    acknowledged_bytes: int
    received_bytes: int
    unsent_bytes: int
    sent_bytes: int
    resent_bytes: int

    def has_moved_since(self, before: _Counters) -> bool:
        """Whether the connection has received data since `before`, or is still draining a backlog.

        It is draining if the peer has acknowledged more bytes, but not yet all that were written.
        If all are acknowledged, that proves nothing: even a frozen peer's kernel accepts a small
        request at once.
        """
        # All bytes that this process had written to the socket at the time of `before`.
        written_bytes = before.sent_bytes - before.resent_bytes + before.unsent_bytes
        is_draining = before.acknowledged_bytes < self.acknowledged_bytes < written_bytes
        return is_draining or self.received_bytes - before.received_bytes >= _MIN_RECEIVED_BYTES

    def is_unanswered(self, for_s: float) -> bool:
        """Whether nothing has arrived for `for_s`, although something was sent in the meantime."""
        return self.received_ago_ms >= max(1000 * for_s, self.sent_ago_ms + _REPLY_MS)


class Traffic:
    """Watches the TCP connections to one address while a health probe waits for its answer.

    Run `find` once, and then call `is_moving` at short intervals.
    """

    def __init__(self, target: str) -> None:
        host, _, self._port = target.rpartition(":")
        self._host = _address(host.strip("[]"))
        # By file descriptor: each connection's last counters, and when it last moved data.
        self._counters: dict[int, _Counters] = {}
        self._moved_s: dict[int, float] = {}

    async def find(self) -> None:
        """Finds the connections to the address among the process's open files.

        It yields to the event loop in between, because a broker may have very many open files.
        """
        with suppress(OSError), os.scandir(_DESCRIPTORS) as entries:
            for number, entry in enumerate(entries, 1):
                descriptor = int(entry.name)
                if counters := self._read(descriptor):
                    self._counters[descriptor] = counters
                if number % _DESCRIPTORS_PER_STEP == 0:
                    await asyncio.sleep(0)

    def is_moving(self, within_s: float) -> bool:
        """Rereads the counters, and returns whether a connection has moved data in the last `within_s`.

        gRPC does not tell which connection a channel uses. So if any motionless connection is
        waiting for an answer, it may be the probe's connection, and the result is False.
        """
        now_s, earlier, self._counters = time.monotonic(), self._counters, {}
        for descriptor, before in earlier.items():
            if counters := self._read(descriptor):
                self._counters[descriptor] = counters
                if counters.has_moved_since(before):
                    self._moved_s[descriptor] = now_s
        motionless = [
            counters
            for descriptor, counters in self._counters.items()
            if self._moved_s.get(descriptor, -inf) <= now_s - within_s
        ]
        has_moved = len(motionless) < len(self._counters)
        return has_moved and not any(counters.is_unanswered(within_s) for counters in motionless)

    def _read(self, descriptor: int) -> _Counters | None:
        """Returns a descriptor's TCP counters, or None unless it is a connection to the address.

        The descriptor is only borrowed, and its owner may close it at any time.
        """
        with suppress(OSError, struct.error):
            # With SOCK_NONBLOCK, Python does not change the descriptor's blocking mode. AF_INET6
            # also works for IPv4, because the family only sizes the buffer for the peer's address.
            kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
            borrowed = socket.socket(socket.AF_INET6, kind, 0, descriptor)
            try:
                if self._is_target(borrowed.getpeername()):
                    raw = borrowed.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
                    return _Counters(*_TCP_INFO.unpack(raw))
            finally:
                borrowed.detach()  # Otherwise Python would close the descriptor.
        return None

    def _is_target(self, peer: object) -> bool:
        """Whether a socket's peer address is the target.

        If the target is a DNS name, which gRPC resolves by itself, only the port is compared.
        """
        match peer:
            case (str(host), int(port), *_):
                # `_host` is None for a DNS name.
                return str(port) == self._port and self._host in (None, _address(host))
        return False


def _address(host: str) -> IPv4Address | IPv6Address | None:
    """Returns the host as an IP address, with an IPv4-mapped one as IPv4. Returns None for a name."""
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
