"""Connections to brokers. They are aiokafka's, which do TLS and SASL, and they carry kio's messages.

Import this module on use: kio and aiokafka would slow down the start of every command.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

from aiokafka import errors  # type: ignore[import-untyped]
from aiokafka.conn import AIOKafkaConnection, OAuthAuthenticator  # type: ignore[import-untyped]
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_rpc.process.silent_peers import end_when_silent

from aquifer_client.kafka.brokers import Address, UnreadableError, Untyped
from aquifer_client.kafka.messages import Request

CLOSED_ERRORS: Final = (ConnectionResetError, errors.KafkaConnectionError)
"""What a request raises if its connection has closed."""
CONNECTION_ERRORS: Final = (OSError, errors.KafkaError)
"""What connecting, logging in or sending may raise. `OSError` includes timeouts and the errors of TLS."""

_MAX_IDLE_MS: Final = 10_000
"""Idle connections are closed, because a proxy answers keepalive probes even for one that it has forgotten."""


class Connection(AIOKafkaConnection):  # type: ignore[misc]
    """A connection that closes when it is idle, or when the broker's host is silent.

    Attributes:
        token: The OAuth token that was current when the connection was opened, if its owner tracks tokens.
    """

    def __init__(self, address: Address, token: str | None, **options: Any) -> None:
        super().__init__(*address, max_idle_ms=_MAX_IDLE_MS, **options)
        self.token = token
        self._address = address

    async def connect(self) -> None:
        """Connects and logs in."""
        _, writer = await super().connect()
        end_when_silent(writer.get_extra_info("socket"))

    async def ask(
        self, request: str, fields: Mapping[str, Untyped], *, close_if_cancelled: bool = True
    ) -> Untyped:
        """Sends a request once, and returns the response.

        `request` and `fields` use kio's names, with mappings for nested entities.

        A broker answers in order, so later responses would wait behind one that has not come. A
        timeout therefore closes the connection, and so does a cancellation by default. Closing
        fails all requests in flight.

        Raises:
            UnsupportedError: The broker is too old.
            UnreadableError: The response cannot be parsed.
        """
        try:
            response = await self.send(Request(self._address, request, fields))
        except (TimeoutError, *CLOSED_ERRORS):
            self.close()
            raise
        except asyncio.CancelledError:
            if close_if_cancelled:
                self.close()
            raise
        if isinstance(response, UnreadableError):
            raise response
        return response

    def authenticator_oauth(self) -> _OAuthExchange:
        """Replaces aiokafka's OAUTHBEARER exchange."""
        return _OAuthExchange(sasl_oauth_token_provider=self._sasl_oauth_token_provider)


class ConnectionPool:
    """One connection per address, opened on first use and after a failure."""

    def __init__(
        self,
        security_arguments: Callable[[], Mapping[str, object]],
        *,
        client_id: str,
        request_timeout_s: float,
        connect_timeout_s: float | None,
    ) -> None:
        """`security_arguments` is called for each new connection, so it may return renewed certificates."""
        self._security_arguments = security_arguments
        self._client_id = client_id
        self._request_timeout_s = request_timeout_s
        self._connect_timeout_s = connect_timeout_s
        self._connections: dict[Address, Connection] = {}
        self._opening: KeyedLocks[Address] = KeyedLocks()

    def is_open(self, address: Address) -> bool:
        """Whether the pool has an open connection to the address."""
        return address in self._connections and bool(self._connections[address].connected())

    async def connection(self, address: Address, token: str | None = None) -> Connection:
        """Returns the open connection to an address, or opens one. Raises one of `CONNECTION_ERRORS` if that fails.

        aiokafka cannot re-authenticate, so a connection with a different OAuth `token` is replaced.
        """
        async with self._opening.hold(address):
            if self.is_open(address) and self._connections[address].token == token:
                return self._connections[address]
            if address in self._connections:
                self._connections.pop(address).close()
            connection = Connection(
                address,
                token,
                client_id=self._client_id,
                request_timeout_ms=1000 * self._request_timeout_s,
                **self._security_arguments(),
            )
            async with asyncio.timeout(self._connect_timeout_s):
                await connection.connect()
            self._connections[address] = connection
            return connection

    async def close(self) -> None:
        """Closes all connections."""
        if closing := [connection.close() for connection in self._connections.values()]:
            await asyncio.wait(closing, timeout=1.0)


class _OAuthExchange(OAuthAuthenticator):  # type: ignore[misc]
    """An OAUTHBEARER exchange that notices a refusal, which aiokafka's own mistakes for success.

    The broker sends its error only after the client has acknowledged the refusal with the byte 0x01
    (RFC 7628).
    """

    async def step(self, payload: bytes | None) -> Any:
        return (b"\x01", True) if payload else await super().step(payload)
