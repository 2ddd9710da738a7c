"""Creates every `ssl.SSLContext` of the suite, so that the same certificates pass everywhere."""

import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

from aquifer_rpc.process.paths import is_dir


def new_context(
    *, server: bool = False, ca_path: str | Path | None = None, ca_pem: str | None = None
) -> ssl.SSLContext:
    """Creates a context that verifies certificates as Java does.

    Any trusted certificate ends a chain, even that of an intermediate CA. The key usage and key
    identifier extensions are optional, although Python's default requires them.

    Args:
        server: Whether the context accepts connections. Such a context asks for no client
            certificate until `verify_mode` is set.
        ca_path: A PEM file of trusted CAs, or a folder in OpenSSL's layout.
        ca_pem: Trusted CAs as text. A client with neither this nor `ca_path` trusts the system's
            CAs.

    Raises:
        OSError: The CAs cannot be loaded.
    """
    is_folder = bool(ca_path) and is_dir(Path(ca_path or ""))
    context = ssl.create_default_context(
        ssl.Purpose.CLIENT_AUTH if server else ssl.Purpose.SERVER_AUTH,
        cafile=None if is_folder else ca_path or None,
        capath=ca_path if is_folder else None,
        cadata=ca_pem or None,
    )
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


class ReloadingContext(ssl.SSLContext):
    """Delegates each new connection to the latest context, because a server's context cannot be replaced.

    `wrap_bio` is the only method that asyncio and uvloop call on a server's context.
    """

    def __new__(cls, newest: Callable[[], ssl.SSLContext]) -> ReloadingContext:
        context = super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)
        context._newest_context = newest
        return context

    def __init__(self, newest: Callable[[], ssl.SSLContext]) -> None:
        del newest

    _newest_context: Callable[[], ssl.SSLContext]

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self._newest_context().wrap_bio(*args, **kwargs)
