"""Proof that a multipart upload is ours.

S3 reveals only the key of an incomplete upload, and other plugins use keys of the same form. So a
copy writes a claim before it starts an upload. The claim outlives the copy, because a retried
request may have started a second upload; the sweep removes both.
"""

import hashlib
from typing import Final

from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError

from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

_MAX_KEY_BYTES: Final = 1024


class UploadClaims:
    """One small object per claimed key: named by the key's SHA-256, containing the key."""

    def __init__(self, objects: ObjectStore, key_prefix: str) -> None:
        self._objects = objects
        self._key_prefix = key_prefix
        self._folder = f"{key_prefix}{INTERNAL_FOLDER}uploads/"

    async def claim(self, key: str) -> None:
        """Record that the uploads of a key are ours. Idempotent."""
        await self._objects.put(self._claim_key(key), self._relative(key))

    async def is_claimed(self, key: str) -> bool:
        """Whether the uploads of a key are ours."""
        return await self._objects.size_bytes(self._claim_key(key)) is not None

    async def abort_claimed_before(self, before_ms: int) -> int:
        """Aborts the uploads whose claims were written before a time, and deletes those claims.

        Returns the number of aborted uploads. A failure is raised after the other claims were
        tried.
        """
        aborted = 0
        failure: AquiferError | None = None
        async for claim in self._objects.list_objects(self._folder):
            if claim.modified_ms >= before_ms:
                continue
            try:
                content = await self._objects.get(claim.key, 0, _MAX_KEY_BYTES)
            except RemoteResourceNotFoundError:
                continue  # swept by another replica
            key = self._key_prefix + content.decode(errors="replace")
            content_matches_name = self._claim_key(key) == claim.key
            if content_matches_name:
                try:
                    aborted += await self._objects.abort_uploads(key)
                    await self._objects.delete([claim.key])
                except AquiferError as error:
                    failure = error
        if failure is not None:
            raise failure
        return aborted

    def _claim_key(self, key: str) -> str:
        return self._folder + hashlib.sha256(self._relative(key)).hexdigest()

    def _relative(self, key: str) -> bytes:
        return key.removeprefix(self._key_prefix).encode()
