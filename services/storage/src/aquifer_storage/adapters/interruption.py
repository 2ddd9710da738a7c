"""Stops a request that a worker thread is sending, once its caller has been cancelled.

A request is sent in pieces. A store cannot act on a request whose body is incomplete, so any
request may stop between two pieces. After the last piece, the store may still write the object,
even after the caller has cleaned up. So a cancelled caller waits for the response, unless it has
set `MAY_ARRIVE_LATE` to accept such a late write.
"""

import socket
import struct
import threading
from contextlib import suppress
from contextvars import ContextVar
from typing import Final

MAY_ARRIVE_LATE: Final = ContextVar("may_arrive_late", default=False)
"""Whether the current task's writes may take effect after it has been cancelled."""


def discard_unsent(connection: socket.socket) -> None:
    """Makes closing a connection reset it. Otherwise the kernel would go on sending its buffer."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class Interruption:
    """Connects one blocking call with the task that waits for it."""

    def __init__(self) -> None:
        self._may_arrive_late = MAY_ARRIVE_LATE.get()
        self._lock = threading.Lock()
        self._is_cancelled = False
        # The connection on which the call has begun to send its current request.
        self._connection: socket.socket | None = None

    def trigger(self) -> None:
        """Marks the call as cancelled, so that its request stops before the next piece.

        If the write may arrive late, the connection is also shut down at once, which ends the
        thread's wait for the response.
        """
        with self._lock:
            self._is_cancelled = True
            if self._may_arrive_late and (connection := self._connection) is not None:
                discard_unsent(connection)
                with suppress(OSError):
                    # Call the base class's method. `SSLSocket.shutdown` drops the TLS layer, and
                    # the sending thread could then go on in plaintext.
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)

    def before_sending(self, connection: socket.socket) -> None:
        """Stops the request if the call is cancelled. Call it before each piece of a request.

        After a cancellation, a request that has begun always stops. A request that has not begun
        stops only if the write may arrive late; otherwise its first piece, the HTTP head, is sent.

        Raises:
            ConnectionAbortedError: The request must stop, and its connection must be closed.
        """
        with self._lock:
            has_begun = connection is self._connection
            if self._is_cancelled and (self._may_arrive_late or has_begun):
                discard_unsent(connection)
                raise ConnectionAbortedError("the request was cancelled")
            self._connection = connection

    def end_request(self) -> None:
        """Forgets the connection. Call it before the connection is closed, or used by another call."""
        with self._lock:
            self._connection = None


CURRENT: Final[ContextVar[Interruption | None]] = ContextVar("interruption", default=None)
"""The `Interruption` of the call that runs in this thread."""
