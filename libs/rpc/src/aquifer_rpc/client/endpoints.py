"""Tracks the health of a service's replicas (instances), and orders them for each call.

A *probe* is a background health check of one replica.
"""

import asyncio
import hashlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from math import inf
from typing import Any, Final

import grpc.aio
import structlog

logger = structlog.get_logger(__name__)

START_S: Final = 120.0
"""How long a service that has never answered a channel is taken to be starting."""
_MAX_HOLD_S: Final = 30.0
_RELAPSE_WINDOW_S: Final = 60.0


class Health(IntEnum):
    """What is known of a replica, from the best to the worst.

    A replica starts as DOUBTFUL. A failed call or probe *marks it down* to the state that describes
    the failure, and begins a *hold*. A successful probe makes the replica DOUBTFUL during the hold
    and WORKING after it; a sole replica becomes WORKING at once. If a replica fails again within a
    minute of the hold's end, its next hold is twice as long, up to 30 seconds. The hold keeps calls
    away from a replica that works only now and then. The cost is that a replica which has really
    recovered ranks below the working ones until its hold ends.
    """

    WORKING = 0
    DOUBTFUL = 1
    """It has not been probed yet, has let a call time out, or has only just recovered."""
    NOT_SERVING = 2
    """It is starting or draining."""
    TROUBLED = 3
    """It says that it cannot use one of its dependencies."""
    REFUSING = 4
    """No connection can be made."""
    SILENT = 5
    """A probe has got neither an answer nor an error."""


@dataclass(slots=True, weakref_slot=True, kw_only=True, eq=False)
class Endpoint:
    """One address of a service, and the calls in flight to it. Times are by `time.monotonic`.

    Attributes:
        authority: The `host:port` from which the address was resolved, if any.
        cause: Why the endpoint was last marked down.
        down_until_s: The end of the *hold*, the period after a failure in which a successful probe
            makes the endpoint only `DOUBTFUL`.
        hold_s: The length of the hold, which doubles if the endpoint fails again soon afterwards.
        heard_s: When the endpoint last responded to a call.
        probed_s: When its last probe ended.
        slow_s: When it last answered a probe late. For a while after that, it has `slowness` times
            as long to answer.
        stalled_s: When it last reported an overdue write as its only trouble.
        examination: The task that is probing it. The endpoint's channel must stay open meanwhile.
    """

    target: str
    channel: grpc.aio.Channel = field(repr=False)
    authority: str | None = None
    zone: str = ""
    health: Health = Health.DOUBTFUL
    cause: str = ""
    down_until_s: float = -inf
    hold_s: float = 0.0
    heard_s: float = -inf
    probed_s: float = -inf
    slow_s: float = -inf
    slowness: int = 1
    stalled_s: float = -inf
    examination: asyncio.Task[None] | None = None
    _started_s: dict[Any, float] = field(default_factory=dict, repr=False)

    @property
    def in_flight(self) -> int:
        """Number of calls that have not ended."""
        return len(self._started_s)

    @property
    def is_avoided(self) -> bool:
        """Whether it has failed, and is not yet known to work again."""
        return self.health is not Health.WORKING and self.hold_s > 0

    @property
    def holds_calls(self) -> bool:
        """Whether a call there would probably wait until its deadline."""
        return self.health in (Health.TROUBLED, Health.SILENT)

    @property
    def awaited_since_s(self) -> float:
        """When the oldest call in flight began; infinite without one."""
        return next(iter(self._started_s.values()), inf)

    def track(self, call: Any) -> None:
        """Counts a call as in flight until it ends."""
        self._started_s[call] = time.monotonic()
        call.add_done_callback(lambda ended: self._started_s.pop(ended, None))

    def abandon_calls(self) -> None:
        """Ends the calls in flight as if their connection were lost. The server may still carry them out."""
        for call in list(self._started_s):
            call.cancel()


