"""The Kafka listener: asyncio transports around `ConnectionState`, one worker per connection."""

import asyncio
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol, Self, cast

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.runtime.limits import WeightedSemaphore

from aquifer_broker.protocol.client import (
    DEFAULT_WEIGHT,
    MAX_PENDING_WEIGHT,
    Client,
    Deferred,
    Reply,
)
from aquifer_broker.protocol.connection import ConnectionState
from aquifer_broker.protocol.framing import FrameTooLargeError
from aquifer_broker.protocol.traffic_metrics import connections_changed
from aquifer_broker.protocol.write_turns import WriteScheduler, slices_of

logger = structlog.get_logger(__name__)

_WRITE_HIGH_WATER_BYTES: Final = 1024 * 1024
_LARGE_REPLY_BYTES: Final = 256 * 1024
_STALL_S: Final = 30.0
"""Timeout for a partial request while others wait for its memory. Live clients retransmit much sooner."""
_SLICE_BYTES: Final = 1024 * 1024 + 64 * 1024
"""The default partition fetch size plus overhead, which takes about 0.3 ms to write. Smaller slices
cost readers more.
"""


class Dispatch(Protocol):
    """Returns one frame."""

    def __call__(
        self, frame: memoryview, client: Client
    ) -> Awaitable[Reply | Deferred[Reply] | None]:
        """None: no response is sent (Produce with acks=0). `AquiferError`: the connection is closed."""
        ...


