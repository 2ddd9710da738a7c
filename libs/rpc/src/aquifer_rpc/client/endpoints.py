"""Endpoint ordering and failover of a channel."""

import hashlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import grpc.aio

START_S: Final = 120.0
"""How long a service that has never answered a channel is taken to be starting."""


@dataclass(slots=True, weakref_slot=True, kw_only=True, eq=False)
class Endpoint:
    """One address; `down_until_s` is in the past while it is available."""

    target: str
    channel: grpc.aio.Channel = field(repr=False)
    down_until_s: float = 0.0
    _calls: set[Any] = field(default_factory=set, repr=False)

    @property
    def in_flight(self) -> int:
        """Number of calls that have not ended."""
        return len(self._calls)

    def track(self, call: Any) -> None:
        """Count a call as in flight until it ends."""
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)


class Endpoints:
    """Orders endpoints, available ones first.

    Calls with an affinity key see the endpoints in the order of a rendezvous hash, so that one key goes to one endpoint, and only
    the keys of an endpoint that is gone move. Calls without one go round robin.
    """

    def __init__(self, endpoints: Sequence[Endpoint], *, down_s: float) -> None:
        self._endpoints = tuple(endpoints)
        self._down_s = down_s
        self._next = 0
        self._awaited_until_s = time.monotonic() + START_S

    @property
    def may_be_starting(self) -> bool:
        """Whether the channel is new, and no call on it has succeeded."""
        return time.monotonic() < self._awaited_until_s

    def __len__(self) -> int:
        return len(self._endpoints)

    def __iter__(self) -> Iterator[Endpoint]:
        return iter(self._endpoints)

    def replace(self, endpoints: Sequence[Endpoint]) -> None:
        """Choose among these endpoints from now on."""
        self._endpoints = tuple(endpoints)

    def order(self, affinity: bytes | None = None) -> list[Endpoint]:
        """Every endpoint once, in the order to try."""
        if len(self._endpoints) == 1:
            return [self._endpoints[0]]
        if affinity is None:
            self._next = (self._next + 1) % len(self._endpoints)
            ordered = [*self._endpoints[self._next :], *self._endpoints[: self._next]]
        else:
            key = affinity
            ordered = sorted(self._endpoints, key=lambda endpoint: _weight(endpoint.target, key))
        now_s = time.monotonic()
        return sorted(ordered, key=lambda endpoint: endpoint.down_until_s > now_s)

    def mark_down(self, endpoint: Endpoint) -> None:
        """Marks an endpoint as unavailable, so that it is tried last for a while."""
        endpoint.down_until_s = time.monotonic() + self._down_s

    def mark_up(self, endpoint: Endpoint) -> None:
        """Marks an endpoint as available."""
        endpoint.down_until_s = self._awaited_until_s = 0.0


def _weight(target: str, key: bytes) -> bytes:
    return hashlib.blake2b(target.encode() + b"\0" + key, digest_size=8).digest()