class Endpoints:
    """Orders endpoints by their health, and puts those of the caller's zone first among equals.

    Calls with an affinity key see the endpoints in the order of a rendezvous hash, so that one key
    goes to one endpoint, and only the keys of an endpoint that is gone move. Calls without a key go
    round robin. No endpoint is left out, so a wrong judgement never fails a call that has nowhere
    better to go.

    An endpoint that fails is *marked down*, which begins a *hold* of `hold_s` seconds, at least
    `down_s`. While the hold lasts, even a successful probe leaves the endpoint behind the working
    ones.
    """

    def __init__(self, endpoints: Sequence[Endpoint], *, down_s: float, zone: str = "") -> None:
        self._endpoints = tuple(endpoints)
        self._down_s = down_s
        self._zone = zone
        self._turn = 0
        self._may_be_starting_until_s = time.monotonic() + START_S

    @property
    def may_be_starting(self) -> bool:
        """Whether the channel is new, and no call on it has succeeded."""
        return time.monotonic() < self._may_be_starting_until_s

    @property
    def best_health(self) -> Health:
        """The health of the endpoint that a call would try first."""
        return min((endpoint.health for endpoint in self._endpoints), default=Health.REFUSING)

    def __len__(self) -> int:
        return len(self._endpoints)

    def __iter__(self) -> Iterator[Endpoint]:
        return iter(self._endpoints)

    def replace(self, endpoints: Sequence[Endpoint]) -> None:
        """Replaces the endpoints among which calls choose."""
        self._endpoints = tuple(endpoints)

    def order(self, affinity: bytes | None = None) -> list[Endpoint]:
        """Returns all endpoints, in the order in which a call should try them."""
        endpoints = self._endpoints
        if len(endpoints) == 1:
            return [endpoints[0]]
        if affinity is not None:
            return sorted(
                endpoints,
                key=lambda endpoint: (self._rank(endpoint), _weight(endpoint.target, affinity)),
            )
        # Without a key, the endpoints that share the best rank take turns at being first.
        ranked = sorted(endpoints, key=self._rank)
        best_count = sum(self._rank(endpoint) == self._rank(ranked[0]) for endpoint in ranked)
        self._turn += 1
        first = self._turn % best_count
        best, others = ranked[:best_count], ranked[best_count:]
        return [*best[first:], *best[:first], *others]

    def heard(self, endpoint: Endpoint) -> None:
        """Notes a response to a call. The endpoint's health stays, because only a probe improves it."""
        endpoint.heard_s, self._may_be_starting_until_s = time.monotonic(), -inf

    def mark_down(
        self, endpoint: Endpoint, health: Health = Health.REFUSING, cause: str = ""
    ) -> None:
        """Records a failure, so that calls avoid the endpoint until `mark_up`, and for `down_s` at least.

        If a working endpoint fails again soon after its last hold, the hold doubles, up to
        `_MAX_HOLD_S`.
        """
        now_s = time.monotonic()
        if endpoint.health is Health.WORKING:
            is_relapse = now_s - endpoint.down_until_s < _RELAPSE_WINDOW_S
            endpoint.hold_s = min(2 * endpoint.hold_s, _MAX_HOLD_S) if is_relapse else 0.0
            if len(self) > 1:
                logger.warning("replica_avoided", address=endpoint.target, cause=cause)
        endpoint.hold_s = max(endpoint.hold_s, self._down_s)
        endpoint.health, endpoint.cause = health, cause
        endpoint.down_until_s = now_s + endpoint.hold_s

    def mark_up(self, endpoint: Endpoint) -> None:
        """Records a successful probe, which makes the endpoint `WORKING`.

        During its hold, an endpoint becomes only `DOUBTFUL`, unless it is the only endpoint.
        """
        has_others = len(self) > 1
        if has_others and time.monotonic() < endpoint.down_until_s:
            endpoint.health = Health.DOUBTFUL
            return
        if has_others and endpoint.is_avoided:
            logger.info("replica_used_again", address=endpoint.target)
        endpoint.health = Health.WORKING

    def _rank(self, endpoint: Endpoint) -> tuple[Health, bool]:
        return endpoint.health, bool(self._zone) and endpoint.zone != self._zone


def _weight(target: str, key: bytes) -> bytes:
    return hashlib.blake2b(target.encode() + b"\0" + key, digest_size=8).digest()