class _KafkaConnection(asyncio.BufferedProtocol):
    def __init__(self, server: "KafkaServer") -> None:
        self._server = server
        self._state = ConnectionState(
            max_request_bytes=server.max_request_bytes,
            budget=server.request_budget,
            resume=self._resume_reading,
        )
        self._arrived = asyncio.Event()
        self._drained = asyncio.Event()
        self._drained.set()
        self._paused = False
        self._dispatching = False
        self._pending: deque[Reply | Deferred[Reply]] = deque()
        self._pending_weight = 0
        self._pending_api = b""
        self._pending_sent = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None
        self._transport: asyncio.Transport
        self._client: Client
        self._last_active_s = 0.0
        self._login_deadline: asyncio.TimerHandle | None = None

    @property
    def host(self) -> str:
        return self._client.host

    @property
    def busy(self) -> bool:
        """Whether a request is in flight."""
        return self._dispatching or bool(self._pending)

    def is_idle_since(self, oldest_s: float) -> bool:
        """No traffic since then, no request in progress and no response being read."""
        waits_for_client = not self.busy or not self._drained.is_set()
        return waits_for_client and self._last_active_s < oldest_s

    def holds_up_others_since(self, oldest_s: float) -> bool:
        """Stalled in mid-request since then, while others wait for its reserved budget."""
        return self._state.holds_up_others and self.is_idle_since(oldest_s)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not derive from asyncio's.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_WATER_BYTES)
        peer = self._transport.get_extra_info("peername") or ("unknown", 0)
        self._client = Client(host=peer[0], port=peer[1], listener=self._server.listener)
        self._client.watch(self._arrived.set)  # a handler can end the connection with `leave`
        self._touch()
        self._identify()
        self._server.adopt(self)

    def _identify(self) -> None:
        """Limits a connection in size and time until it has a principal."""
        server, tls = self._server, self._transport.get_extra_info("ssl_object")
        server.identify(self._client, tls.getpeercert(binary_form=True) if tls else None)
        if self._client.principal is None:
            self._state.limit_requests(server.max_login_bytes, "sasl.server.max.receive.size")
            self._login_deadline = asyncio.get_running_loop().call_later(
                server.login_timeout_s, self.abort
            )

    def _end_login(self) -> None:
        if self._login_deadline is not None:
            self._login_deadline.cancel()
            self._login_deadline = None
            self._state.limit_requests(self._server.max_request_bytes, "socket.request.max.bytes")

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._end_login()
        self._client.leave()
        self._drained.set()
        self._arrived.set()
        self._server.forget(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return self._state.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._touch()
        try:
            complete = self._state.received(nbytes)
        except FrameTooLargeError as error:
            logger.warning("request_refused", client=self._client.host, error=str(error))
            self._transport.abort()
            return
        if complete:
            self._arrived.set()
        if not self._state.wants_bytes and not self._paused:
            self._paused = True
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        self._drained.clear()

    def resume_writing(self) -> None:
        # A client that reads a large response slowly is still active.
        self._touch()
        self._drained.set()

    def abort(self) -> None:
        self._transport.abort()

    async def serve(self) -> None:
        """Starts requests in order, including those that arrived before the client left, and responds in the same order."""
        try:
            await self._serve_requests()
            await self._wait_for_pending(0)
        finally:
            if self._sender is not None:
                self._sender.cancel()
            self._transport.close()
            self._state.close()

    async def _serve_requests(self) -> None:
        try:
            while not (self._server.draining or self._client.is_rejected):
                frame = self._state.next_frame()
                if frame is not None:
                    await self._answer(frame)
                elif self._client.gone:
                    break
                else:
                    self._arrived.clear()
                    await self._arrived.wait()
        except AquiferError as error:
            logger.info("connection_closed", client=self._client.host, reason=str(error))
        except Exception:
            logger.exception("request_failed", client=self._client.host)

    async def _answer(self, frame: memoryview) -> None:
        self._dispatching = True
        frame_bytes, api = len(frame), bytes(frame[:2])
        try:
            if self._pending:
                # A request of another API sees the completed effect of those before it, as in Kafka.
                await self._wait_for_pending(
                    MAX_PENDING_WEIGHT - 1 if api == self._pending_api else 0
                )
            if self._client.muted_until_s:
                await self._wait_until_unmuted()
            reply = await self._server.dispatch(frame, self._client)
            del frame
            if self._client.principal is not None:
                self._end_login()
            if isinstance(reply, Reply) and not self._pending:
                await self._send(reply)
            elif reply is not None:
                if not self._pending:
                    self._sender = asyncio.create_task(self._send_pending())
                self._pending.append(reply)
                self._pending_weight += _weight(reply)
                self._pending_api = api
        finally:
            self._dispatching = False
            self._touch()
            self._state.done(frame_bytes)

    async def _wait_until_unmuted(self) -> None:
        """Holds back a client that is over its quota, whether or not it honours the throttle time (KIP-219)."""
        client = self._client
        while not self._server.draining and (left_s := client.muted_until_s - time.monotonic()) > 0:
            self._arrived.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._arrived.wait()
        client.muted_until_s = 0.0

    async def _wait_for_pending(self, max_weight: int) -> None:
        while self._pending_weight > max_weight:
            self._pending_sent.clear()
            await self._pending_sent.wait()

    async def _send_pending(self) -> None:
        while self._pending:
            reply = self._pending[0]
            try:
                await self._send(reply if isinstance(reply, Reply) else await reply.complete())
            except Exception:
                logger.exception("request_failed", client=self._client.host)
                self._client.leave()
                self._transport.abort()
            self._pending_weight -= _weight(self._pending.popleft())
            self._pending_sent.set()
            self._touch()

    async def _send(self, reply: Reply) -> None:
        try:
            if sum(map(len, reply.buffers)) > _LARGE_REPLY_BYTES:
                await self._send_in_slices(reply)
            elif not self._client.gone:
                self._transport.writelines(reply.buffers)
                await self._drained.wait()
        finally:
            if reply.sent is not None:
                reply.sent()

    async def _send_in_slices(self, reply: Reply) -> None:
        for piece in slices_of(reply.buffers, _SLICE_BYTES):
            await self._server.turns.next()
            if self._client.gone:
                return
            self._transport.writelines(piece)
            await self._drained.wait()

    def drain(self) -> None:
        """Finishes the requests in progress and accepts no more."""
        self._client.hurry()
        self._arrived.set()

    def _touch(self) -> None:
        self._last_active_s = asyncio.get_running_loop().time()

    def _resume_reading(self) -> None:
        if self._paused and not self._client.gone:
            # The delay was the broker's.
            self._touch()
            self._paused = False
            self._transport.resume_reading()


def _weight(reply: Reply | Deferred[Reply]) -> int:
    return reply.weight if isinstance(reply, Deferred) else DEFAULT_WEIGHT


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
        request_budget: WeightedSemaphore,
        max_idle_s: float = 600.0,
        max_stall_s: float = _STALL_S,
        max_connections: int = 2**31 - 1,
        drain_timeout_s: float = 5.0,
        ssl_context: ssl.SSLContext | None = None,
        identify: Callable[[Client, bytes | None], None] = lambda _client, _certificate: None,
        max_login_bytes: int = 16_384,
        login_timeout_s: float = 15.0,
    ) -> None:
        self.dispatch = dispatch
        self.identify = identify
        self.max_login_bytes = max_login_bytes
        self.login_timeout_s = login_timeout_s
        self.turns = WriteScheduler()
        self.listener = listener
        self.max_request_bytes = max_request_bytes
        self.request_budget = request_budget
        self.draining = False
        self._host = host
        self._port = port
        self._max_idle_s = max_idle_s
        self._max_stall_s = max_stall_s
        self._max_connections = max_connections
        self._drain_timeout_s = drain_timeout_s
        self._ssl_context = ssl_context
        self._connections: set[_KafkaConnection] = set()
        self._workers: set[asyncio.Task[None]] = set()
        self._refusing = False
        self._server: asyncio.Server | None = None

    @property
    def port(self) -> int:
        """The bound port."""
        assert self._server is not None
        port: int = self._server.sockets[0].getsockname()[1]
        return port

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    @property
    def worker_count(self) -> int:
        """Connections being served, including those whose client has already disconnected."""
        return len(self._workers)

    @property
    def busy_count(self) -> int:
        """Connections with a request in progress."""
        return sum(connection.busy for connection in self._connections)

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(
            lambda: _KafkaConnection(self),
            self._host,
            self._port,
            ssl=self._ssl_context,
            ssl_handshake_timeout=self.login_timeout_s if self._ssl_context else None,
            backlog=512,
        )
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.draining = True
        assert self._server is not None
        try:
            # asyncio leaks a socket that is accepted but has no transport yet when its server
            # closes. Timers run after I/O callbacks, so no socket is in that state after one.
            await asyncio.sleep(0.001)
        finally:
            self._server.close()
        for connection in tuple(self._connections):
            connection.drain()
        await self._join_workers(self._drain_timeout_s)
        for task in self._workers:
            task.cancel()
        await self._join_workers(None)
        for connection in tuple(self._connections):
            connection.abort()
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                await self._server.wait_closed()

    async def close_idle(self) -> None:
        """Closes connections without traffic for `connections.max.idle.ms`, or that block others;
        called periodically.
        """
        now_s = asyncio.get_running_loop().time()
        for connection in tuple(self._connections):
            if connection.holds_up_others_since(now_s - self._max_stall_s):
                logger.warning("client_stalled", listener=self.listener, client=connection.host)
                connection.abort()
            elif connection.is_idle_since(now_s - self._max_idle_s):
                connection.abort()

    def adopt(self, connection: _KafkaConnection) -> None:
        """Starts the worker of a new connection."""
        self._connections.add(connection)
        connections_changed(1)
        is_full = len(self._connections) > self._max_connections
        if is_full and not self._refusing:
            self._refusing = True
            logger.warning(
                "connections_refused", listener=self.listener, max_connections=self._max_connections
            )
        if self.draining or is_full:
            connection.abort()
            return
        self._refusing = False
        worker = asyncio.get_running_loop().create_task(connection.serve())
        self._workers.add(worker)
        worker.add_done_callback(self._workers.discard)

    def forget(self, connection: _KafkaConnection) -> None:
        """Removes a closed connection; its worker first finishes the requests already received."""
        self._connections.discard(connection)
        connections_changed(-1)

    async def _join_workers(self, timeout_s: float | None) -> None:
        if self._workers:
            await asyncio.wait(tuple(self._workers), timeout=timeout_s)
