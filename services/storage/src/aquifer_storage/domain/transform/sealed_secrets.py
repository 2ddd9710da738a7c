"""Encrypts small secrets that others store, each with a data key of its own."""

import json
import secrets
from typing import Final

from aquifer_core.errors import InvalidRequestError
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from aquifer_storage.domain.ports import KeyWrapper
from aquifer_storage.domain.transform.data_keys import require_ring
from aquifer_storage.domain.transform.envelope import DATA_KEY_BYTES, WrappedKey, key_unavailable

# A data key encrypts only once.
_NONCE: Final = bytes(12)


async def seal(ring: KeyWrapper | None, secret: bytes, purpose: str) -> tuple[bytes, str]:
    """Encrypts a secret with a new data key, so that it can be decrypted only for `purpose`.

    Returns the sealed secret, which includes the wrapped data key, and the id of the ring's key
    that is needed to unseal it.

    Raises:
        PreconditionError: There is no key ring.
    """
    if ring is None:
        raise key_unavailable(
            "",
            "a login is stored only encrypted, and the storage service has no key;"
            " set AQUIFER_STORAGE_ENCRYPTION__LOGIN_KEY_FILE, which encrypts nothing else (docs/secure/encryption.md)",
        )
    data_key = secrets.token_bytes(DATA_KEY_BYTES)
    key = await ring.wrap(data_key)
    encrypted = AESGCM(data_key).encrypt(_NONCE, secret, _context(purpose))
    fields = [key.key_id, key.algorithm, key.data.hex(), encrypted.hex()]
    return json.dumps(fields).encode(), key.key_id


async def unseal(ring: KeyWrapper | None, sealed: bytes, purpose: str) -> bytes:
    """Decrypts and returns a secret that `seal` has encrypted for the same `purpose`.

    Raises:
        PreconditionError: The ring's key is missing.
        InvalidRequestError: The secret is damaged, or was sealed for another purpose.
    """
    try:
        key_id, algorithm, wrapped, encrypted = map(str, json.loads(sealed))
        key = WrappedKey(key_id=key_id, algorithm=algorithm, data=bytes.fromhex(wrapped))
        data_key = await require_ring(ring, key, "the login").unwrap(key)
        return AESGCM(data_key).decrypt(_NONCE, bytes.fromhex(encrypted), _context(purpose))
    except ValueError, TypeError, InvalidTag:
        raise InvalidRequestError(
            "the stored login is damaged, or was given for other brokers"
        ) from None


def _context(purpose: str) -> bytes:
    """The prefix keeps a caller from decrypting a chunk of a segment."""
    return f"aquifer secret for {purpose}".encode()
