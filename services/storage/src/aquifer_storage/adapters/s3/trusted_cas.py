"""Trusted CAs for S3."""

import ssl
from pathlib import Path
from typing import Final

import certifi
from aquifer_rpc.tls.contexts import new_context
from aquifer_rpc.tls.files import TlsFiles

RELOAD_INTERVAL_S: Final = 5.0


class TrustedCas:
    """A TLS context for new connections, from a CA file that is reloaded on change.

    A partial or unreadable file is ignored and the previous CAs stay in use. Thread-safe.
    """

    def __init__(self, ca_file: Path | None, *, interval_s: float = RELOAD_INTERVAL_S) -> None:
        """Read the file, or certifi's roots if there is none.

        Raises:
            InvalidConfigurationError: it cannot be read.
        """
        self._files = None
        if ca_file is not None:
            self._files = TlsFiles(
                authorities=ca_file, certificates=None, key=None, interval_s=interval_s
            )
        # The last context, with the contents of the CA file from which it was built.
        self._cached: tuple[bytes | None, ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        """The context for a new connection; checks the file at most once per interval."""
        authorities = None if self._files is None else self._files.current().authorities
        cached = self._cached
        if cached is None or cached[0] != authorities:
            cached = self._cached = (authorities, _context(authorities))
        return cached[1]


def https_context(ca_path: str | None = None, *, ca_pem: str | None = None) -> ssl.SSLContext:
    """Creates a client's context that, like urllib3's own, finds host names only among a
    certificate's alternative names.
    """
    context = new_context(ca_path=ca_path, ca_pem=ca_pem)
    context.hostname_checks_common_name = False
    return context


def _context(authorities: bytes | None) -> ssl.SSLContext:
    if authorities is None:
        return https_context(certifi.where())
    # Non-ASCII text occurs only in comments.
    return https_context(ca_pem=authorities.decode("ascii", "ignore"))
