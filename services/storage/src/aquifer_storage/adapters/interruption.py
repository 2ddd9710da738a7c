"""Stops a request that a worker thread is sending, once its caller has been cancelled.

A store cannot act on a request whose body is incomplete, so any request may stop between two
pieces. After the last piece, the store might still write the object when the caller has already
cleaned up. Only a caller that allows this is spared the wait for the response.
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
        self._is_wanted = False
        self._connection: socket.socket | None = None

    def trigger(self) -> None:
        """Stops the call's request as early as is safe."""
        with self._lock:
            self._is_wanted = True
            if self._may_arrive_late and (connection := self._connection) is not None:
                discard_unsent(connection)
                with suppress(OSError):
                    # A TLS socket's own method would let the thread go on in plaintext.
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)

    def before_sending(self, connection: socket.socket) -> None:
        """Precedes each piece of a request. The first is its head, which only a write that may arrive late gives up.

        Raises:
            ConnectionAbortedError: The request must stop, and its connection be closed.
        """
        with self._lock:
            if self._is_wanted and (self._may_arrive_late or connection is self._connection):
                discard_unsent(connection)
                raise ConnectionAbortedError("the request was cancelled")
            self._connection = connection

    def end_request(self) -> None:
        """Precedes the closing of the connection, or its use by another call."""
        with self._lock:
            self._connection = None


CURRENT: Final[ContextVar[Interruption | None]] = ContextVar("interruption", default=None)
"""That of the call which runs in this thread."""
