"""The envelope of a segment: its data key, wrapped by a key-encryption key."""

from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import ErrorReason, PreconditionError

CIPHER: Final = "aes-256-gcm"
DATA_KEY_BYTES: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class WrappedKey:
    """A data key, wrapped by the key-encryption key `key_id`. `algorithm` is the provider's name for the wrapping."""

    key_id: str
    algorithm: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope:
    """The wrapped data key of a segment, and the cipher of its chunks and indexes."""

    key: WrappedKey
    cipher: str = CIPHER


def key_unavailable(key_id: str, message: str) -> PreconditionError:
    """Return the error for a key-encryption key that is missing or wrong."""
    return PreconditionError(
        message, reason=ErrorReason.ENCRYPTION_KEY_UNAVAILABLE, metadata={"keyId": key_id}
    )
