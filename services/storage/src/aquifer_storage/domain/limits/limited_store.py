"""Object store wrapper that applies the limits of one kind of work."""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing

from aquifer_core.formats.batches.checksum import Buffer

from aquifer_storage.domain.limits.work_limits import Work, WorkGate, WorkLimits
from aquifer_storage.domain.ports import ObjectInfo, ObjectStore, ObjectUpload, Written


class LimitedObjectStore:
    """Applies the limits of one kind of work to a store; implements `domain.ports.ObjectStore`.

    Each request holds a permit of the concurrency limit (`request`), and is charged its bytes
    against the rate limit (`pay`). Deletions always use the limits of `Work.DELETE`.
    """

    def __init__(self, objects: ObjectStore, limits: WorkLimits, work: Work) -> None:
        self._objects = objects
        self._gate = limits.of(work)
        self._deletions = limits.of(Work.DELETE)

    async def put(self, key: str, data: Buffer) -> Written:
        async with self._gate.request():
            await self._gate.pay(len(data))
            return await self._objects.put(key, data)

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        async with self._gate.request():
            await self._gate.pay(len(data))
            return await self._objects.create(key, data, sha256=sha256)

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        async with self._gate.request():
            await self._gate.pay(len(data))
            return await self._objects.replace(key, data, found=found)

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        async with self._gate.request():
            upload = await self._objects.start_upload(key, part_size_bytes)
        return _LimitedUpload(upload, self._gate)

    async def abort_uploads(self, key: str) -> int:
        async with self._deletions.request():
            return await self._objects.abort_uploads(key)

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        async with self._gate.request():
            await self._gate.pay(length_bytes or 0)
            data = await self._objects.get(key, position, length_bytes)
            if length_bytes is None:
                await self._gate.pay(len(data))
        return data

    async def read(
        self, key: str, position: int, lengths_bytes: Sequence[int]
    ) -> AsyncGenerator[bytes]:
        """Yields adjacent ranges of an object, holding one permit for all of them.

        The read keeps its connection between ranges. If it released its permit there, a request
        that waits for a connection could take the permit, and the two would deadlock.
        """
        async with (
            self._gate.request(),
            aclosing(self._objects.read(key, position, lengths_bytes)) as pieces,
        ):
            # Charge first: otherwise cancelled readers could consume all bandwidth uncharged.
            for length_bytes in lengths_bytes:
                await self._gate.pay(length_bytes)
                data = await anext(pieces, None)
                if data is None:
                    return
                yield data

    async def size_bytes(self, key: str) -> int | None:
        async with self._gate.request():
            return await self._objects.size_bytes(key)

    async def is_stamped(self, key: str) -> bool | None:
        async with self._gate.request():
            return await self._objects.is_stamped(key)

    async def delete(self, keys: Sequence[str]) -> None:
        async with self._deletions.request():
            await self._objects.delete(keys)

    def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        return self._objects.list_objects(prefix)

    async def check(self) -> None:
        """Check that the store is usable, bypassing the limits."""
        await self._objects.check()

    async def close(self) -> None:
        await self._objects.close()


class _LimitedUpload:
    """Applies limits to an upload; implements `domain.ports.ObjectUpload`."""

    def __init__(self, upload: ObjectUpload, gate: WorkGate) -> None:
        self._upload = upload
        self._gate = gate

    async def put_part(self, number: int, data: Buffer) -> None:
        async with self._gate.request():
            await self._gate.pay(len(data))
            await self._upload.put_part(number, data)

    async def complete(self) -> bool:
        async with self._gate.request():
            return await self._upload.complete()

    async def abort(self) -> None:
        """Abort the upload, bypassing the limits because it frees resources."""
        await self._upload.abort()
