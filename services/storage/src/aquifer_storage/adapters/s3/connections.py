"""Connections to a store that tolerate a slow link, but end when the host falls silent.

`end_when_silent` makes the kernel probe the peer, and end a connection that gets no answer. It also
limits how long sent data may stay unacknowledged, unless `may_stall` is set. `CURRENT` holds the
`Interruption` through which a cancelled caller stops this thread's request.
"""

import socket
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, Final, cast

import urllib3
from aquifer_rpc.process.silent_peers import FailedAddresses, end_when_silent
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import ConnectTimeoutError, NameResolutionError

from aquifer_storage.adapters.interruption import CURRENT
from aquifer_storage.adapters.s3.trusted_cas import TrustedCas

_PIECE_BYTES: Final = 256 * 1024
_NEXT_ADDRESS_S: Final = 1.5
"""Leaves time to repeat one lost SYN."""
FAILED_ADDRESSES: Final = FailedAddresses(remember_s=60.0)


def connection_attempts(records: Iterable[Any], timeout_s: float) -> list[tuple[Any, float]]:
    """Returns the addresses from `getaddrinfo` in the order to try them, each with its timeout.

    Only the last address gets the full `timeout_s`, so that a dead address costs little time.
    """
    *others, last = FAILED_ADDRESSES.ordered(address[:2] for *_, address in records)
    return [*((address, min(timeout_s, _NEXT_ADDRESS_S)) for address in others), (last, timeout_s)]


def _end_request() -> None:
    if (interruption := CURRENT.get()) is not None:
        interruption.end_request()


class _SendsInPieces(HTTPConnection):
    """Applies the timeout to each piece of a body instead of the whole.

    `socket.sendall` applies one timeout to the whole buffer, and urllib3 keeps the connect timeout
    until the request is sent, so a large part would time out on a slow link. Here each piece gets
    its own `send_timeout_s`.
    """

    def __init__(self, *args: Any, send_timeout_s: float | None, **options: Any) -> None:
        super().__init__(*args, **options)
        self.send_timeout_s = send_timeout_s

    def _new_conn(self) -> socket.socket:
        """Connects to the first of the host's addresses that answers, and returns the socket.

        If none answers, it raises the last address's error.
        """
        try:
            records = socket.getaddrinfo(self._dns_host, self.port, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            raise NameResolutionError(self.host, self, error) from error
        for address, timeout_s in connection_attempts(records, cast(float, self.timeout)):
            try:
                with FAILED_ADDRESSES.attempt(address):
                    opened = HTTPConnection(*address, timeout=timeout_s)._new_conn()
            except ConnectTimeoutError as error:  # A refused connection raises a subclass of it.
                failure = error
            else:
                opened.settimeout(cast(float, self.timeout))
                # Until its first response, a connection has no limit on unacknowledged data. A
                # reused connection has that limit, and ends if the store is too busy to read. The
                # retry then gets a new connection, which can wait for the busy store.
                end_when_silent(opened, may_stall=True)
                self._is_new = True
                return opened
        raise failure

    def getresponse(self) -> Any:
        """Waits for a response, and tells this thread's `Interruption` that the request is over.

        A new connection has no limit on how long sent data may stay unacknowledged. Its first
        response turns that limit on.
        """
        try:
            response = super().getresponse()
        finally:
            _end_request()
        if self._is_new:
            self._is_new = False
            end_when_silent(self.sock)
        return response

    def close(self) -> None:
        _end_request()
        super().close()

    def send(self, data: Any) -> None:
        """Sends bytes in pieces, each with its own timeout. Raises once the caller is cancelled."""
        if self.sock is None:
            self.connect()
        self.sock.settimeout(self.send_timeout_s)
        with memoryview(data).cast("B") as view:
            for start in range(0, len(view), _PIECE_BYTES):
                if (interruption := CURRENT.get()) is not None:
                    interruption.before_sending(self.sock)
                super().send(view[start : start + _PIECE_BYTES])


class _TlsSendsInPieces(_SendsInPieces, HTTPSConnection):
    """The same over TLS."""

    def __init__(self, *args: Any, trust: TrustedCas, **options: Any) -> None:
        super().__init__(*args, **options)
        self.ssl_context = trust.context()


class _HttpPool(urllib3.HTTPConnectionPool):
    ConnectionCls = _SendsInPieces


class _HttpsPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _TlsSendsInPieces


def connection_pools(
    timeout: urllib3.Timeout, trust: TrustedCas | None, pool_options: Mapping[str, Any]
) -> Any:
    """Returns a urllib3 pool manager whose connections send their bodies in pieces.

    Args:
        timeout: The connect and inactivity timeouts.
        trust: The trusted CAs, which are consulted for each new connection; None without TLS.
        pool_options: Further arguments of `urllib3.PoolManager`.
    """
    pools = urllib3.PoolManager(timeout=timeout, **pool_options)
    # A pool passes the arguments that it does not know to its connections.
    by_scheme: dict[str, Any] = {"http": partial(_HttpPool, send_timeout_s=timeout.read_timeout)}
    if trust is not None:
        by_scheme["https"] = partial(_HttpsPool, send_timeout_s=timeout.read_timeout, trust=trust)
    pools.pool_classes_by_scheme = by_scheme
    return pools
