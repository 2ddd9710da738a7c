"""Accepts a listener's sockets and takes them through TLS.

The event loop's own servers show a connection only after its handshake, and cannot pause accepting.
"""

import asyncio
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog
from aquifer_rpc.auth.audit import audit
from aquifer_rpc.process.silent_peers import end_when_silent
from aquifer_rpc.process.sockets import listening_sockets

from aquifer_broker.protocol.client import ANONYMOUS
from aquifer_broker.protocol.listener.admission import Admission, Slot

logger = structlog.get_logger(__name__)

_BACKLOG: Final = 512
_ACCEPTS_PER_ITERATION: Final = 16
"""The number is small, so that a flood of handshakes leaves the event loop time for requests."""
_PROBE_INTERVAL_S: Final = 15
_RETRY_S: Final = 0.1


class _Opening:
    """An accepted socket that has no protocol yet. Implements `Occupant`.

    Attributes:
        stop_waiting: Closes the socket. It is set only while the socket waits for the first byte of
            TLS, when it has neither buffers nor a task.
    """

    __slots__ = ("last_active_s", "slot", "socket", "stop_waiting")

    def __init__(self, accepted: socket.socket, listener: str, host: str) -> None:
        self.socket = accepted
        self.slot = Slot(listener, host, self)
        self.last_active_s = time.monotonic()
        self.stop_waiting: Callable[[], None] | None = None

    def abort(self) -> None:
        if self.stop_waiting is not None:
            self.stop_waiting()
            return
        # The transport owns the descriptor, and closes it when it sees the end.
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


class Acceptor:
    """Accepts connections, and gives an asyncio protocol to each one that `admission` admits.

    A `Slot` is a connection's place in the connection limits. The protocol must take over the slot
    in `connection_made`. A TLS connection is *silent* until its first byte arrives, and its
    handshake starts only then.
    """

    def __init__(
        self,
        listener: str,
        admission: Admission,
        protocol: Callable[[Slot], asyncio.BufferedProtocol],
        *,
        ssl_context: ssl.SSLContext | None,
        handshake_timeout_s: float,
        has_sasl: bool,
    ) -> None:
        self._listener = listener
        self._admission = admission
        self._protocol = protocol
        self._ssl_context = ssl_context
        self._handshake_timeout_s = handshake_timeout_s
        self._has_sasl = has_sasl
        self.port = 0
        self._sockets: list[socket.socket] = []
        self._pause: asyncio.TimerHandle | None = None  # Resumes accepting after a pause.
        # Each silent connection, with the timer that closes it if it stays silent.
        self._silent: dict[_Opening, asyncio.TimerHandle] = {}
        # Each connection that is getting its protocol, with the task that does so.
        self._handshakes: dict[_Opening, asyncio.Task[None]] = {}
        self._loop: asyncio.AbstractEventLoop

    async def start(self, host: str, port: int) -> None:
        """Listens on every address of the host, or on all if it is empty. Raises `OSError` if that fails."""
        self._loop = asyncio.get_running_loop()
        self._sockets = await listening_sockets(host, port, backlog=_BACKLOG)
        self.port = self._sockets[0].getsockname()[1]
        self._resume()

    async def stop(self) -> None:
        """Stops listening, and closes the connections that have no protocol yet. Idempotent."""
        if self._pause is not None:
            self._pause.cancel()
        while self._sockets:
            listening = self._sockets.pop()
            self._loop.remove_reader(listening.fileno())
            listening.close()
        for opening in (*self._silent, *self._handshakes):
            opening.abort()
        if self._handshakes:
            await asyncio.wait(tuple(self._handshakes.values()))

    def _resume(self) -> None:
        self._pause = None
        for listening in self._sockets:
            self._loop.add_reader(listening.fileno(), self._accept, listening)

    def _pause_for(self, delay_s: float) -> None:
        for listening in self._sockets:
            self._loop.remove_reader(listening.fileno())
        self._pause = self._loop.call_later(delay_s, self._resume)

    def _accept(self, listening: socket.socket) -> None:
        """Accepts a few pending connections, and starts to open those that are admitted.

        Accepting pauses if the connection rate is exceeded or `accept` fails.
        """
        for _ in range(_ACCEPTS_PER_ITERATION):
            if delay_s := self._admission.delay_s(self._listener):
                self._pause_for(delay_s)
                return
            try:
                accepted, address = listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                logger.warning("accept_failed", listener=self._listener, error=str(error))
                self._pause_for(_RETRY_S)
                return
            accepted.setblocking(False)
            opening = _Opening(accepted, self._listener, address[0])
            if not self._admission.admit(opening.slot, accepted.fileno()):
                accepted.close()
            elif self._ssl_context is None:
                self._open(opening, None)
                if not self._has_sasl:
                    # With neither TLS nor SASL, there is no login to wait for.
                    self._admission.logged_in(opening.slot)
            else:
                self._await_first_byte(opening)

    def _await_first_byte(self, opening: _Opening) -> None:
        opening.stop_waiting = lambda: self._close_silent(opening)
        self._silent[opening] = self._loop.call_later(self._handshake_timeout_s, opening.abort)
        self._loop.add_reader(opening.socket.fileno(), self._first_byte_arrived, opening)

    def _first_byte_arrived(self, opening: _Opening) -> None:
        """Starts the TLS handshake of a readable socket, or closes it if the client is gone or late."""
        try:
            has_hung_up = not opening.socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return
        except OSError:
            has_hung_up = True
        remaining_s = opening.last_active_s + self._handshake_timeout_s - time.monotonic()
        if has_hung_up or remaining_s <= 0:
            self._close_silent(opening)
        else:
            self._end_silence(opening)
            self._admission.heard_from(opening.slot)
            self._open(opening, remaining_s)

    def _end_silence(self, opening: _Opening) -> None:
        opening.stop_waiting = None
        self._silent.pop(opening).cancel()
        self._loop.remove_reader(opening.socket.fileno())

    def _close_silent(self, opening: _Opening) -> None:
        self._end_silence(opening)
        self._admission.release(opening.slot)
        opening.socket.close()

    def _open(self, opening: _Opening, timeout_s: float | None) -> None:
        self._handshakes[opening] = self._loop.create_task(self._handshake(opening, timeout_s))

    async def _handshake(self, opening: _Opening, timeout_s: float | None) -> None:
        """Sets the socket's options, runs the TLS handshake if there is one, and attaches a protocol.

        A failed TLS handshake is written to the audit log. The slot is released unless the protocol
        has taken it over.
        """
        slot = opening.slot
        try:
            with suppress(OSError):
                opening.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # Keep-alive probes detect a dead peer. A stall is allowed, because a consumer may
            # leave a response unread between its polls.
            end_when_silent(opening.socket, interval_s=_PROBE_INTERVAL_S, may_stall=True)
            await self._loop.connect_accepted_socket(
                lambda: self._protocol(slot),
                opening.socket,
                ssl=self._ssl_context,
                ssl_handshake_timeout=timeout_s,
            )
        except OSError as error:
            logger.debug(
                "handshake_failed", listener=self._listener, client=slot.host, error=repr(error)
            )
            # A client that only leaves, like a load balancer's probe, has not tried to sign in.
            if isinstance(error, ssl.SSLError):
                audit(
                    principal=ANONYMOUS,
                    action="Authenticate",
                    allowed=False,
                    reason=f"the TLS handshake failed: {getattr(error, 'reason', None)}",
                    listener=self._listener,
                    client=slot.host,
                )
        finally:
            del self._handshakes[opening]
            if slot.occupant is opening:
                self._admission.release(slot)
