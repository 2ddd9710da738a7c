"""Converts JKS stores, PKCS12 stores and the PEM text of a property into PEM that OpenSSL reads.

A private key is returned encrypted, with the argument `seal` as its password. All functions raise
`InvalidConfigurationError`.
"""

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

from aquifer_client.kafka_tls import jks
from aquifer_client.kafka_tls.properties import invalid

_TRUSTSTORE: Final = "ssl.truststore.location"
_KEYSTORE: Final = "ssl.keystore.location"
_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z ]+)-----(.*?)-----END \1-----", re.DOTALL)


def trusted_in_store(data: bytes, password: str) -> str:
    """Returns the certificates of a JKS or PKCS12 trust store as PEM text.

    Of a JKS entry with a chain, only the first certificate counts.
    """
    with _opening("truststore"):
        if data.startswith(jks.MAGIC):
            entries = jks.read_entries(data, password)
            certificates = [
                x509.load_der_x509_certificate(c) for entry in entries for c in entry.chain[:1]
            ]
        else:
            _, own, others = pkcs12.load_key_and_certificates(data, password.encode() or None)
            certificates = [own, *others] if own else others
    if not certificates:
        raise invalid(_TRUSTSTORE, "has no certificate; add the CA with keytool -importcert")
    return _as_pem(certificates)


def identity_in_store(data: bytes, password: str, key_password: str, seal: str) -> tuple[str, str]:
    """Returns the certificate chain and the private key of a JKS or PKCS12 key store, as PEM text.

    The returned key is encrypted with the password `seal`.
    """
    if data.startswith(jks.MAGIC):
        return _identity_in_jks(data, password, key_password or password, seal)
    with _opening("keystore"):
        key, key_certificate, others = pkcs12.load_key_and_certificates(
            data, password.encode() or None
        )
    if key is None or key_certificate is None:
        raise invalid(_KEYSTORE, f"has no key with a certificate; is it meant for {_TRUSTSTORE}?")
    # The other certificates are in any order and may be unrelated, so the chain is built by
    # following each certificate to its issuer.
    by_subject = {other.subject: other for other in others if other != key_certificate}
    chain = [key_certificate]
    while issuer := by_subject.pop(chain[-1].issuer, None):
        chain.append(issuer)
    return _as_pem(chain), _encrypted_pem(key, seal)


def certificates_in_text(name: str, text: str) -> str:
    """The certificates in the value of the property `name`."""
    with _refusing(
        name, "has no valid certificate; give PEM text, and end continued lines with \\"
    ):
        return _as_pem(x509.load_pem_x509_certificates(_refolded(text)))


def key_in_text(name: str, text: str, password: str, seal: str) -> str:
    """Returns the private key in `text`, the value of the property `name`, as PEM encrypted with `seal`.

    `password` is used only if the given key is encrypted.
    """
    is_encrypted = "ENCRYPTED" in text
    problem = (
        "cannot be decrypted; check ssl.key.password"
        if is_encrypted
        else "has no valid key; give PEM text, and end continued lines with \\"
    )
    with _refusing(name, problem):
        secret = password.encode() if is_encrypted else None
        return _encrypted_pem(serialization.load_pem_private_key(_refolded(text), secret), seal)


def _identity_in_jks(data: bytes, password: str, key_password: str, seal: str) -> tuple[str, str]:
    """Returns the certificate chain and the private key of a JKS store, which must have exactly one key."""
    with _opening("keystore"):
        keys = [
            (entry.protected_key, list(map(x509.load_der_x509_certificate, entry.chain)))
            for entry in jks.read_entries(data, password)
            if entry.protected_key
        ]
    if not keys:
        raise invalid(_KEYSTORE, f"has no key; is it meant for {_TRUSTSTORE}?")
    if len(keys) > 1:
        raise invalid(
            _KEYSTORE,
            "has several keys; copy one with"
            " `keytool -importkeystore -srckeystore FILE -srcalias ALIAS -destkeystore client.p12`",
        )
    protected, chain = keys[0]
    with _refusing(_KEYSTORE, "has a key that cannot be decrypted; check ssl.key.password"):
        key = serialization.load_der_private_key(jks.recover_key(protected, key_password), None)
    return _as_pem(chain), _encrypted_pem(key, seal)


def _refolded(text: str) -> bytes:
    """Restores the line breaks of PEM text.

    A properties file loses them, because Java joins a property's continued lines. Java's PEM parser
    accepts such text, but the parser used here does not.
    """
    blocks = []
    for label, body in _BLOCK.findall(text):
        # A colon means the header lines of a traditional encrypted key, so that body is kept as it
        # is. Any other body is plain base64, and is folded into lines of 64 characters.
        lines = [body.strip()] if ":" in body else re.findall(".{1,64}", "".join(body.split()))
        blocks += [f"-----BEGIN {label}-----", *lines, f"-----END {label}-----"]
    return "\n".join(blocks).encode()


def _as_pem(certificates: list[x509.Certificate]) -> str:
    return "".join(certificate.public_bytes(Encoding.PEM).decode() for certificate in certificates)


def _encrypted_pem(key: PrivateKeyTypes, seal: str) -> str:
    encryption = serialization.BestAvailableEncryption(seal.encode())
    return key.private_bytes(Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption).decode()


def _opening(store: str) -> AbstractContextManager[None]:
    return _refusing(
        f"ssl.{store}.location",
        f"cannot be opened; check ssl.{store}.password, and that the file is JKS, PKCS12 or PEM",
    )


@contextmanager
def _refusing(name: str, problem: str) -> Iterator[None]:
    """Converts a parsing or decryption error into the error that the property `name` has this `problem`."""
    try:
        yield
    except ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion:
        # The library's text may quote bytes of a key.
        raise invalid(name, problem) from None
