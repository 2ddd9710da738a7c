"""One Kafka connection: an asyncio transport around `ConnectionState`, and the worker that serves it."""

import asyncio
import select
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol, cast

import structlog
from aquifer_core.bounds.connections import REQUESTS_BEFORE_LOGIN
from aquifer_core.errors import AquiferError

from aquifer_broker.protocol.client import DEFAULT_WEIGHT, Client, Deferred, Reply
from aquifer_broker.protocol.connection import ConnectionState
from aquifer_broker.protocol.framing import CHUNK_BYTES, SIZE_BYTES, FrameTooLargeError
from aquifer_broker.protocol.listener.admission import Admission, Slot
from aquifer_broker.protocol.request_budget import RequestBudget
from aquifer_broker.protocol.write_turns import WriteScheduler, slices_of

logger = structlog.get_logger(__name__)

_WRITE_HIGH_WATER_BYTES: Final = 1024 * 1024
_LARGE_REPLY_BYTES: Final = 256 * 1024
_SLICE_BYTES: Final = 1024 * 1024 + 64 * 1024
"""The default partition fetch size plus overhead, which takes about 0.3 ms to write. Smaller slices
cost readers more.
"""
_REQUESTS_PER_ITERATION: Final = 16
"""Requests that never wait would otherwise keep the event loop from everything else."""
_MOST_DROPPED: Final = 8
"""After so many dropped requests in a row, the rest is not searched for Produce with acks=0."""
_HANG_UP_POLL_S: Final = 1.0
_HANG_UP: Final = getattr(select, "POLLRDHUP", select.POLLHUP)


class Dispatch(Protocol):
    """Handles one request frame."""

    def __call__(
        self, frame: memoryview, client: Client
    ) -> Awaitable[Reply | Deferred[Reply] | None]:
        """Returns the response, or None for Produce with acks=0 and for a dropped request.

        An `AquiferError` closes the connection.
        """
        ...


class Server(Protocol):
    """What a connection needs from its `KafkaServer`."""

    admission: Admission
    budget: RequestBudget
    dispatch: Dispatch
    identify: Callable[[Client, bytes | None], None]
    listener: str
    login_gate: asyncio.Semaphore
    login_timeout_s: float
    max_login_bytes: int
    max_request_bytes: int
    turns: WriteScheduler

    def adopt(self, connection: KafkaChannel) -> None:
        """Starts the worker of a new connection."""

    def forget(self, connection: KafkaChannel) -> None:
        """Removes a closed connection."""


