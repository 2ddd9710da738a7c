"""Client identity and reply types of a connection."""

import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

ANONYMOUS: Final = "User:ANONYMOUS"


MAX_PENDING_WEIGHT: Final = 4096
"""A connection starts no request while its unsent responses weigh this much."""
DEFAULT_WEIGHT: Final = 64
BACKLOG_GRACE_S: Final = 5.0
"""Some consumers close their connection without waiting for their last commits."""


class Authentication(Protocol):
    """The server's side of one SASL exchange.

    Attributes:
        user: The claimed name. It is proven once `is_complete`.
        is_raw: Tokens come without Kafka's request header, as after SaslHandshake v0.
        expires_s: When the credential ends, in seconds since the epoch; infinite for a password.
        refusal: Why the exchange is bound to fail, if the mechanism has one more round to say so.
    """

    mechanism: str
    user: str
    is_raw: bool
    is_complete: bool
    expires_s: float
    refusal: str | None

    async def step(self, token: bytes) -> bytes | None:
        """The response to a token; None if authentication failed.

        Raises:
            InvalidRequestError: It failed, and the text says why.
            UnavailableError: The token cannot be judged now.
        """


class Route(NamedTuple):
    """How a producer is routed for a coordinated partition: whether Metadata sends it here in a
    leader epoch, and until which monotonic time it is refused.
    """

    leader_epoch: int
    is_here: bool
    refused_until_s: float = 0.0


class Referral(NamedTuple):
    """The last fetch that sent a consumer to a read replica which Metadata omits, its monotonic
    time, and how many did in a row.
    """

    correlation_id: int
    time_s: float
    attempts: int


class Client:
    """The client of a connection.

    Attributes:
        failed_fetches: consecutive fetches that failed or were throttled without records.
        gone: the connection is closed.
        dropped_requests: consecutive requests that were dropped because it `is_abandoned`.
        hung_up_s: monotonic time at which a response first found that the client had hung up.
        long_polls_ended: long polls should return now, because the client disconnected, the broker is
            stopping, or others wait for the memory of this request.
        is_broker: another broker has authenticated itself on this connection.
        asked_versions: it has sent ApiVersions on this connection.
        may_pause: a throttle time would delay nothing but diskless batches, and cause no warning.
        redirected: the partitions for which its last fetch without a leader epoch got another read replica.
        referrals: when it was last sent to a read replica that is not listed, by partition.
        positions: what it has asked of the partitions of a read replica.
        routes: how its producer was routed, by coordinated partition.
        principal: None until the client has authenticated.
        sasl: the authentication in progress.
        expires_s: monotonic time by which the client must authenticate again.
        is_rejected: authentication failed; the connection closes after the current response.
        muted_until_s: monotonic time before which the connection starts no request, because of a quota.
        remote_until_s: until then, its local reads count as part of a cold read.
    """

    __slots__ = (
        "_watchers",
        "asked_versions",
        "dropped_requests",
        "expires_s",
        "failed_fetches",
        "gone",
        "host",
        "hung_up_s",
        "is_broker",
        "is_rejected",
        "listener",
        "long_polls_ended",
        "may_pause",
        "muted_until_s",
        "port",
        "positions",
        "principal",
        "redirected",
        "referrals",
        "remote_until_s",
        "routes",
        "sasl",
    )

    def __init__(self, *, host: str, port: int, listener: str) -> None:
        self.host = host
        self.port = port
        self.listener = listener
        self.principal: str | None = ANONYMOUS
        self.sasl: Authentication | None = None
        self.expires_s = math.inf
        self.is_rejected = False
        self.gone = False
        self.hung_up_s: float | None = None
        self.dropped_requests = self.failed_fetches = 0
        self.is_broker = False
        self.asked_versions = False
        self.may_pause = True
        self.redirected: set[object] = set()
        self.referrals: dict[object, Referral] = {}
        self.positions: dict[object, Any] = {}
        self.routes: dict[tuple[bytes, int], Route] = {}
        self.long_polls_ended = False
        self.muted_until_s = 0.0
        self.remote_until_s = float("-inf")
        self._watchers: dict[Callable[[], None], None] = {}

    @property
    def is_authenticated(self) -> bool:
        """Whether requests other than those of SASL may be served."""
        return (
            self.principal is not None and self.sasl is None and time.monotonic() < self.expires_s
        )

    @property
    def is_abandoned(self) -> bool:
        """Whether the client hung up so long ago that its backlog is dropped."""
        return self.hung_up_s is not None and time.monotonic() >= self.hung_up_s + BACKLOG_GRACE_S

    def watch(self, watcher: Callable[[], None]) -> Callable[[], None]:
        """Registers a callback for when long polls should end early, and returns a function that removes it."""
        self._watchers[watcher] = None
        return lambda: self._watchers.pop(watcher, None)

    def end_long_polls(self) -> None:
        """Makes the client's long polls return now."""
        self.long_polls_ended = True
        for watcher in tuple(self._watchers):
            watcher()

    def leave(self) -> None:
        """Marks the connection as closed, which also ends its long polls."""
        self.gone = True
        self.end_long_polls()


@dataclass(frozen=True, slots=True)
class Deferred[T]:
    """The result of a request whose ordered part is done, so that the connection's next request of
    the same API may start.

    `complete` is awaited once all earlier responses are sent. It must only wait for work that is
    already running, and have a deadline. A small response may have a lower `weight`, at least 1, so
    that more requests can be in flight.
    """

    complete: Callable[[], Awaitable[T]]
    weight: int = DEFAULT_WEIGHT

    def then[U](self, convert: Callable[[T], U]) -> Deferred[U]:
        """The same wait, with its result converted."""

        async def converted() -> U:
            return convert(await self.complete())

        return Deferred(converted, self.weight)


@dataclass(frozen=True, slots=True)
class Reply:
    """Buffers to send in order; `sent` is called when they are written or the connection fails."""

    buffers: list[bytes | bytearray | memoryview]
    sent: Callable[[], None] | None = None
