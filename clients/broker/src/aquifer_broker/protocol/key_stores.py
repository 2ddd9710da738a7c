"""Reads a listener's key store and trust store. As in Java, a file's content decides its format."""

import re
import secrets
import shlex
import ssl
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.tls.files import TlsMaterial, read_pem_files

_KEY_LOCATION: Final = "aquifer.ssl.key.location"
_JAVA_FORMATS: Final = {bytes.fromhex("feedfeed"): "JKS", bytes.fromhex("cececece"): "JCEKS"}
# A SEQUENCE with a length of any form, which starts with version 3.
_PKCS12_START: Final = re.compile(
    rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)\x02\x01\x03", re.DOTALL
)
_MAX_STORE_BYTES: Final = 16 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class _Converted(TlsMaterial):
    """Says which parts are from PKCS12. OpenSSL reads the others from their files."""

    has_key: bool
    has_authorities: bool


class KeyStores:
    """The files that the `ssl.*` keys name, each PEM or PKCS12."""

    def __init__(
        self, keystore: Path, truststore: Path | None, value: Callable[[str], Any]
    ) -> None:
        self.keystore, self.truststore = keystore, truststore
        self.key = Path(value(_KEY_LOCATION) or keystore)
        self._value = value
        self._seal = secrets.token_urlsafe()

    def read(self) -> TlsMaterial:
        """The contents as PEM. A key from PKCS12 is encrypted with a password that exists only in memory.

        Raises:
            InvalidConfigurationError: A file is unusable.
        """
        keys = self._pkcs12_content("keystore", self.keystore)
        trusted = self._pkcs12_content("truststore", self.truststore) if self.truststore else None
        material = read_pem_files(
            authorities=None if trusted else self.truststore,
            certificates=None if keys else self.keystore,
            key=None if keys else self.key,
            password=self._value("ssl.key.password") or "",
        )
        return self._with_pkcs12(material, keys, trusted) if keys or trusted else material

    def load_identity(self, context: ssl.SSLContext, material: TlsMaterial) -> None:
        """Makes the context present the certificate that `read` returned. Raises `OSError`."""
        if not (isinstance(material, _Converted) and material.has_key):
            # With no password at all, OpenSSL would ask for one at the terminal.
            context.load_cert_chain(self.keystore, self.key, self._value("ssl.key.password") or "")
            return
        # The `ssl` module reads keys only from files.
        with tempfile.NamedTemporaryFile() as file:
            file.write((material.certificates or b"") + (material.key or b""))
            file.flush()
            context.load_cert_chain(file.name, password=self._seal)

    def trust(self, material: TlsMaterial) -> dict[str, Any]:
        """The CAs that `read` returned, as arguments of `ssl.create_default_context`."""
        if isinstance(material, _Converted) and material.has_authorities:
            return {"cadata": (material.authorities or b"").decode()}
        return {"cafile": self.truststore}

    def _with_pkcs12(
        self, material: TlsMaterial, keys: bytes | None, trusted: bytes | None
    ) -> TlsMaterial:
        # Imported on use, because `cryptography` would slow down every start.
        from aquifer_client.kafka_tls import conversion  # noqa: PLC0415

        authorities, certificates, key = material.authorities, material.certificates, material.key
        if keys:
            password = self._password("keystore")
            if self.key != self.keystore:
                raise _invalid(f"{self.keystore} has the key; set {_KEY_LOCATION} to nothing")
            if self._has_own_key_password():
                raise _invalid(
                    f"{self.keystore} is PKCS12, which has one password; give it as"
                    " ssl.keystore.password, and remove ssl.key.password"
                )
            try:
                identity = conversion.identity_in_store(keys, password, "", self._seal)
            except InvalidConfigurationError:
                raise _unopened("keystore", self.keystore, "a key with its certificate") from None
            certificates, key = map(str.encode, identity)
        if trusted:
            password = self._password("truststore")
            try:
                authorities = conversion.trusted_in_store(trusted, password).encode()
            except InvalidConfigurationError:
                raise _unopened("truststore", self.truststore, "a certificate") from None
        return _Converted(
            authorities=authorities,
            certificates=certificates,
            key=key,
            has_key=bool(keys),
            has_authorities=bool(trusted),
        )

    def _password(self, store: str) -> str:
        key = f"aquifer.ssl.{store}.password.file"
        if not (file := self._value(key)):
            return self._value(f"ssl.{store}.password") or ""
        if self._value(f"ssl.{store}.password"):
            raise _invalid(f"both ssl.{store}.password and {key} are set; remove one")
        try:
            return decode_edited_text(Path(file).read_bytes()).rstrip("\r\n")
        except (OSError, ValueError):
            raise _invalid(f"{key} cannot be read; set it to a text file") from None

    def _pkcs12_content(self, store: str, path: Path) -> bytes | None:
        """None if the file is left to the reader of PEM, which also reports an unreadable one."""
        try:
            with path.open("rb") as file:
                data = file.read(_MAX_STORE_BYTES)
        except OSError:
            return None
        if kind := _JAVA_FORMATS.get(data[:4]):
            raise self._unconverted(store, path, kind)
        return data if _PKCS12_START.match(data) else None

    def _unconverted(self, store: str, path: Path, kind: str) -> InvalidConfigurationError:
        source, target = (shlex.quote(str(file)) for file in (path, f"{path}.p12"))
        command = (
            f"keytool -importkeystore -srckeystore {source} -srcstoretype {kind} -srcstorepass:env STORE_PASSWORD"
            f" -destkeystore {target} -deststoretype PKCS12 -deststorepass:env STORE_PASSWORD"
        )
        remedy = f"set ssl.{store}.location to the new file"
        if store == "keystore" and self._has_own_key_password():
            # Only then, because keytool cannot copy trusted certificates with this option.
            command += " -destkeypass:env STORE_PASSWORD -noprompt"
            remedy += " and remove ssl.key.password"
        return _invalid(
            f"{path} is a {kind} store; export its password as STORE_PASSWORD, run `{command}`, then {remedy}"
        )

    def _has_own_key_password(self) -> bool:
        return self._value("ssl.key.password") not in (None, "", self._password("keystore"))


def _unopened(store: str, path: Path | None, content: str) -> InvalidConfigurationError:
    return _invalid(
        f"cannot read {content} from the PKCS12 store {path}; check ssl.{store}.password, and"
        " list its entries with keytool -list"
    )


def _invalid(text: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(text, metadata={"key": "tls"})