class KafkaChannel(asyncio.BufferedProtocol):
    """A client's connection after its TLS handshake, if any. Implements `Occupant`.

    Requests start one at a time, and responses are sent in the same order. A handler may return a
    `Deferred` response, which lets the next request of the same API start. Responses that cannot be
    sent yet are *pending*, and a limit on their total *weight* bounds the requests in flight.

    The *request budget* is the memory for incoming requests, which all connections share. A client
    is *muted* while it is over a quota. `_arrived` wakes the worker for a new request or a change
    of state, and `_drained` is set while the transport accepts more writes.
    """

    def __init__(self, server: Server, slot: Slot, max_pending_weight: int) -> None:
        self.last_active_s = 0.0
        self._server = server
        self._slot = slot
        self._max_pending_weight = max_pending_weight
        self._state = ConnectionState(
            max_request_bytes=server.max_request_bytes,
            budget=server.budget,
            resume=self._resume_reading,
        )
        self._arrived = asyncio.Event()
        self._drained = asyncio.Event()
        self._drained.set()
        self._paused = False
        self._dispatching = False
        self._is_draining = False
        self._pending: deque[Reply | Deferred[Reply]] = deque()
        self._pending_weight = 0
        self._pending_api = b""
        self._pending_sent = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None
        self._gathered: list[bytes | bytearray | memoryview] = []
        self._gathered_bytes = 0
        self._transport: asyncio.Transport
        self._tls: ssl.SSLObject | None = None
        self._client: Client
        self._requests = 0
        self._request_bytes = 0
        self._request_started_s = 0.0
        self._login_deadline: asyncio.TimerHandle | None = None

    @property
    def host(self) -> str:
        return self._client.host

    @property
    def client(self) -> Client:
        return self._client

    @property
    def busy(self) -> bool:
        """Whether a request is in flight."""
        return self._dispatching or bool(self._pending)

    def is_idle_since(self, oldest_s: float) -> bool:
        """Whether the connection has waited for its client, without traffic, since `oldest_s`.

        A throttled connection is not idle.
        """
        waits_for_client = not self.busy or not self._drained.is_set()
        return (
            waits_for_client
            and self.last_active_s < oldest_s
            and self._client.muted_until_s < time.monotonic()
        )

    def holds_up_others_since(self, oldest_s: float) -> bool:
        """Whether the connection holds request budget, and its client has stalled since `oldest_s`.

        Either the client does not send the rest of a request, or it does not read its responses
        while a large request of it is in progress.
        """
        return self._state.is_stalled_since(oldest_s) or (
            not self._drained.is_set() and self._has_large_request_since(oldest_s)
        )

    def end_large_long_poll(self, oldest_s: float) -> None:
        """Ends the long poll of a large request that has held request budget since `oldest_s`."""
        if self._has_large_request_since(oldest_s):
            self._client.end_long_polls()

    def _has_large_request_since(self, oldest_s: float) -> bool:
        is_large = self._request_bytes > CHUNK_BYTES - SIZE_BYTES
        return is_large and self._request_started_s < oldest_s

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Sets up the client, and starts the worker unless the connection has lost its slot already."""
        # uvloop's transports do not derive from asyncio's.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_WATER_BYTES)
        self._tls = self._transport.get_extra_info("ssl_object")
        self._slot.occupant = self
        peer = self._transport.get_extra_info("peername") or (self._slot.host, 0)
        self._client = Client(host=peer[0], port=peer[1], listener=self._server.listener)
        self._client.watch(self._arrived.set)  # a handler can end the connection with `leave`
        self._touch()
        if self._slot.is_released:
            self.abort()
            return
        self._server.adopt(self)
        self._identify()

    def _identify(self) -> None:
        """Lets the server identify the client, for example by its TLS certificate.

        A client that has no principal then must log in within a deadline, and may send only small
        requests until it has.
        """
        server, tls = self._server, self._tls
        server.identify(self._client, tls.getpeercert(binary_form=True) if tls else None)
        if self._client.principal is None:
            self._state.limit_requests(server.max_login_bytes, "sasl.server.max.receive.size")
            self._login_deadline = asyncio.get_running_loop().call_later(
                server.login_timeout_s, self.abort
            )
        else:
            self._logged_in()

    def _logged_in(self) -> None:
        self._cancel_login_deadline()
        self._state.limit_requests(self._server.max_request_bytes, "socket.request.max.bytes")
        self._state.sender = (self._client.principal, self._client.host)
        self._server.admission.logged_in(self._slot)

    def _cancel_login_deadline(self) -> None:
        if self._login_deadline is not None:
            self._login_deadline.cancel()
            self._login_deadline = None

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._cancel_login_deadline()
        self._server.admission.release(self._slot)
        self._client.leave()
        self._drained.set()
        self._arrived.set()
        self._server.forget(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return self._state.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Takes in received bytes, wakes the worker for a whole request, and pauses reading if needed."""
        self._touch()
        if self._login_deadline is not None and not self._slot.has_sent:
            self._server.admission.heard_from(self._slot)
        try:
            has_new_request = self._state.received(nbytes)
        except FrameTooLargeError as error:
            logger.warning("request_refused", client=self._client.host, error=str(error))
            self.abort()
            return
        if has_new_request:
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
        self._tls = None
        self._transport.abort()

    async def serve(self) -> None:
        """Serves the connection's requests in order until it ends, and then closes it.

        Requests that arrived before the client left are still served.
        """
        try:
            await self._serve_requests()
            await self._wait_for_pending(0)
        finally:
            if self._sender is not None:
                self._sender.cancel()
            self._transport.close()
            self._state.close()
            self._tls = None

    async def _serve_requests(self) -> None:
        """Answers requests until the client has left, the broker drains it, or a request fails.

        It also ends after a failed login, and after `_MOST_DROPPED` dropped requests in a row.
        """
        client = self._client
        try:
            while not (
                self._is_draining or client.is_rejected or client.dropped_requests >= _MOST_DROPPED
            ):
                frame = self._state.next_frame()
                if frame is not None:
                    answering = self._answer(frame)
                    # Drop this reference, so that the frame's memory is free by the time that
                    # `_answer` releases its request budget.
                    del frame
                    await answering
                    self._requests += 1
                    if not self._requests % _REQUESTS_PER_ITERATION:
                        await asyncio.sleep(0)
                elif client.gone:
                    if not self._read_left_over():
                        break
                else:
                    self._arrived.clear()
                    await self._arrived.wait()
        except AquiferError as error:
            logger.info("connection_closed", client=client.host, error=str(error))
        except Exception:
            logger.exception("request_failed", client=client.host)

    def _read_left_over(self) -> bool:
        """Reads what the TLS layer of a closed connection still holds. Returns whether there was any.

        The event loop reads up to 512 KiB ahead, and stops delivering those bytes once the socket
        has closed.
        """
        if self._tls is None or not self._transport.is_closing():
            return False
        buffer = self._state.buffer()
        try:
            received = self._tls.read(len(buffer))
        except ssl.SSLError:
            return False
        buffer[: len(received)] = received
        self._state.received(len(received))
        return bool(received)

    async def _answer(self, frame: memoryview) -> None:
        """Handles one request, and sends its response or adds it to the pending ones.

        The request first waits for earlier responses as far as ordering requires, and for the end
        of any muting. Before the login, requests are limited in number and pass through the
        server's `login_gate`.
        """
        self._dispatching = True
        self._request_bytes, self._request_started_s = len(frame), time.monotonic()
        client, api = self._client, bytes(frame[:2])
        try:
            if self._login_deadline is not None:
                REQUESTS_BEFORE_LOGIN.check(self._requests + 1)
                async with self._server.login_gate:
                    await asyncio.sleep(0)
            if self._pending:
                # A request of another API sees the completed effect of those before it, as in Kafka.
                await self._wait_for_pending(
                    self._max_pending_weight - 1 if api == self._pending_api else 0
                )
            # An earlier deferred response may have muted the client. A request that has the turn
            # to exceed the request budget does not wait here, because other connections need it.
            if client.muted_until_s and not self._state.has_turn:
                await self._wait_until_unmuted()
            reply = await self._server.dispatch(frame, client)
            del frame
            self._release_request()
            if self._login_deadline is not None and client.principal is not None:
                self._logged_in()
            if reply is not None and client.hung_up_s is None and self._has_hung_up():
                client.hung_up_s = time.monotonic()
            if isinstance(reply, Reply) and not self._pending:
                await self._send(reply)
            elif reply is not None:
                if not self._pending:
                    self._sender = asyncio.create_task(self._send_pending())
                self._pending.append(reply)
                self._pending_weight += _weight(reply)
                self._pending_api = api
            del reply
            # This wait comes before `done`, so that what a muted client sends meanwhile counts as
            # read ahead, and may use only the spare part of the request budget.
            if client.muted_until_s:
                await self._wait_until_unmuted()
        finally:
            self._dispatching = False
            self._touch()
        self._state.done()

    def _release_request(self) -> None:
        self._state.release(self._request_bytes)
        self._request_bytes = 0
        # Undoes `end_large_long_poll`.
        self._client.long_polls_ended = self._client.gone or self._is_draining

    async def _wait_until_unmuted(self) -> None:
        """Waits until a client's throttle time is over, whether or not the client honours it (KIP-219).

        The wait ends early if the connection is draining or the client has left. The requests of
        such a client are in memory already, and with acks=0 it will not send them again.
        """
        client = self._client
        while (left_s := client.muted_until_s - time.monotonic()) > 0:
            if self._is_draining or self._has_hung_up():
                break
            self._arrived.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(min(left_s, _HANG_UP_POLL_S)):
                    await self._arrived.wait()
        client.muted_until_s = 0.0

    def _has_hung_up(self) -> bool:
        """Whether the client has closed the connection. A paused transport does not notice that by itself."""
        return self._client.gone or (self._paused and _is_closed_by_peer(self._transport))

    async def _wait_for_pending(self, max_weight: int) -> None:
        while self._pending_weight > max_weight:
            self._pending_sent.clear()
            await self._pending_sent.wait()

    async def _send_pending(self) -> None:
        """Completes and sends the pending responses in order. A failure closes the connection."""
        while self._pending:
            reply = self._pending[0]
            try:
                ready = reply if isinstance(reply, Reply) else await reply.complete()
                # `sent` is a callback for after the write, so such a reply cannot be gathered.
                await (self._send(ready) if ready.sent else self._gather(ready))
            except Exception:
                logger.exception("request_failed", client=self._client.host)
                self._client.leave()
                self.abort()
            self._pending_weight -= _weight(self._pending.popleft())
            self._pending_sent.set()
            self._touch()
        self._flush()

    async def _gather(self, reply: Reply) -> None:
        """Buffers a response until the event loop's next iteration, or until much is buffered.

        Responses that become ready together, as after a commit, then share one system call.
        """
        if not self._gathered:
            asyncio.get_running_loop().call_soon(self._flush)
        self._gathered += reply.buffers
        self._gathered_bytes += sum(map(len, reply.buffers))
        if self._gathered_bytes > _LARGE_REPLY_BYTES:
            self._flush()
        await self._drained.wait()

    @property
    def _may_send(self) -> bool:
        """Whether responses are written, which they are not once the client has hung up.

        A failed write would discard the requests that are still in the socket.
        """
        return not self._client.gone and self._client.hung_up_s is None

    def _flush(self) -> None:
        buffers, self._gathered, self._gathered_bytes = self._gathered, [], 0
        if buffers and self._may_send and not self._transport.is_closing():
            self._transport.writelines(buffers)

    async def _send(self, reply: Reply) -> None:
        """Writes a response after any gathered ones, and waits until the transport accepts more.

        The reply's `sent` callback runs even if the response could not be written.
        """
        if self._gathered:
            self._flush()
        try:
            if sum(map(len, reply.buffers)) > _LARGE_REPLY_BYTES:
                await self._send_in_slices(reply)
            elif self._may_send:
                self._transport.writelines(reply.buffers)
                await self._drained.wait()
        finally:
            if reply.sent is not None:
                reply.sent()

    async def _send_in_slices(self, reply: Reply) -> None:
        """Writes a large response slice by slice, taking turns with the other connections."""
        for piece in slices_of(reply.buffers, _SLICE_BYTES):
            await self._server.turns.next()
            if not self._may_send:
                return
            self._transport.writelines(piece)
            await self._drained.wait()

    def drain(self) -> None:
        """Finishes the requests in progress and accepts no more."""
        self._is_draining = True
        self._client.end_long_polls()
        self._arrived.set()

    def _touch(self) -> None:
        self.last_active_s = time.monotonic()

    def _resume_reading(self) -> None:
        if self._paused and not self._client.gone and not self._transport.is_closing():
            # The broker caused the pause, so it must not count as idle time of the client.
            self._touch()
            self._paused = False
            self._transport.resume_reading()


def _is_closed_by_peer(transport: asyncio.Transport) -> bool:
    connected = transport.get_extra_info("socket")
    if connected is None or connected.fileno() < 0:
        return True
    poll = select.poll()
    poll.register(connected.fileno(), _HANG_UP)
    return bool(poll.poll(0))


def _weight(reply: Reply | Deferred[Reply]) -> int:
    return reply.weight if isinstance(reply, Deferred) else DEFAULT_WEIGHT
