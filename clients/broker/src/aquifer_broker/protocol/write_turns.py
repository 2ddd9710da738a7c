"""Writes large responses in slices, one per event loop iteration across all connections."""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence

Buffer = bytes | bytearray | memoryview


class WriteScheduler:
    """Grants one write per event loop iteration, in FIFO order.

    The loop polls its sockets between writes, so a small request waits for one slice instead of all large responses.
    """

    def __init__(self) -> None:
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._taken = False

    async def next(self) -> None:
        """Waits for permission to write, which is immediate if no write happened in this iteration."""
        loop = asyncio.get_running_loop()
        if self._taken:
            turn: asyncio.Future[None] = loop.create_future()
            self._waiting.append(turn)
            await turn
            return
        self._taken = True
        loop.call_soon(self._pass_on)

    def _pass_on(self) -> None:
        """Gives this iteration's write to the first waiter, or leaves it free if nobody waits."""
        while self._waiting:
            turn = self._waiting.popleft()
            # Skip cancelled waiters.
            if not turn.done():
                turn.set_result(None)
                asyncio.get_running_loop().call_soon(self._pass_on)
                return
        self._taken = False


def slices_of(buffers: Sequence[Buffer], max_bytes: int) -> Iterator[list[Buffer]]:
    """Splits buffers into slices of bounded total size, in order and without copying."""
    current_slice: list[Buffer] = []
    room_bytes = max_bytes
    for buffer in buffers:
        rest: Buffer = buffer
        while len(rest) > room_bytes:
            # Fill the current slice with the start of the buffer, and begin the next slice.
            view = memoryview(rest)
            if room_bytes:
                current_slice.append(view[:room_bytes])
            yield current_slice
            rest, current_slice, room_bytes = view[room_bytes:], [], max_bytes
        current_slice.append(rest)
        room_bytes -= len(rest)
    if current_slice:
        yield current_slice
