"""The client with which a broker calls other brokers."""

import asyncio
import math
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import Any, Final, Protocol, cast

from aquifer_core.cluster_metadata.topology import BrokerInfo, Endpoint
from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_rpc.process.silent_peers import end_when_silent
from kio.schema.errors import ErrorCode
from opentelemetry import propagate, trace

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.peers.messages import REQUEST_HEADER, RESPONSE_HEADER, RequestKind
from aquifer_broker.protocol.codec import decode_response, encode_request
from aquifer_broker.protocol.framing import FrameDecoder, FrameTooLargeError
from aquifer_broker.protocol.versions import ApiKey

_TRACER: Final = trace.get_tracer("aquifer_broker")
_CONNECT_TIMEOUT_S: Final = 5.0
_MAX_IN_FLIGHT: Final = 64

SendRequest = Callable[[ApiKey, int, Mapping[str, Any]], Awaitable[Any]]


class LoginRefusedError(ConnectionError):
    """Two brokers disagree on the login between them."""


class Peer(Protocol):
    """One connection to a broker, opened on demand.

    Concurrent requests are pipelined in the order of the calls.

    Nothing is retried. Both methods raise `UnavailableError` when there is no response in time; the
    request may have taken effect.
    """

    async def request(self, api_key: ApiKey, version: int, values: Mapping[str, Any]) -> Any:
        """Sends a Kafka request, described as in `protocol.entities`; returns the kio response."""

    async def call(self, kind: RequestKind, payload: bytes) -> memoryview:
        """Sends an inter-broker request; returns the response's payload."""


