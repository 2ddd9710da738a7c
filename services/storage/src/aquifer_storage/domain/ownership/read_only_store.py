"""Object store wrapper that refuses every change."""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from typing import NoReturn

from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.formats.batches.checksum import Buffer

from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectInfo, ObjectStore, ObjectUpload, Written


def refuse_write() -> NoReturn:
    """Raises the error of a read-only service."""
    raise PreconditionError(
        "the storage service is read-only, so nothing is written or deleted; unless this is a rehearsal,"
        " unset AQUIFER_STORAGE_READ_ONLY",
        reason=ErrorReason.STORE_MISMATCH,
    )


class ReadOnlyObjectStore:
    """Passes only reads to another store; implements `domain.ports.ObjectStore`."""

    def __init__(self, objects: ObjectStore, key_prefix: str) -> None:
        self._objects = objects
        self._probed = f"{key_prefix}{INTERNAL_FOLDER}store.json"

    async def put(self, key: str, data: Buffer) -> Written:
        refuse_write()

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        refuse_write()

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        refuse_write()

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        refuse_write()

    async def abort_uploads(self, key: str) -> int:
        refuse_write()

    async def delete(self, keys: Sequence[str]) -> None:
        refuse_write()

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        return await self._objects.get(key, position, length_bytes)

    def read(self, key: str, position: int, lengths_bytes: Sequence[int]) -> AsyncGenerator[bytes]:
        return self._objects.read(key, position, lengths_bytes)

    async def size_bytes(self, key: str) -> int | None:
        return await self._objects.size_bytes(key)

    async def is_stamped(self, key: str) -> bool | None:
        return await self._objects.is_stamped(key)

    def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        return self._objects.list_objects(prefix)

    async def check(self) -> None:
        """Check with a listing, because a store's own check may create the bucket or write a probe."""
        async for _ in self._objects.list_objects(self._probed):
            pass

    async def close(self) -> None:
        await self._objects.close()
