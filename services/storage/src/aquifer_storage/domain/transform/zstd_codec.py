"""Compression of chunks with zstd, each as one frame."""

from collections.abc import Sequence
from typing import Final

import zstandard
from aquifer_core.formats.batches.checksum import Buffer

NO_CODEC: Final = "none"
ZSTD: Final = "zstd"
CODECS: Final = (NO_CODEC, ZSTD)
DEFAULT_LEVEL: Final = 1
MAX_LEVEL: Final = 19
_MIN_SAVING_DIVISOR: Final = 32
_SAMPLES: Final = 8
_SAMPLE_BYTES: Final = 16 * 1024


def compress(pieces: Sequence[Buffer], level: int) -> list[bytes] | None:
    """Compresses the pieces as one frame; returns None if that saves less than 1/32 (3 %).

    For a large input a sample is compressed first, so that incompressible data costs little. It
    releases the interpreter lock.
    """
    size_bytes = sum(len(piece) for piece in pieces)
    is_large = size_bytes > 2 * _SAMPLES * _SAMPLE_BYTES
    if is_large and _frame([_sample(pieces, size_bytes)], level=1) is None:
        return None
    return _frame(pieces, level)


def _frame(pieces: Sequence[Buffer], level: int) -> list[bytes] | None:
    """Returns the pieces of one zstd frame, or None if compression saves too little."""
    size_bytes = sum(len(piece) for piece in pieces)
    # Chunks have their own CRC.
    compressor = zstandard.ZstdCompressor(level=level, write_checksum=False)
    frame = compressor.compressobj(size=size_bytes)
    compressed = [frame.compress(piece) for piece in pieces]
    compressed.append(frame.flush())
    stored_bytes = sum(len(piece) for piece in compressed)
    return None if stored_bytes > size_bytes - size_bytes // _MIN_SAVING_DIVISOR else compressed


def _sample(pieces: Sequence[Buffer], size_bytes: int) -> bytes:
    """Returns samples of up to `_SAMPLE_BYTES` each, taken at even distances and concatenated."""
    samples: list[memoryview] = []
    stride = size_bytes // _SAMPLES
    # Both are positions in the concatenation of all pieces.
    piece_start = next_sample_start = 0
    for piece in pieces:
        view = memoryview(piece)
        while next_sample_start < piece_start + len(view):
            start = next_sample_start - piece_start
            samples.append(view[start : start + _SAMPLE_BYTES])
            next_sample_start += stride
        piece_start += len(view)
    return b"".join(samples)


def decompress(data: Buffer, size_bytes: int) -> bytes | None:
    """Decompress a frame of a known size; none when it is not such a frame.

    The size in the frame is checked before memory is allocated. Releases the interpreter lock.
    """
    try:
        if zstandard.frame_content_size(data) != size_bytes:
            return None
        opened = zstandard.ZstdDecompressor().decompress(data, allow_extra_data=False)
    except zstandard.ZstdError:
        return None
    return opened if len(opened) == size_bytes else None


def first_frame(data: memoryview) -> tuple[int, bytes] | None:
    """Returns the stored size and the content of the frame at the start of the data; None if no
    whole frame is there.
    """
    if data[: len(zstandard.FRAME_HEADER)] != zstandard.FRAME_HEADER:
        return None
    frame = zstandard.ZstdDecompressor().decompressobj()
    try:
        content = frame.decompress(data)
    except zstandard.ZstdError:
        return None
    return (len(data) - len(frame.unused_data), content) if frame.eof else None
