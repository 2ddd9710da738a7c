"""TLS of the listeners for Kafka clients."""

import base64
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.tls.files import TlsFiles

from aquifer_broker.protocol.key_stores import KeyStores

logger = structlog.get_logger(__name__)

_KEYSTORE: Final = "ssl.keystore.location"
_TRUSTSTORE: Final = "ssl.truststore.location"
_CLIENT_AUTH: Final = "ssl.client.auth"
_VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_MODES: Final = {
    "none": ssl.CERT_NONE,
    "requested": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
}


class ListenerTls:
    """The current key, certificates and CAs for new connections of SSL listeners.

    Existing connections are unaffected. Mismatched or unreadable files are ignored, and the
    previous ones stay in use (`TlsFiles`).

    Attributes:
        interval_s: minimum interval between checks of the files.
        context: for accepted connections.
    """

    def __init__(self, value: Callable[[str], Any], *, interval_s: float = 5.0) -> None:
        """Reads the files that the `ssl.*` keys name, which `value` looks up.

        Raises:
            InvalidConfigurationError: a key is missing, or a file is missing or cannot be used.
        """
        self.interval_s = interval_s
        keystore = Path(_needed(_KEYSTORE, value(_KEYSTORE)))
        enabled = value("ssl.enabled.protocols") or _VERSIONS
        self._versions = [version for name, version in _VERSIONS.items() if name in enabled]
        self._checks_host_name = value("ssl.endpoint.identification.algorithm") != ""
        self._verify_mode = _MODES[value(_CLIENT_AUTH) or "none"]
        truststore = _truststore(value(_TRUSTSTORE), self._verify_mode)
        self._stores = KeyStores(keystore, truststore, value)
        try:
            self._files = TlsFiles(
                authorities=truststore,
                certificates=keystore,
                key=self._stores.key,
                read=self._stores.read,
                interval_s=interval_s,
            )
            self._made_of = self._files.material
            self._newest, self._newest_client = self._made(), self._make_client_context()
        except (InvalidConfigurationError, OSError, ValueError) as error:
            raise InvalidConfigurationError(
                f"the files of the SSL listener cannot be used: {error}",
                metadata={"key": _KEYSTORE, "value": str(keystore)},
            ) from error
        self._refused = False
        self.context: ssl.SSLContext = _ReloadingContext(lambda: self._newest)

    @property
    def certificate(self) -> bytes:
        """The broker's own certificate, in DER."""
        _, _, rest = (self._made_of.certificates or b"").partition(b"CERTIFICATE-----")
        return base64.b64decode(rest.partition(b"-----")[0])

    def client_context(self) -> ssl.SSLContext:
        """The context for a new connection to another broker: the same certificate, and the truststore or else the system's CAs."""
        return self._newest_client

    async def look(self) -> None:
        """Reload changed files for subsequent connections. Never raises."""
        self._files.look()
        material = self._files.material
        if material is self._made_of:
            return
        try:
            self._newest, self._newest_client = self._made(), self._make_client_context()
        except (OSError, ValueError) as error:
            # The files changed again, or the key is too weak; retry at the next check.
            if not self._refused:
                logger.warning(
                    "tls_files_refused", files=[str(self._stores.keystore)], error=str(error)
                )
            self._refused = True
            return
        self._made_of = material
        self._refused = False

    def _make_client_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(**self._stores.trust(self._files.material))
        self._stores.load_identity(context, self._files.material)
        context.minimum_version, context.maximum_version = self._versions[0], self._versions[-1]
        context.check_hostname = self._checks_host_name
        return context

    def _made(self) -> ssl.SSLContext:
        material = self._files.material
        context = ssl.create_default_context(
            ssl.Purpose.CLIENT_AUTH, **self._stores.trust(material)
        )
        self._stores.load_identity(context, material)
        context.minimum_version, context.maximum_version = self._versions[0], self._versions[-1]
        context.verify_mode = self._verify_mode
        return context


class _ReloadingContext(ssl.SSLContext):
    """Delegates each new connection to the latest context, because a server's context cannot be replaced.

    This is the only method that asyncio and uvloop call on a server's context.
    """

    def __new__(cls, newest: Callable[[], ssl.SSLContext]) -> "_ReloadingContext":
        made = super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)
        made._newest_context = newest
        return made

    def __init__(self, newest: Callable[[], ssl.SSLContext]) -> None:
        del newest

    _newest_context: Callable[[], ssl.SSLContext]

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self._newest_context().wrap_bio(*args, **kwargs)


def _needed(key: str, location: str | None) -> str:
    if not location:
        raise InvalidConfigurationError(
            f"{key} is missing: an SSL listener needs a PEM or PKCS12 file with its key and certificates",
            metadata={"key": key, "value": ""},
        )
    return location


def _truststore(location: str | None, mode: ssl.VerifyMode) -> Path | None:
    if location:
        return Path(location)
    if mode is not ssl.CERT_NONE:
        raise InvalidConfigurationError(
            f"{_TRUSTSTORE} is missing: {_CLIENT_AUTH} requires a PEM or PKCS12 file with the CAs of the"
            " client certificates",
            metadata={"key": _TRUSTSTORE, "value": ""},
        )
    return None
