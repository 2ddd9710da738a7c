"""Memory budget and buffer pool for upload parts."""

import asyncio
import mmap
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.runtime.limits import LOW_PRIORITY, WeightedSemaphore

_SPARE_S: Final = 5.0
_HUGE_PAGE_BYTES: Final = 2 << 20

type _Memory = bytearray | mmap.mmap


class PartBuffer:
    """A part that is being filled or uploaded."""

    __slots__ = ("_buffer", "filled_bytes")

    def __init__(self, memory: _Memory) -> None:
        self._buffer = memory
        self.filled_bytes = 0

    @property
    def size_bytes(self) -> int:
        return len(self._buffer)

    @property
    def is_full(self) -> bool:
        return self.filled_bytes == len(self._buffer)

    @property
    def data(self) -> memoryview:
        """The filled bytes."""
        return memoryview(self._buffer)[: self.filled_bytes]

    def take_memory(self) -> _Memory:
        """Detach and return the memory, for reuse by another buffer."""
        memory, self._buffer = self._buffer, bytearray()
        return memory

    def fill(self, data: memoryview) -> int:
        """Copy as much as fits; returns the number of bytes."""
        taken = min(len(data), len(self._buffer) - self.filled_bytes)
        end = self.filled_bytes + taken
        # A bytearray would first copy the data into a temporary one.
        memoryview(self._buffer)[self.filled_bytes : end] = data[:taken]
        self.filled_bytes = end
        return taken


class PartBudget:
    """Allocates buffers within a byte budget, in FIFO order.

    Released buffers are reused, and kept for a few seconds when idle, because fresh memory is slow without huge
    pages. Spare buffers count towards the budget.
    """

    def __init__(
        self,
        capacity_bytes: int,
        reservable_bytes: int = 0,
        holdable_bytes: int = 0,
        *,
        spare_s: float = _SPARE_S,
    ) -> None:
        self._capacity_bytes = capacity_bytes
        self._reservable_bytes = reservable_bytes
        self._holdable_bytes = holdable_bytes
        self._spare_s = spare_s
        self._total = WeightedSemaphore(capacity_bytes)
        self._held = WeightedSemaphore(holdable_bytes)
        self._spare: list[_Memory] = []
        self._spare_ends: asyncio.TimerHandle | None = None

    @property
    def used_bytes(self) -> int:
        """Bytes in buffers, holds and reservations."""
        return self._total.used

    async def acquire(self, size_bytes: int) -> PartBuffer:
        """Wait for budget and return an empty buffer.

        Raises:
            InvalidConfigurationError: the budget is smaller than that.
        """
        if size_bytes > self._capacity_bytes:
            raise InvalidConfigurationError(
                f"a part of {size_bytes} bytes does not fit into the upload budget of {self._capacity_bytes}"
            )
        await self._total.acquire(size_bytes)
        try:
            return PartBuffer(self._memory(size_bytes))
        except MemoryError:
            self._total.release(size_bytes)
            raise

    def release(self, buffer: PartBuffer) -> None:
        """Release a buffer, which must not be used afterwards."""
        self._total.release(buffer.size_bytes)
        self._spare.append(buffer.take_memory())
        self._note_idle()

    @property
    def spare_bytes(self) -> int:
        """Memory retained for reuse."""
        return sum(map(len, self._spare))

    @asynccontextmanager
    async def hold(self, size_bytes: int) -> AsyncIterator[None]:
        """Hold budget for memory other than buffers; buffer requests take priority.

        The total is capped at `holdable_bytes`, for the reason given in `try_reserve`. A larger request is
        charged that amount and runs alone.
        """
        weight = min(size_bytes, self._holdable_bytes)
        try:
            async with self._held.hold(weight), self._total.hold(weight, LOW_PRIORITY):
                self._fit_spare()
                yield
        finally:
            self._note_idle()

    def try_reserve(self, size_bytes: int) -> bool:
        """Reserve budget for memory other than buffers, if that needs no waiting.

        The total is capped at `reservable_bytes`: a holder may wait for a buffer, so the remainder must fit one.
        """
        if size_bytes > self._reservable_bytes or not self._total.try_acquire(size_bytes):
            return False
        self._reservable_bytes -= size_bytes
        self._fit_spare()
        return True

    def give_back(self, size_bytes: int) -> None:
        """Release a reservation made by `try_reserve`."""
        self._reservable_bytes += size_bytes
        self._total.release(size_bytes)

    def _note_idle(self) -> None:
        if not self.used_bytes and self._spare_ends is None:
            loop = asyncio.get_running_loop()
            self._spare_ends = loop.call_later(self._spare_s, self._drop_spare)

    def _memory(self, size_bytes: int) -> _Memory:
        for number, spare in enumerate(self._spare):
            if len(spare) == size_bytes:
                del self._spare[number]
                self._fit_spare()
                return spare
        self._spare.clear()  # spare buffers of other sizes
        return _allocate(size_bytes)

    def _fit_spare(self) -> None:
        while self._spare and self.used_bytes + self.spare_bytes > self._capacity_bytes:
            del self._spare[0]

    def _drop_spare(self) -> None:
        self._spare_ends = None
        if not self.used_bytes:
            self._spare.clear()


def _allocate(size_bytes: int) -> _Memory:
    """Map a large buffer: a bytearray would be zeroed at once, which stalls the loop for 1 ms per MiB.

    Huge pages save two thirds of the time to fill it.
    """
    if size_bytes < _HUGE_PAGE_BYTES:
        return bytearray(size_bytes)
    try:
        memory = mmap.mmap(-1, size_bytes, mmap.MAP_PRIVATE)
    except OSError as error:
        raise MemoryError(f"a buffer of {size_bytes} bytes: {error}") from error
    with suppress(AttributeError, OSError):  # only Linux has them, and not every kernel
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memory
