"""The framing that Java clients put around snappy blocks; other clients send one bare block."""

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.checksum import Buffer

__all__ = ["frame_snappy_blocks", "iter_snappy_blocks"]

_MAGIC: Final = b"\x82SNAPPY\x00"
_HEADER_BYTES: Final = 16  # the magic, the version and the lowest compatible version
_LENGTH: Final = struct.Struct(">i")


def iter_snappy_blocks(data: Buffer) -> Iterator[memoryview]:
    """Yield the raw snappy blocks of compressed records, framed or not.

    Raises:
        CorruptRecordError: The framing is truncated.
    """
    view = memoryview(data)
    if bytes(view[: len(_MAGIC)]) != _MAGIC:
        yield view
        return
    position = _HEADER_BYTES
    while position < len(view):
        start = position + _LENGTH.size
        if start > len(view):
            raise CorruptRecordError(f"snappy framing is truncated at byte {position}")
        (length,) = _LENGTH.unpack_from(view, position)
        if length < 0 or start + length > len(view):
            raise CorruptRecordError(f"invalid snappy block of {length} bytes at byte {position}")
        yield view[start : start + length]
        position = start + length


def frame_snappy_blocks(blocks: Iterable[bytes]) -> bytes:
    """Frame raw snappy blocks as Java clients do."""
    header = _MAGIC + struct.pack(">ii", 1, 1)
    return header + b"".join(_LENGTH.pack(len(block)) + block for block in blocks)
