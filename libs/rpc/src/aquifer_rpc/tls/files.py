"""TLS files of a server or client, reloaded when they change.

The files are polled, because kernel notifications do not work on every mount. Open connections keep their credentials.
"""

import codecs
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.config.text import NotUtf8Error, decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable
from opentelemetry import metrics

from aquifer_rpc.settings import TlsClientSettings, TlsServerSettings
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.zeroes import error_counter
from aquifer_rpc.tls.contexts import new_context

logger = structlog.get_logger(__name__)

_READS: Final = error_counter(metrics.get_meter("aquifer_rpc"), semconv.TLS_READS, "refused")
_KNOWN_CLIENTS: Final = 64

_Fingerprint = tuple[tuple[int, int, int, int, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsMaterial:
    """A snapshot of the PEM files' contents; None where there is no file."""

    authorities: bytes | None
    certificates: bytes | None
    key: bytes | None


class TlsFiles:
    """The files of CAs, certificates and key, reloaded on change. The last valid set stays in use.

    A change is detected by the files' *fingerprint*, which is taken from `stat` and follows
    symlinks. A mismatched key, or a partial, missing or unreadable file, is *refused*: it is logged
    once, and counted on every check.
    """

    def __init__(
        self,
        *,
        authorities: Path | None,
        certificates: Path | None,
        key: Path | None,
        interval_s: float,
        password: str | None = None,
        read: Callable[[], TlsMaterial] | None = None,
    ) -> None:
        """Reads the files. The certificates and the key may be in one file.

        Args:
            authorities: The CAs that the peer's certificate must chain to.
            certificates: This side's certificate chain.
            key: The private key of the chain's first certificate.
            interval_s: `current` checks the files at most this often.
            read: Replaces `read_pem_files`, for files of another format.

        Raises:
            InvalidConfigurationError: A file is unreadable, or the key does not match the
                certificate.
        """
        if (certificates is None) is not (key is None):
            # gRPC would abort the process.
            raise _invalid(
                f"TLS file {certificates or key}: the certificate and its key must be set together"
            )
        given = dict.fromkeys((authorities, certificates, key))
        self._paths = [path for path in given if path is not None]
        self._read = read or partial(
            read_pem_files,
            authorities=authorities,
            certificates=certificates,
            key=key,
            password=password or "",
        )
        self._interval_s = interval_s
        self._next_look_s = time.monotonic() + interval_s
        self._was_refused = False
        # Stat before reading, so that a concurrent change triggers another read.
        self._loaded_fingerprint = self._fingerprint()
        self.material = self._read()

    def current(self) -> TlsMaterial:
        """The current material; checks the files at most once per interval."""
        if time.monotonic() >= self._next_look_s:
            self.look()
        return self.material

    def look(self) -> None:
        """Reloads the files if they have changed or were last refused. Never raises."""
        self._next_look_s = time.monotonic() + self._interval_s
        try:
            fingerprint = self._fingerprint()
            if fingerprint == self._loaded_fingerprint and not self._was_refused:
                return
            material = self._read()
            if self._fingerprint() != fingerprint:
                return  # The files are being written, so the next check reads them again.
        except InvalidConfigurationError as error:
            self._refuse(error)
            return
        self._loaded_fingerprint = fingerprint
        changed, self.material = material != self.material, material
        if changed or self._was_refused:
            self._was_refused = False
            _READS.add(1, {semconv.OUTCOME.key: "ok"})
            logger.info("tls_files_read", files=self._names())

    def _refuse(self, error: InvalidConfigurationError) -> None:
        _READS.add(1, {semconv.OUTCOME.key: "refused"})
        if not self._was_refused:
            logger.warning("tls_files_refused", files=self._names(), error=error.message)
        self._was_refused = True

    def _names(self) -> list[str]:
        return [str(path) for path in self._paths]

    def _fingerprint(self) -> _Fingerprint:
        return tuple(_state(path) for path in self._paths)


def read_pem_files(
    *, authorities: Path | None, certificates: Path | None, key: Path | None, password: str
) -> TlsMaterial:
    """Reads and validates PEM files.

    `password` may be empty, but is always passed on, because OpenSSL would otherwise prompt for
    one.

    Raises:
        InvalidConfigurationError: A file is unreadable, or the key does not match the certificate.
    """
    material = TlsMaterial(
        authorities=_bytes(authorities), certificates=_bytes(certificates), key=_bytes(key)
    )
    if authorities is not None:
        _check_authorities(authorities)
    if certificates is not None and key is not None:
        _check_pair(certificates, key, password)
    return material


def server_files(settings: TlsServerSettings) -> TlsFiles:
    """Files of a server.

    Raises:
        InvalidConfigurationError: a file is unreadable, or the key does not match the certificate.
    """
    return TlsFiles(
        authorities=settings.client_ca_file,
        certificates=settings.certificate_file,
        key=settings.key_file,
        interval_s=settings.reload_interval_s,
    )


@lru_cache(_KNOWN_CLIENTS)
def client_files(settings: TlsClientSettings) -> TlsFiles:
    """A client's files, shared by all channels of the process with the same settings.

    A channel created while the files are being rewritten therefore gets the last valid material.

    Raises:
        InvalidConfigurationError: a file is unreadable, or the key does not match the certificate.
    """
    return TlsFiles(
        authorities=settings.ca_file,
        certificates=settings.certificate_file,
        key=settings.key_file,
        interval_s=settings.reload_interval_s,
    )


def _state(path: Path) -> tuple[int, int, int, int, int]:
    try:
        found = path.stat()
    except OSError as error:
        raise _unreadable(path, error) from None
    # Include ctime, so that corrected permissions are detected.
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _bytes(path: Path | None) -> bytes | None:
    """Returns a PEM file's content without a byte order mark, or None if there is no path.

    Raises:
        InvalidConfigurationError: The file is unreadable, is not text, or has a BEGIN marker that
            is not on a line of its own.
    """
    if path is None:
        return None
    try:
        data = path.read_bytes()
    except OSError as error:
        raise _unreadable(path, error) from None
    try:
        # This only checks that the file is text. The normalized text is not used, because OpenSSL
        # reads the file itself, and gRPC must get the same PEM blocks.
        decode_edited_text(data)
    except NotUtf8Error as error:
        raise _invalid(
            f"{path}: {error}, or convert it to PEM if it is DER, JKS or PKCS#12"
        ) from None
    # OpenSSL skips a leading byte order mark, but gRPC's BoringSSL would skip the whole block.
    data = data.removeprefix(codecs.BOM_UTF8)
    for number, line in enumerate(data.split(b"\n"), start=1):
        # Either something precedes the marker, or the file's lines end with a bare CR.
        has_misplaced_marker = line.rfind(b"-----BEGIN") > 0 or b"-----\r" in line.rstrip()
        if has_misplaced_marker and not line.startswith(b"#"):
            raise _invalid(
                f"{path}: line {number}: -----BEGIN must be on its own line; remove indentation or a"
                " byte order mark before it, and end lines with LF or CRLF"
            )
    return data


def _unreadable(path: Path, error: OSError) -> InvalidConfigurationError:
    return _invalid(
        f"{quotable(str(path))} cannot be read: {error.strerror}; specify a readable PEM file"
    )


def _check_authorities(path: Path) -> None:
    try:
        _context().load_verify_locations(path)
    except (OSError, ValueError) as error:
        raise _invalid(
            f"{path} does not contain valid PEM certificates: {_reason(error)}"
        ) from error


def _check_pair(certificates: Path, key: Path, password: str) -> None:
    try:
        _context().load_cert_chain(certificates, key, password=password)
    except (OSError, ValueError) as error:
        with_it = "with the given password" if password else "without a password"
        raise _invalid(
            f"cannot load {certificates} and {key} as a PEM certificate and its key {with_it}:"
            f" {_reason(error)}"
        ) from error


def _context() -> ssl.SSLContext:
    """Returns a context for validating files. It accepts any key size, because the handshake enforces the minimum."""
    context = new_context(server=True)
    context.set_ciphers("ALL:@SECLEVEL=0")
    return context


def _reason(error: OSError | ValueError) -> str:
    return (isinstance(error, ssl.SSLError) and error.reason) or str(error)


def _invalid(text: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(text, metadata={"key": "tls"})
