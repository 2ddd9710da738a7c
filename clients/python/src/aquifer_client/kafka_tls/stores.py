"""Reads a trust store and a key store, for clients and for the broker's listeners. A file's content decides its format.

PEM files are left to OpenSSL. `conversion` is imported on use, because `cryptography` would slow down every start.
"""

import base64
import os
import secrets
import shlex
import ssl
import tempfile
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import IO, Final, Self

from aquifer_core.config.text import NotUtf8Error, decode_edited_text
from aquifer_core.text.redaction import quotable
from aquifer_rpc.tls.contexts import new_context

from aquifer_client.kafka_tls.properties import invalid

TRUSTSTORE: Final = "ssl.truststore.location"
CERTIFICATES: Final = "ssl.truststore.certificates"
KEYSTORE: Final = "ssl.keystore.location"
CHAIN: Final = "ssl.keystore.certificate.chain"
KEY: Final = "ssl.keystore.key"
KEY_FILE: Final = "ssl.key.location"

_JCEKS_MAGIC: Final = bytes.fromhex("cececece")
_MAX_STORE_BYTES: Final = 16 << 20
_TRUSTED_CERTIFICATE: Final = (
    b"-----BEGIN TRUSTED CERTIFICATE-----\n%b-----END TRUSTED CERTIFICATE-----\n"
)
# OpenSSL's X509_CERT_AUX, with serverAuth as the one trusted use.
_TRUSTED_FOR_SERVERS: Final = bytes.fromhex("300c300a06082b06010505070301")


