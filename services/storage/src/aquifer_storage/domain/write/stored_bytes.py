"""Compares stored objects with local bytes."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final, Protocol

from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import Buffer

_COMPARED_BYTES: Final = 1 << 20


class _Readable(Protocol):
    def read(
        self, key: str, position: int, lengths_bytes: Sequence[int]
    ) -> AsyncGenerator[bytes]: ...


async def is_stored(objects: _Readable, key: str, data: Buffer) -> bool:
    """Whether an object starts with the given bytes; false if it does not exist."""
    view = memoryview(data)
    pieces = [view[at : at + _COMPARED_BYTES] for at in range(0, len(view), _COMPARED_BYTES)]
    stored = objects.read(key, 0, [len(piece) for piece in pieces])
    try:
        async with aclosing(stored):
            waiting = iter(pieces)
            return all([piece == next(waiting) async for piece in stored])
    except RemoteResourceNotFoundError:
        return False
