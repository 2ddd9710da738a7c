"""A Kafka listener: its connections and their workers."""

import asyncio
import ssl
import time
from collections.abc import Callable
from typing import Final, Self

import structlog
from aquifer_core.bounds.connections import REQUEST_STALL
from aquifer_core.concurrency.task_owner import TaskOwner

from aquifer_broker.protocol.channel import Dispatch, KafkaChannel
from aquifer_broker.protocol.client import MAX_PENDING_WEIGHT, Client
from aquifer_broker.protocol.listener.acceptor import Acceptor
from aquifer_broker.protocol.listener.admission import Admission, ConnectionLimits
from aquifer_broker.protocol.request_budget import RequestBudget
from aquifer_broker.protocol.write_turns import WriteScheduler

logger = structlog.get_logger(__name__)

_LOGIN_REQUESTS_PER_ITERATION: Final = 64
"""This limit ensures that unauthenticated clients who all send at once cannot keep the event loop for seconds."""


class KafkaServer:
    """Accepts connections of one listener; an async context manager.

    Leaving it stops accepting, lets requests in progress finish for `drain_timeout_s` and closes
    all connections.
    """

    def __init__(
        self,
        dispatch: Dispatch,
        *,
        listener: str,
        host: str,
        port: int,
        max_request_bytes: int,
        request_budget: RequestBudget,
        max_idle_s: float = 600.0,
        max_stall_s: float = REQUEST_STALL.most,
        drain_timeout_s: float = 5.0,
        ssl_context: ssl.SSLContext | None = None,
        identify: Callable[[Client, bytes | None], None] = lambda _client, _certificate: None,
        max_login_bytes: int = 16_384,
        login_timeout_s: float = 15.0,
        admission: Admission | None = None,
        has_sasl: bool = False,
    ) -> None:
        """Does not listen before the context is entered.

        Args:
            max_stall_s: How long a stalled request may hold memory that other requests wait for.
            identify: Called with each new connection's client, and its TLS certificate if any.
            max_login_bytes: The size limit of a request before its client has authenticated.
            admission: Limits connections. All listeners of a broker share one.
        """
        self.admission = admission or Admission(ConnectionLimits())
        self.dispatch = dispatch
        self.identify = identify
        self.max_login_bytes = max_login_bytes
        self.login_timeout_s = login_timeout_s
        self.login_gate = asyncio.Semaphore(_LOGIN_REQUESTS_PER_ITERATION)
        self.turns = WriteScheduler()  # Connections take turns at writing large responses.
        self.listener = listener
        self.max_request_bytes = max_request_bytes
        self.budget = request_budget
        self.draining = False
        self._host = host
        self._port = port
        self._max_idle_s = max_idle_s
        self._max_stall_s = max_stall_s
        self._drain_timeout_s = drain_timeout_s
        self._connections: set[KafkaChannel] = set()
        self._workers = TaskOwner()
        self._acceptor = Acceptor(
            listener,
            self.admission,
            lambda slot: KafkaChannel(self, slot, MAX_PENDING_WEIGHT),
            ssl_context=ssl_context,
            handshake_timeout_s=login_timeout_s,
            has_sasl=has_sasl,
        )

    @property
    def port(self) -> int:
        """The bound port."""
        return self._acceptor.port

    def client_connections(self) -> list[KafkaChannel]:
        """The open connections, except those of followers."""
        return [connection for connection in self._connections if not connection.client.is_broker]

    async def __aenter__(self) -> Self:
        await self._acceptor.start(self._host, self._port)
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.draining = True
        await self._acceptor.stop()
        for connection in tuple(self._connections):
            connection.drain()
        await self._workers.drain(self._drain_timeout_s)
        await self._workers.cancel()
        for connection in tuple(self._connections):
            connection.abort()
        # Transports close their sockets in a later iteration.
        await asyncio.sleep(0.001)

    async def close_idle(self) -> None:
        """Closes connections that are stalled, or have had no traffic for `connections.max.idle.ms`.

        It is called periodically.
        """
        await self.close_stalled()
        oldest_s = time.monotonic() - self._max_idle_s
        for connection in tuple(self._connections):
            if connection.is_idle_since(oldest_s):
                connection.abort()

    async def close_stalled(self) -> None:
        """Frees request memory if some requests are waiting for it. It is called periodically.

        A connection is closed if its incomplete request holds such memory, and has made no progress
        for `max_stall_s`. A long poll is answered early if its request is large.
        """
        if not self.budget.waiting:
            return
        oldest_s = time.monotonic() - self._max_stall_s
        for connection in tuple(self._connections):
            if connection.holds_up_others_since(oldest_s):
                logger.warning(
                    "client_stalled",
                    listener=self.listener,
                    client=connection.host,
                    error=f"{REQUEST_STALL.name}. {REQUEST_STALL.remedy}",
                )
                connection.abort()
            else:
                connection.end_large_long_poll(oldest_s)

    def adopt(self, connection: KafkaChannel) -> None:
        """Starts the worker of a new connection."""
        self._connections.add(connection)
        if self.draining:
            connection.abort()
            return
        self._workers.start(connection.serve())

    def forget(self, connection: KafkaChannel) -> None:
        """Removes a closed connection; its worker first finishes the requests already received."""
        self._connections.discard(connection)