class _Connection(asyncio.BufferedProtocol):
    """One socket to another broker, which matches responses to requests in the order sent.

    Attributes:
        login_due_s: The monotonic time from which it must log in before the next request.
    """

    def __init__(self, max_response_bytes: int) -> None:
        self.is_closed = False
        self.login_due_s = -math.inf
        self._decoder = FrameDecoder(max_response_bytes)
        # The correlation id and the future response of each unanswered request, oldest first.
        self._in_flight: deque[tuple[int, asyncio.Future[memoryview]]] = deque()
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        end_when_silent(transport.get_extra_info("socket"))

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_closed = True
        self._fail_requests(str(exc or "the connection was closed"))

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return self._decoder.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Completes the oldest request for each whole response. Any mismatch aborts the connection."""
        try:
            frames = self._decoder.advance(nbytes)
        except FrameTooLargeError:
            self.abort(
                "invalid response size; check that all inter-broker listeners use one security protocol"
            )
            return
        for frame in frames:
            # A response begins with a correlation id, which must be that of the oldest request.
            if not self._in_flight or self._in_flight[0][0] != int.from_bytes(frame[:4], "big"):
                self.abort("a response has an unexpected correlation id")
                return
            _, response = self._in_flight.popleft()
            if not response.done():
                response.set_result(frame)

    def send(
        self, correlation_id: int, buffers: Sequence[bytes | bytearray | memoryview]
    ) -> asyncio.Future[memoryview]:
        """Writes a request, and returns a future for its response frame."""
        if self.is_closed or self._transport.is_closing():
            raise ConnectionError("the connection was closed")
        response: asyncio.Future[memoryview] = asyncio.get_running_loop().create_future()
        self._in_flight.append((correlation_id, response))
        self._transport.writelines(buffers)
        return response

    def abort(self, reason: str) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._transport.abort()
        self._fail_requests(reason)

    def _fail_requests(self, reason: str) -> None:
        while self._in_flight:
            _, response = self._in_flight.popleft()
            if not response.done():
                response.set_exception(ConnectionError(reason))


class _Lane:
    """Implements `Peer`: the connection to one broker for one purpose, opened on demand."""

    def __init__(self, client: PeerClient, broker_id: int) -> None:
        self._client = client
        self._broker_id = broker_id
        self._connection: _Connection | None = None
        self._connecting = asyncio.Lock()
        self._slots = asyncio.Semaphore(_MAX_IN_FLIGHT)
        self._correlation_id = 0

    async def request(self, api_key: ApiKey, version: int, values: Mapping[str, Any]) -> Any:
        correlation_id = self._next_id()
        buffers = encode_request(api_key, version, correlation_id, self._client.client_id, values)
        # Fetches never cease, and are measured rather than traced.
        with nullcontext() if api_key is ApiKey.FETCH else _span(api_key.name):
            return decode_response(api_key, version, await self._exchange(correlation_id, buffers))

    async def call(self, kind: RequestKind, payload: bytes) -> memoryview:
        """Sends one of Aquifer's own requests with the trace context, and returns the response's payload.

        An error code in the response raises `UnavailableError`.
        """
        correlation_id = self._next_id()
        with _span(kind.name):
            carrier: dict[str, str] = {}
            propagate.inject(carrier)
            client_id = self._client.client_id.encode()
            traceparent = carrier.get("traceparent", "").encode()
            # The 0 is the header's version.
            header = REQUEST_HEADER.pack(kind, 0, correlation_id, len(client_id), len(traceparent))
            request = b"".join((header, client_id, traceparent, payload))
            frame = await self._exchange(correlation_id, (len(request).to_bytes(4, "big"), request))
            _, error = RESPONSE_HEADER.unpack_from(frame)
            if error:
                raise self._unavailable(f"{kind.name} failed with {ErrorCode(error).name.upper()}")
            return frame[RESPONSE_HEADER.size :]

    def disconnect(self, reason: str) -> None:
        if self._connection is not None:
            self._connection.abort(reason)

    async def _exchange(
        self, correlation_id: int, buffers: Sequence[bytes | bytearray | memoryview]
    ) -> memoryview:
        """Sends a request and returns its response frame, after connecting and logging in if necessary.

        A timeout closes the connection. Timeouts and socket errors raise `UnavailableError`.
        """
        # Note since when the broker owes a response, so that `watch_brokers` can probe a slow one.
        self._client.asked_s.setdefault(self._broker_id, time.monotonic())
        try:
            async with asyncio.timeout(self._client.timeout_s), self._slots:
                async with self._connecting:
                    if self._connection is None or self._connection.is_closed:
                        self._connection = await self._client.connect(self._broker_id)
                    if time.monotonic() >= self._connection.login_due_s:
                        await self._log_in(self._connection)
                    response = self._connection.send(correlation_id, buffers)
                frame = await response
                self._client.asked_s.pop(self._broker_id, None)
                return frame
        except TimeoutError as error:
            reason = f"no response within {self._client.timeout_s:g} s"
            self.disconnect(reason)
            raise self._unavailable(reason) from error
        except OSError as error:
            raise self._unavailable(str(error)) from error

    async def _log_in(self, connection: _Connection) -> None:
        """Authenticates a connection, and sets when it must do so again. A failure closes it."""

        async def request(api_key: ApiKey, version: int, values: Mapping[str, Any]) -> Any:
            # This broker's real client id proves its identity to other brokers, so it is a secret.
            # The other side is not authenticated yet, and gets a generic id.
            buffers = encode_request(api_key, version, 0, "aquifer-broker", values)
            return decode_response(api_key, version, await connection.send(0, buffers))

        try:
            lifetime_ms = await self._client.log_in(request)
        except BaseException:
            connection.abort("authentication did not complete")
            raise
        # Log in again after half of the session's lifetime. A lifetime of 0 means no expiry.
        connection.login_due_s = time.monotonic() + (lifetime_ms / 1000 / 2 or math.inf)

    def _next_id(self) -> int:
        self._correlation_id = (self._correlation_id + 1) % 2**31
        return self._correlation_id

    def _unavailable(self, cause: str) -> UnavailableError:
        return UnavailableError(
            f"broker {self._broker_id} is unavailable: {cause}", reason=ErrorReason.PEER_UNAVAILABLE
        )


class PeerClient(AbstractAsyncContextManager["PeerClient"]):
    """Connections to the inter-broker listeners of the cluster; leaving the context closes them.

    `timeout_s` is the deadline of every request; `tls` returns the context for a new connection.

    `log_in` authenticates a connection and returns the session's lifetime in ms, or 0.
    """

    def __init__(
        self,
        view: ClusterView,
        *,
        client_id: str,
        timeout_s: float,
        max_response_bytes: int,
        endpoint_of: Callable[[BrokerInfo], Endpoint | None],
        log_in: Callable[[SendRequest], Awaitable[int]],
        tls: Callable[[], ssl.SSLContext] | None = None,
    ) -> None:
        self._view = view
        self._max_response_bytes = max_response_bytes
        self.endpoint_of = endpoint_of
        self.client_id = client_id
        self.timeout_s = timeout_s
        self.log_in = log_in
        self._tls = tls
        self.asked_s: dict[int, float] = {}
        """For each broker, the time of the first request since its last response.

        `watch_brokers` removes the entries that are overdue.
        """
        # (broker id, purpose) -> the connection for that purpose.
        self._lanes: dict[tuple[int, str], _Lane] = {}
        # Broker id -> (broker epoch, whether it is alive), as last seen in the view.
        self._registrations = self._current_registrations()
        view.on_change(self._drop_stale_connections)

    async def __aexit__(self, *exc: object) -> None:
        for lane in self._lanes.values():
            lane.disconnect("this broker is stopping")

    def peer(self, broker_id: int, lane: str) -> Peer:
        """The connection to a broker for one purpose.

        Responses come in order, so slow requests need a lane of their own.
        """
        if (broker_id, lane) not in self._lanes:
            self._lanes[broker_id, lane] = _Lane(self, broker_id)
        return self._lanes[broker_id, lane]

    async def connect(self, broker_id: int) -> _Connection:
        """Opens a connection for a lane.

        Raises:
            ConnectionError: The broker has no inter-broker listener, or it cannot be reached.
        """
        broker = self._view.brokers.get(broker_id)
        endpoint = self.endpoint_of(broker) if broker is not None else None
        if endpoint is None:
            raise ConnectionError("it has registered no inter-broker listener; start it")
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                _, connection = await asyncio.get_running_loop().create_connection(
                    lambda: _Connection(self._max_response_bytes),
                    endpoint.host,
                    endpoint.port,
                    ssl=self._tls() if self._tls is not None else None,
                )
        except OSError as error:
            raise ConnectionError(
                f"cannot connect to its inter-broker listener {endpoint.host}:{endpoint.port}: "
                f"{str(error) or 'timed out'}"
            ) from error
        return connection

    def _current_registrations(self) -> dict[int, tuple[int, bool]]:
        return {
            key: (broker.broker_epoch, broker.alive) for key, broker in self._view.brokers.items()
        }

    def _drop_stale_connections(self, change: ClusterChange) -> None:
        """Disconnects from brokers whose registration changed, and forgets brokers that have left.

        A machine that vanishes does not close its sockets. If the broker then restarts elsewhere,
        requests would still use the dead connection, and wait until they time out.
        """
        if change.brokers_changed:
            before, self._registrations = self._registrations, self._current_registrations()
            for (broker_id, _), lane in self._lanes.items():
                if before.get(broker_id) != self._registrations.get(broker_id):
                    lane.disconnect("its registration changed")
            # Stateless brokers come and go, each with a new id.
            self._lanes = {
                (broker_id, purpose): lane
                for (broker_id, purpose), lane in self._lanes.items()
                if broker_id in self._registrations
            }


def _span(name: str) -> AbstractContextManager[object]:
    return _TRACER.start_as_current_span(f"broker/{name}", kind=trace.SpanKind.CLIENT)
