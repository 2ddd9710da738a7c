"""Local RSA and AES key-encryption keys."""

import base64
import binascii
import hmac
from abc import ABC, abstractmethod
from typing import Final

from aquifer_core.config.text import NotUtf8Error, decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)

_PEM: Final = b"-----BEGIN "
_PRIVATE: Final = b"PRIVATE KEY-----"
_MIN_RSA_BITS: Final = 2048
_AES_BYTES: Final = 32


class WrappingKey(ABC):
    """A key-encryption key, which wraps (encrypts) and unwraps data keys.

    Attributes:
        fingerprint: Identifies the key without revealing anything about it. The public and the
            private key of a pair have the same fingerprint.
    """

    algorithm: str
    fingerprint: str

    @abstractmethod
    def wrap(self, data_key: bytes) -> bytes:
        """Wrap a data key."""

    @abstractmethod
    def unwrap(self, wrapped: bytes) -> bytes | None:
        """Unwrap a data key; None if another key wrapped it, or this is only a public key."""


class RsaWrappingKey(WrappingKey):
    """RSA-OAEP with SHA-256; a public key alone wraps but does not unwrap."""

    algorithm = "rsa-oaep-sha256"

    def __init__(self, key: RSAPublicKey | RSAPrivateKey) -> None:
        self._private = key if isinstance(key, RSAPrivateKey) else None
        self._public = key.public_key() if isinstance(key, RSAPrivateKey) else key
        self.fingerprint = _fingerprint(self._public.public_bytes(Encoding.DER, PublicFormat.PKCS1))

    def wrap(self, data_key: bytes) -> bytes:
        return self._public.encrypt(data_key, _oaep())

    def unwrap(self, wrapped: bytes) -> bytes | None:
        if self._private is None:
            return None
        try:
            return self._private.decrypt(wrapped, _oaep())
        except ValueError:
            return None


class AesWrappingKey(WrappingKey):
    """AES-256 key wrap (RFC 3394), which is authenticated and needs no nonce."""

    algorithm = "aes-256-kw"

    def __init__(self, key: bytes) -> None:
        self._key = key
        self.fingerprint = _fingerprint(key)

    def wrap(self, data_key: bytes) -> bytes:
        return aes_key_wrap(self._key, data_key)

    def unwrap(self, wrapped: bytes) -> bytes | None:
        try:
            return aes_key_unwrap(self._key, wrapped)
        except InvalidUnwrap, ValueError:
            return None


def parse_wrapping_key(content: bytes, where: str) -> WrappingKey:
    """Parses a key file: an RSA private or public key in PEM, or an AES key of 32 bytes in base64.

    `where` names the key in error messages.

    Raises:
        InvalidConfigurationError: The content has neither form. The message never includes the key.
    """
    try:
        # Remove the indentation and the carriage returns that an editor may have added.
        content = "\n".join(map(str.strip, decode_edited_text(content).split("\n"))).encode()
    except NotUtf8Error as error:
        raise InvalidConfigurationError(
            f"{where}: {error}, with a PEM key or {_AES_BYTES} bytes in base64"
        ) from None
    if _PEM in content:
        return RsaWrappingKey(_parse_pem(content, where))
    try:
        key = base64.b64decode(content.strip(), validate=True)
    except binascii.Error:
        key = b""
    if len(key) != _AES_BYTES:
        raise InvalidConfigurationError(
            f"{where} is neither a PEM key nor {_AES_BYTES} bytes in base64"
        )
    return AesWrappingKey(key)


def _parse_pem(content: bytes, where: str) -> RSAPublicKey | RSAPrivateKey:
    """Parses an RSA key, and refuses one that is too short or is protected by a passphrase."""
    try:
        is_private = _PRIVATE in content
        key = load_pem_private_key(content, None) if is_private else load_pem_public_key(content)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise InvalidConfigurationError(
            f"{where} is not a readable PEM key; keys with a passphrase are not supported"
        ) from error
    if not isinstance(key, RSAPublicKey | RSAPrivateKey) or key.key_size < _MIN_RSA_BITS:
        raise InvalidConfigurationError(
            f"{where} is not an RSA key of at least {_MIN_RSA_BITS} bits"
        )
    return key


def _fingerprint(key: bytes) -> str:
    return hmac.new(key, b"aquifer key fingerprint", "sha256").hexdigest()[:32]


def _oaep() -> OAEP:
    return OAEP(mgf=MGF1(hashes.SHA256()), algorithm=hashes.SHA256(), label=None)
