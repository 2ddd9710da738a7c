"""TLS of the listeners for Kafka clients."""

import base64
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.tls.contexts import ReloadingContext, new_context
from aquifer_rpc.tls.files import TlsFiles

from aquifer_broker.protocol.listener.key_stores import KEY_LOCATION, KeyStores, read_key_stores

logger = structlog.get_logger(__name__)

_RELOAD_INTERVAL_S: Final = 5.0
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
        context: The context for accepted connections.
    """

    def __init__(self, value: Callable[[str], Any]) -> None:
        """Reads the files that the `ssl.*` keys name, which `value` looks up.

        Raises:
            InvalidConfigurationError: a key is missing, or a file is missing or cannot be used.
        """
        if not value(_KEYSTORE):
            raise _missing(_KEYSTORE, "an SSL listener", "its key and certificates")
        keystore = Path(value(_KEYSTORE))
        enabled = value("ssl.enabled.protocols") or _VERSIONS
        self._versions = [version for name, version in _VERSIONS.items() if name in enabled]
        self._checks_host_name = value("ssl.endpoint.identification.algorithm") != ""
        self._verify_mode = _MODES[value(_CLIENT_AUTH) or "none"]
        truststore = Path(value(_TRUSTSTORE)) if value(_TRUSTSTORE) else None
        if truststore is None and self._verify_mode is not ssl.CERT_NONE:
            raise _missing(_TRUSTSTORE, _CLIENT_AUTH, "the CAs of the client certificates")
        key = Path(value(KEY_LOCATION) or keystore)
        self._keystore = keystore
        try:
            self._files = TlsFiles(
                authorities=truststore,
                certificates=keystore,
                key=key,
                read=partial(read_key_stores, keystore, key, truststore, value),
                interval_s=_RELOAD_INTERVAL_S,
            )
            self._build_contexts()
        except (InvalidConfigurationError, OSError, ValueError) as error:
            raise InvalidConfigurationError(
                f"the files of the SSL listener cannot be used: {error}",
                metadata={"key": _KEYSTORE, "value": str(keystore)},
            ) from error
        self._refused = False  # Whether the last reload failed, so that its warning is logged once.
        self.context: ssl.SSLContext = ReloadingContext(lambda: self._server_context)

    @property
    def certificate(self) -> bytes:
        """The broker's own certificate, in DER."""
        _, _, rest = (self._stores.certificates or b"").partition(b"CERTIFICATE-----")
        return base64.b64decode(rest.partition(b"-----")[0])

    @property
    def stores(self) -> KeyStores:
        """The files in use. A reload replaces the object."""
        return self._stores

    def unverifying_context(self) -> ssl.SSLContext:
        """Creates the context with which this broker dials itself. It sends no secret, so it accepts any server."""
        context = self._stores.trust.new_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self._stores.identity.load_into(context)
        return context

    def client_context(self) -> ssl.SSLContext:
        """The context for a new connection to another broker: the same certificate, and the
        truststore or else the system's CAs.
        """
        return self._client_context

    async def look(self) -> None:
        """Reloads the TLS files if they have changed, for subsequent connections. Never raises.

        If the new files are unusable, this logs one warning and keeps the previous contexts.
        """
        self._files.look()  # It replaces `material` if the files have changed.
        if self._files.material is self._stores:
            return
        try:
            self._build_contexts()
        except (InvalidConfigurationError, OSError, ValueError) as error:
            # The files changed again, or the key is too weak; retry at the next check.
            if not self._refused:
                logger.warning("tls_files_refused", files=[str(self._keystore)], error=str(error))
            self._refused = True
            return
        self._refused = False

    def _build_contexts(self) -> None:
        """Builds the server and client contexts from the files last read. A failure replaces neither."""
        stores = self._files.material
        assert isinstance(stores, KeyStores)
        trust = stores.trust
        server = new_context(server=True, ca_path=trust.location, ca_pem=trust.pem)
        client = trust.new_context()
        server.verify_mode, client.check_hostname = self._verify_mode, self._checks_host_name
        for context in (server, client):
            stores.identity.load_into(context)
            context.minimum_version, context.maximum_version = self._versions[0], self._versions[-1]
        self._stores, self._server_context, self._client_context = stores, server, client


def _missing(key: str, user: str, content: str) -> InvalidConfigurationError:
    """Returns the error for the unset setting `key`, whose file `user` needs for `content`."""
    return InvalidConfigurationError(
        f"{key} is missing: {user} needs a PEM, PKCS12 or JKS file with {content}",
        metadata={"key": key, "value": ""},
    )
