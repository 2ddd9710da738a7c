"""Uploads the `.log` object, in one request or as parallel parts."""

import asyncio
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Final, Self

from aquifer_core.errors import AquiferError, ConcurrentUpdateError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.runtime.limits import WeightedSemaphore

from aquifer_storage.domain.limits.part_budget import PartBudget, PartBuffer
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.ports import ObjectStore, ObjectUpload, Written
from aquifer_storage.domain.store_speed import StoreSpeed
from aquifer_storage.domain.write.stored_bytes import is_stored

# An encrypted log ends with the authentication tag of its last chunk, which no two copies share.
_END_BYTES: Final = 16


class ConcurrentCopyError(ConcurrentUpdateError):
    """Another copy of the same segment has written the object."""


class LogUpload:
    """Uploads one object from a sequential stream.

    It is an async context manager. On an error it waits for the parts in flight and releases all
    buffers, and the caller then calls `abort`. `is_visible` tells whether the object may exist, and
    `is_confirmed` whether the store confirmed its checksum.

    Args:
        max_size_bytes: An upper bound of the object's size.
        budget: The memory budget that all uploads share.
        speed: Decides how many parts are in flight, unless the options fix that.
        replaces: Whether an earlier copy's object of the same size has the same bytes, so that
            overwriting it is safe.
        is_copied: Called if the object already exists, and returns whether the copy that wrote it
            has finished. If it is None, that copy counts as unfinished.
    """

    def __init__(
        self,
        objects: ObjectStore,
        key: str,
        max_size_bytes: int,
        budget: PartBudget,
        options: StorageOptions,
        *,
        speed: StoreSpeed,
        replaces: bool = True,
        is_copied: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        self._objects = objects
        self._key = key
        self._budget = budget
        self._options = options
        self._speed = speed
        self._replaces = replaces
        self._is_copied = is_copied
        self._end = b""  # The last `_END_BYTES` bytes that were appended.
        # Whether the whole object fits one buffer, which is sent in one request.
        self.is_single = max_size_bytes <= options.single_put_max_bytes
        self._buffer_bytes = max_size_bytes if self.is_single else options.part_size_bytes
        self._buffer: PartBuffer | None = None  # The buffer that is being filled.
        self._upload: ObjectUpload | None = None  # The multipart upload, from its first part on.
        self._parts = 0  # The number of parts started so far.
        self._slots = WeightedSemaphore(1)  # One permit for each part in flight.
        self._tasks = asyncio.TaskGroup()
        self.stored_bytes = 0
        self.is_visible = False
        self.is_confirmed = False

    async def __aenter__(self) -> Self:
        await self._tasks.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            await self._tasks.__aexit__(kind, error, traceback)
        except BaseExceptionGroup as group:
            raise _most_informative(group) from group
        finally:
            if self._buffer is not None:
                self._budget.release(self._buffer)
                self._buffer = None

    async def make_room(self) -> None:
        """Waits until there is a buffer with free space.

        A full buffer is first sent as a part, which may wait for parts in flight. A new buffer may
        wait for the memory budget. Call it before receiving bytes, so that none are held while
        waiting.
        """
        if self._buffer is not None and self._buffer.is_full:
            await self._send_part()
        if self._buffer is None:
            self._buffer = await self._budget.acquire(self._buffer_bytes)

    async def append(self, pieces: list[Buffer]) -> None:
        """Copies the pieces into the upload's buffers, waiting for free space as necessary.

        It empties the list, so that each piece's memory can be freed once it is copied.
        """
        pieces.reverse()
        while pieces:
            rest = memoryview(pieces.pop())
            while rest:
                await self.make_room()
                copied_bytes = self._fill(rest)
                # Remember the object's last bytes, by which a multipart upload is recognised later.
                copied_end = bytes(rest[:copied_bytes][-_END_BYTES:])
                self._end = (self._end + copied_end)[-_END_BYTES:]
                self.stored_bytes += copied_bytes
                rest = rest[copied_bytes:]

    async def complete(self, sha256: str | None = None) -> None:
        """Sends the remaining bytes and makes the object visible.

        Args:
            sha256: The hex SHA-256 of all bytes, if it is known.

        Raises:
            ConcurrentCopyError: Another copy has finished, or has written different content.
        """
        if self._upload is not None:
            if self._buffer is not None and self._buffer.filled_bytes:
                await self._send_part()
            self._slots.resize(1)
            await self._slots.acquire()  # granted once no part is in flight
        # Set before the request, because one that fails may still have created the object.
        self.is_visible = True
        is_created = await self._make_visible(sha256)
        # An object that already exists is acceptable if it has this upload's bytes.
        if not is_created and not await self._accepts_existing():
            self.is_visible = False
            raise ConcurrentCopyError(f"another copy has written {self._key}")

    async def abort(self) -> None:
        """Discard the parts. Call it after leaving the context."""
        if self._upload is not None:
            await self._upload.abort()

    def _fill(self, data: memoryview) -> int:
        # Keep no other reference: the buffer's memory is reused once it is sent.
        return 0 if self._buffer is None else self._buffer.fill(data)

    async def _make_visible(self, sha256: str | None) -> bool:
        if self._upload is not None:
            return await self._upload.complete()
        data = self._buffer.data if self._buffer else b""
        written = await self._objects.create(self._key, data, sha256=sha256)
        self.is_confirmed = written is Written.CONFIRMED
        return bool(written)

    async def _accepts_existing(self) -> bool:
        """Returns whether the object that already exists can count as this upload's.

        The object counts if it has this upload's bytes, for example because it is our own write
        whose response was lost. An object with other bytes is from a copy with different
        compression or encryption. It must not be overwritten, since that copy may be about to
        finish.

        This may write to the store: see the last case below.
        """
        if self._is_copied is not None and await self._is_copied():
            return False
        if await self._objects.size_bytes(self._key) != self.stored_bytes:
            return False
        if self._upload is not None or self._buffer is None:
            # The store has verified each part of a multipart upload, so comparing the last bytes
            # suffices. An upload without a buffer is empty.
            position = self.stored_bytes - len(self._end)
            return await self._objects.get(self._key, position, len(self._end)) == self._end
        # The store has not confirmed the checksum of a single request. So compare the whole object
        # or, if all copies of this log have the same bytes, simply write it again.
        if not self._replaces:
            return await is_stored(self._objects, self._key, self._buffer.data)
        written = await self._objects.put(self._key, self._buffer.data)
        self.is_confirmed = written is Written.CONFIRMED
        return True

    async def _send_part(self) -> None:
        """Starts sending the current buffer as the next part, once few enough parts are in flight.

        The first call begins the multipart upload.
        """
        if self._upload is None:
            self._upload = await self._objects.start_upload(self._key, self._buffer_bytes)
        self._slots.resize(self._options.parallel_parts or self._speed.parallel_parts())
        await self._slots.acquire()
        buffer, self._buffer = self._buffer, None
        if buffer is not None:
            self._parts += 1
            part = self._tasks.create_task(self._upload.put_part(self._parts, buffer.data))
            # A callback frees the buffer, because a task that is cancelled before it has begun runs
            # no cleanup of its own.
            part.add_done_callback(lambda _: self._sent(buffer))

    def _sent(self, buffer: PartBuffer) -> None:
        self._budget.release(buffer)
        self._slots.release()


def _most_informative(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Returns the first `AquiferError` in a group and its subgroups, or else the first error."""
    flat = [
        _most_informative(error) if isinstance(error, BaseExceptionGroup) else error
        for error in group.exceptions
    ]
    ours = [error for error in flat if isinstance(error, AquiferError)]
    return (ours or flat)[0]
