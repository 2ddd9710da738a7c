"""S3 connections whose send timeout resets while the body makes progress."""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection

from aquifer_storage.adapters.s3.trusted_cas import TrustedCas

_PIECE_BYTES: Final = 256 * 1024


class _SendsInPieces(HTTPConnection):
    """Applies the timeout to each piece of a body instead of the whole.

    `socket.sendall` applies one timeout to the whole buffer, and urllib3 keeps the connect timeout
    until the request is sent, so a large part would time out on a slow link. Here each piece gets
    its own `send_timeout_s`.
    """

    def __init__(self, *args: Any, send_timeout_s: float | None, **options: Any) -> None:
        super().__init__(*args, **options)
        self.send_timeout_s = send_timeout_s

    def send(self, data: Any) -> None:
        """Send bytes in pieces."""
        if self.sock is None:
            self.connect()
        self.sock.settimeout(self.send_timeout_s)
        with memoryview(data).cast("B") as view:
            for start in range(0, len(view), _PIECE_BYTES):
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
