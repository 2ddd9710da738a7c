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
    """Allocates buffers for upload parts within a byte budget, in FIFO order.

    A released buffer becomes a *spare*. Spares are reused, and kept for a few seconds when the
    budget is idle, because fresh memory is slow without huge pages. They count towards the budget.

    Memory other than buffers can be charged too: `hold` waits for room, and `try_reserve` does not.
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
        # How many more bytes `try_reserve` may grant. It falls with each reservation.
        self._reservable_bytes = reservable_bytes
        # The most that all callers of `hold` may be charged together.
        self._holdable_bytes = holdable_bytes
        # How long the spares are kept once the budget is idle.
        self._spare_s = spare_s
        # `_total` counts buffers, holds and reservations. `_held` counts only the holds.
        self._total = WeightedSemaphore(capacity_bytes)
        self._held = WeightedSemaphore(holdable_bytes)
        self._spare: list[_Memory] = []
        self._spare_timer: asyncio.TimerHandle | None = None

    @property
    def used_bytes(self) -> int:
        """Bytes in buffers, holds and reservations."""
        return self._total.used

    async def acquire(self, size_bytes: int) -> PartBuffer:
        """Waits for room in the budget and returns an empty buffer.

        Raises:
            InvalidConfigurationError: The whole budget is smaller than `size_bytes`.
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
        self._drop_spare_later_if_idle()

    @property
    def spare_bytes(self) -> int:
        """Memory retained for reuse."""
        return sum(map(len, self._spare))

    @asynccontextmanager
    async def hold(self, size_bytes: int) -> AsyncIterator[None]:
        """Charges the budget, during the block, for memory other than buffers.

        It waits for room, and lets requests for buffers go first. A caller may need a buffer during
        the block, so holds must not fill the budget: together they get at most `holdable_bytes`. A
        single hold above that size is charged `holdable_bytes`, and so excludes all other holds.
        """
        weight = min(size_bytes, self._holdable_bytes)
        try:
            async with self._held.hold(weight), self._total.hold(weight, LOW_PRIORITY):
                self._trim_spare_to_budget()
                yield
        finally:
            self._drop_spare_later_if_idle()

    def try_reserve(self, size_bytes: int) -> bool:
        """Reserves budget for memory other than buffers without waiting, and returns whether it could.

        All reservations together get at most `reservable_bytes`, because the caller may then wait
        for a buffer, which must fit into the rest of the budget.
        """
        if size_bytes > self._reservable_bytes or not self._total.try_acquire(size_bytes):
            return False
        self._reservable_bytes -= size_bytes
        self._trim_spare_to_budget()
        return True

    def give_back(self, size_bytes: int) -> None:
        """Release a reservation made by `try_reserve`."""
        self._reservable_bytes += size_bytes
        self._total.release(size_bytes)

    def _drop_spare_later_if_idle(self) -> None:
        if not self.used_bytes and self._spare_timer is None:
            loop = asyncio.get_running_loop()
            self._spare_timer = loop.call_later(self._spare_s, self._drop_spare)

    def _memory(self, size_bytes: int) -> _Memory:
        """Returns a spare of exactly this size, or drops all spares and allocates new memory."""
        for number, spare in enumerate(self._spare):
            if len(spare) == size_bytes:
                del self._spare[number]
                self._trim_spare_to_budget()
                return spare
        self._spare.clear()  # spare buffers of other sizes
        return _allocate(size_bytes)

    def _trim_spare_to_budget(self) -> None:
        while self._spare and self.used_bytes + self.spare_bytes > self._capacity_bytes:
            del self._spare[0]

    def _drop_spare(self) -> None:
        self._spare_timer = None
        if not self.used_bytes:
            self._spare.clear()


def _allocate(size_bytes: int) -> _Memory:
    """Allocates a buffer's memory: a bytearray if it is small, and otherwise an anonymous mapping.

    A large bytearray would be zeroed at once, which stalls the event loop for 1 ms per MiB. Huge
    pages save two thirds of the time to fill the mapping.
    """
    if size_bytes < _HUGE_PAGE_BYTES:
        return bytearray(size_bytes)
    try:
        memory = mmap.mmap(-1, size_bytes, mmap.MAP_PRIVATE)
    except OSError as error:
        raise MemoryError(f"a buffer of {size_bytes} bytes: {error}") from error
    with suppress(AttributeError, OSError):  # Only some Linux kernels have huge pages.
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memory
