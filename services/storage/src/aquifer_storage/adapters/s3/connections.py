"""Connections to a store, which outlast a slow link but not a silent host."""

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

    Only the last has the full one.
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
        try:
            records = socket.getaddrinfo(self._dns_host, self.port, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            raise NameResolutionError(self.host, self, error) from error
        for address, timeout_s in connection_attempts(records, cast(float, self.timeout)):
            try:
                with FAILED_ADDRESSES.attempt(address):
                    opened = HTTPConnection(*address, timeout=timeout_s)._new_conn()
            except ConnectTimeoutError as error:  # Its subclass reports a refusal.
                failure = error
            else:
                opened.settimeout(cast(float, self.timeout))
                # A store that is too busy to read loses the used connections, but not the retry on a new one.
                end_when_silent(opened, may_stall=True)
                self._is_new = True
                return opened
        raise failure

    def getresponse(self) -> Any:
        """Waits for a response. From then on, the connection also ends if sent data is not acknowledged."""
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
        """Send bytes in pieces, until the caller is cancelled."""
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
    """Return urllib3's pool manager over such connections.

    Args:
        timeout: connect and inactivity timeouts.
        trust: trusted CAs, consulted for each new connection; None without TLS.
    """
    pools = urllib3.PoolManager(timeout=timeout, **pool_options)
    # A pool passes the arguments that it does not know to its connections.
    by_scheme: dict[str, Any] = {"http": partial(_HttpPool, send_timeout_s=timeout.read_timeout)}
    if trust is not None:
        by_scheme["https"] = partial(_HttpsPool, send_timeout_s=timeout.read_timeout, trust=trust)
    pools.pool_classes_by_scheme = by_scheme
    return pools
