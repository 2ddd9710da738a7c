"""The key that protects the credentials with which links log in to their sources. It encrypts no records."""

import asyncio
import base64
import os
import secrets
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from aquifer_core.text.redaction import quotable
from aquifer_rpc.process.durability import flush_path, flush_to_disk
from aquifer_rpc.process.paths import exists

from aquifer_storage.adapters.keys.wrapping_keys import WrappingKey, parse_wrapping_key
from aquifer_storage.domain.ports import KeyWrapper
from aquifer_storage.domain.transform.data_keys import require_ring
from aquifer_storage.domain.transform.envelope import DATA_KEY_BYTES, WrappedKey, key_unavailable

KEY_ID: Final = "(login key)"


class LoginKey:
    """Implements `KeyWrapper` with a single key file, which it reads on each use.

    If a key ring is configured, the ring wraps new data keys instead. The file then only unwraps
    the data keys that it wrapped earlier.
    """

    def __init__(self, path: Path, ring: KeyWrapper | None) -> None:
        self._path = path
        self._ring = ring

    async def wrap(self, data_key: bytes) -> WrappedKey:
        if self._ring is not None:
            return await self._ring.wrap(data_key)
        key = await asyncio.to_thread(self._read, may_create=True)
        return WrappedKey(key_id=KEY_ID, algorithm=key.algorithm, data=key.wrap(data_key))

    async def unwrap(self, wrapped: WrappedKey) -> bytes:
        """Decrypts a data key with the login key, or with the key ring if the ring wrapped it.

        Raises:
            PreconditionError: The key that wrapped it is missing, or has been replaced by another.
        """
        if wrapped.key_id != KEY_ID:
            return await require_ring(self._ring, wrapped, "the login").unwrap(wrapped)
        key = await asyncio.to_thread(self._read, may_create=False)
        if key.algorithm != wrapped.algorithm or (data_key := key.unwrap(wrapped.data)) is None:
            raise key_unavailable(
                KEY_ID, f"the login was encrypted with another key than {self._path} has"
            )
        return data_key

    def _read(self, *, may_create: bool) -> WrappingKey:
        """Reads the key file. With `may_create`, a missing file is first created with a random key."""
        shown = quotable(str(self._path))
        try:
            if may_create and not exists(self._path):
                self._create()
            return parse_wrapping_key(self._path.read_bytes(), f"the login key {shown}")
        except OSError as error:
            cause = f"the login key {shown} cannot be read or created: {error.strerror}"
            raise key_unavailable(
                KEY_ID, f"{cause}; check AQUIFER_STORAGE_ENCRYPTION__LOGIN_KEY_FILE"
            ) from None

    def _create(self) -> None:
        """Creates the key file atomically. If several workers do so at once, the first one's key is kept."""
        with tempfile.NamedTemporaryFile(dir=self._path.parent) as file:
            file.write(base64.b64encode(secrets.token_bytes(DATA_KEY_BYTES)) + b"\n")
            file.flush()
            flush_to_disk(file.fileno())
            with suppress(FileExistsError):
                os.link(file.name, self._path)
        # The file's name must be on disk before the database has a login that needs the key.
        flush_path(self._path.parent)
