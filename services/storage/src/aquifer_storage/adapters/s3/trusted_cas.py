"""Trusted CAs for S3."""

import ssl
from pathlib import Path
from typing import Final

import certifi
from aquifer_rpc.tls.files import TlsFiles
from urllib3.util.ssl_ import create_urllib3_context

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
        self._made: tuple[bytes | None, ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        """The context for a new connection; checks the file at most once per interval."""
        authorities = None if self._files is None else self._files.current().authorities
        made = self._made
        if made is None or made[0] != authorities:
            made = self._made = (authorities, _context(authorities))
        return made[1]


def _context(authorities: bytes | None) -> ssl.SSLContext:
    context = create_urllib3_context()
    if authorities is None:
        context.load_verify_locations(certifi.where())
    else:
        # Non-ASCII text occurs only in comments.
        context.load_verify_locations(cadata=authorities.decode("ascii", "ignore"))
    return context