@dataclass(frozen=True, slots=True, kw_only=True)
class Trust:
    """The trusted CAs, as a PEM file or folder or as PEM text. With neither, the system's CAs are trusted."""

    location: str = ""
    pem: str = ""

    @classmethod
    def take(cls, unused: dict[str, str]) -> Self:
        """Reads the trust store, and removes its properties from `unused`."""
        location, text = unused.pop(TRUSTSTORE, ""), unused.pop(CERTIFICATES, "")
        password = unused.pop("ssl.truststore.password", "")
        if location and text:
            raise invalid(CERTIFICATES, f"cannot be used with {TRUSTSTORE}; remove one")
        # For librdkafka the location may also be a folder, or "probe", which means the system's CAs.
        location = "" if location == "probe" else location
        binary_store = _binary_store(unused, "truststore", location)
        if binary_store is None and not text:
            return cls(location=location)
        from aquifer_client.kafka_tls import conversion  # noqa: PLC0415

        if binary_store is None:
            return cls(pem=conversion.certificates_in_text(CERTIFICATES, text))
        return cls(pem=conversion.trusted_in_store(binary_store, password))

    def new_context(self) -> ssl.SSLContext:
        """Creates a client's context that trusts these CAs."""
        try:
            return new_context(ca_path=self.location, ca_pem=self.pem)
        except OSError as error:
            raise invalid(
                TRUSTSTORE, f"cannot be loaded ({error}); set it to a file of CA certificates"
            ) from error

    def librdkafka(self) -> dict[str, str]:
        """The CAs as librdkafka's properties. They may name a temporary file, which lasts as long as the process."""
        if anchors := self._anchors():
            own = self.pem.encode() or _read(TRUSTSTORE, self.location)
            return {"ssl.ca.location": _temporary_file(anchors + own).name}
        return _non_empty({"ssl.ca.location": self.location, "ssl.ca.pem": self.pem})

    def _anchors(self) -> bytes:
        """Returns, as PEM, the intermediate CAs that are in the trust store without their issuer.

        librdkafka normally requires a chain to end at a root CA. It accepts an intermediate CA only
        if that CA is marked as trusted for servers, as `openssl x509 -addtrust` does. So each
        returned CA has this mark, which librdkafka reads only from a file.

        The result is empty for a folder or the system's CAs.
        """
        if not (self.pem or os.path.isfile(self.location)):
            return b""
        context = self.new_context()
        cas = context.get_ca_certs()
        subjects = {ca["subject"] for ca in cas}
        return b"".join(
            _TRUSTED_CERTIFICATE % base64.encodebytes(der + _TRUSTED_FOR_SERVERS)
            for ca, der in zip(cas, context.get_ca_certs(binary_form=True), strict=True)
            if ca["issuer"] not in subjects
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The client's certificate chain and key, as PEM files or as PEM text; all empty if it has none.

    Attributes:
        password: The key's password. A key in `key_pem` is encrypted with one that exists only in memory.
    """

    chain_file: str = ""
    key_file: str = ""
    chain_pem: str = ""
    key_pem: str = field(default="", repr=False)
    password: str = field(default="", repr=False)

    @classmethod
    def take(cls, unused: dict[str, str]) -> Self:
        """Reads the key store, and removes its properties from `unused`.

        If the chain and key are only in PEM files, the result names those files. Otherwise both are
        converted to PEM text, and the key is encrypted with a new random password.
        """
        # The chain and the key can each be given as a file, or as PEM text in a property.
        location, key_file = unused.pop(KEYSTORE, ""), unused.pop(KEY_FILE, "")
        chain, key = unused.pop(CHAIN, ""), unused.pop(KEY, "")
        store_password = unused.pop("ssl.keystore.password", "")
        key_password = unused.pop("ssl.key.password", "")
        binary_store = _binary_store(unused, "keystore", location)
        if location and chain:
            raise invalid(CHAIN, f"cannot be used with {KEYSTORE}; remove one")
        if (key or key_file) and not (location or chain):
            raise invalid(
                KEY if key else KEY_FILE, f"needs a certificate; set {CHAIN} or {KEYSTORE}"
            )
        if chain and not (key or key_file):
            raise invalid(CHAIN, f"needs a key; set {KEY}")
        if binary_store is None and not (chain or key):  # There are only PEM files, or nothing.
            if key_file:
                # This checks the file's encoding, which OpenSSL's error would not mention.
                read_pem(KEY_FILE, key_file)
            return cls(chain_file=location, key_file=key_file or location, password=key_password)
        from aquifer_client.kafka_tls import conversion  # noqa: PLC0415

        random_password = secrets.token_urlsafe()
        if binary_store is not None:
            chain, key = conversion.identity_in_store(
                binary_store, store_password, key_password, random_password
            )
        else:
            chain = conversion.certificates_in_text(
                CHAIN if chain else KEYSTORE, chain or read_pem(KEYSTORE, location)
            )
            key_text = key or read_pem(KEY_FILE, key_file)
            key = conversion.key_in_text(
                KEY if key else KEY_FILE, key_text, key_password, random_password
            )
        return cls(chain_pem=chain, key_pem=key, password=random_password)

    def load_into(self, context: ssl.SSLContext) -> None:
        """Loads the certificate chain and key into a context."""
        try:
            if self.chain_file:
                context.load_cert_chain(self.chain_file, self.key_file, self.password)
            elif self.chain_pem:
                # The `ssl` module reads keys only from files. Only its owner can read the temporary file.
                with tempfile.NamedTemporaryFile("w", encoding="ascii") as file:
                    file.write(self.chain_pem + self.key_pem)
                    file.flush()
                    context.load_cert_chain(file.name, password=self.password)
        except OSError as error:
            raise invalid(
                KEYSTORE if self.chain_file else f"{KEYSTORE} or {KEY}",
                (
                    f"cannot be loaded ({error}); check ssl.key.password, and that the key "
                    "belongs to the first certificate"
                ),
            ) from error

    def librdkafka(self) -> dict[str, str]:
        """The certificate chain and key as librdkafka's properties."""
        return _non_empty(
            {
                "ssl.certificate.location": self.chain_file,
                "ssl.key.location": self.key_file,
                "ssl.certificate.pem": self.chain_pem,
                "ssl.key.pem": self.key_pem,
                "ssl.key.password": self.password,
            }
        )


def _binary_store(unused: dict[str, str], store: str, location: str) -> bytes | None:
    """Returns the content of a JKS or PKCS12 file; None for a PEM file, a folder of CAs or no location.

    `store` is "truststore" or "keystore". Its `type` property is validated and removed from
    `unused`, but the file's content decides the format.
    """
    name = f"ssl.{store}.location"
    kind = unused.pop(f"ssl.{store}.type", "").strip().upper()
    if kind not in ("", "JKS", "PKCS12", "PEM", "JCEKS"):
        raise invalid(f"ssl.{store}.type", "must be JKS, PKCS12 or PEM")
    if not location or (store == "truststore" and os.path.isdir(location)):
        return None
    data = _read(name, location)
    if data.startswith(_JCEKS_MAGIC):
        raise invalid(
            name,
            f"is a JCEKS store; convert it with `keytool -importkeystore -srckeystore {shlex.quote(location)}"
            f" -srcstoretype JCEKS -destkeystore {store}.p12 -deststoretype PKCS12`",
        )
    # NULs are ignored so that a PEM file in UTF-16 is recognized as PEM. The user is then told
    # about the wrong encoding, and not about a damaged store.
    if b"-----BEGIN " not in data.replace(b"\0", b""):
        return data
    read_pem(name, location)  # Raises if the file's encoding is wrong.
    return None


def read_pem(name: str, location: str) -> str:
    """The text of the PEM file that the property `name` gives."""
    try:
        return decode_edited_text(_read(name, location))
    except NotUtf8Error as error:
        raise invalid(name, f"cannot be loaded ({location}: {error})") from None


def _read(name: str, location: str) -> bytes:
    try:
        with Path(location).open("rb") as file:
            return file.read(_MAX_STORE_BYTES)
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise invalid(
            name, f"cannot be loaded ({quotable(location)}: {cause}); set it to a readable file"
        ) from None


@cache
def _temporary_file(content: bytes) -> IO[bytes]:
    """Writes a file that only its owner can change. The cache keeps it open, and it is deleted at exit."""
    try:
        file = tempfile.NamedTemporaryFile(suffix=".pem")  # noqa: SIM115
        file.write(content)
        file.flush()
    except OSError as error:
        raise invalid(
            TRUSTSTORE,
            f"has a CA without its root, which needs a temporary file ({error}); set TMPDIR to a writable folder",
        ) from error
    return file


def _non_empty(properties: dict[str, str]) -> dict[str, str]:
    return {key: value for key, value in properties.items() if value}
