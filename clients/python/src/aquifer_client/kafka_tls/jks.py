"""Reads Java's JKS format, which OpenSSL does not."""

import hashlib
import io
from dataclasses import dataclass, field
from typing import Final

MAGIC: Final = bytes.fromhex("feedfeed00000002")
"""Includes the version, which has been 2 since Java 1.2."""

_KEY_ENTRY: Final = 1
_DIGEST_BYTES: Final = 20
_CHECKSUM_SALT: Final = b"Mighty Aphrodite"


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A trusted certificate, or a protected key with its chain. Certificates are DER."""

    chain: list[bytes]
    protected_key: bytes | None = field(repr=False)


def read_entries(data: bytes, password: str) -> list[Entry]:
    """Parses a JKS store. Like Java, it verifies the checksum only if there is a password.

    Raises:
        ValueError: the password is wrong, or the data is damaged.
    """
    body, checksum = data[:-_DIGEST_BYTES], data[-_DIGEST_BYTES:]
    if password and _digest(password, _CHECKSUM_SALT + body) != checksum:
        raise ValueError("wrong checksum")
    stream = io.BytesIO(body[len(MAGIC) :])
    entries = []
    # The number of entries comes first. Each field of variable size follows its length.
    for _ in range(_read_uint(stream, 4)):
        has_key = _read_uint(stream, 4) == _KEY_ENTRY
        _take(stream, _read_uint(stream, 2) + 8)  # alias and date
        key = _take(stream, _read_uint(stream, 4)) if has_key else None
        chain = []
        for _ in range(_read_uint(stream, 4) if has_key else 1):
            _take(stream, _read_uint(stream, 2))  # type of the certificate
            chain.append(_take(stream, _read_uint(stream, 4)))
        entries.append(Entry(chain=chain, protected_key=key))
    return entries


def recover_key(protected_key: bytes, password: str) -> bytes:
    """Decrypts the protected key of a JKS entry, and returns it as PKCS #8 DER.

    The encrypted data consists of a salt, the key XORed with a mask, and a checksum of the key. The
    mask is a chain of SHA-1 digests of the password, which starts from the salt.

    Raises:
        ValueError: the password is wrong.
    """
    fields = io.BytesIO(_read_der_value(io.BytesIO(protected_key)))
    _read_der_value(fields)  # the algorithm; JKS has only one
    encrypted = _read_der_value(fields)
    block, masked = encrypted[:_DIGEST_BYTES], encrypted[_DIGEST_BYTES:-_DIGEST_BYTES]
    mask = b""
    while len(mask) < len(masked):
        block = _digest(password, block)
        mask += block
    key = bytes(byte ^ pad for byte, pad in zip(masked, mask, strict=False))
    if _digest(password, key) != encrypted[-_DIGEST_BYTES:]:
        raise ValueError("wrong checksum")
    return key


def _digest(password: str, data: bytes) -> bytes:
    return hashlib.sha1(password.encode("utf-16-be", "surrogatepass") + data).digest()


def _read_der_value(stream: io.BytesIO) -> bytes:
    """Reads one DER element, and returns its content without the tag and the length."""
    size = _take(stream, 2)[1]
    return _take(stream, _read_uint(stream, size & 0x7F) if size & 0x80 else size)


def _read_uint(stream: io.BytesIO, size_bytes: int) -> int:
    return int.from_bytes(_take(stream, size_bytes))


def _take(stream: io.BytesIO, size_bytes: int) -> bytes:
    if len(data := stream.read(size_bytes)) < size_bytes:
        raise ValueError("truncated")
    return data
