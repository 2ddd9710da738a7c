"""Compression of a batch's records, in the framing that every Kafka client reads."""

import sys
import zlib
from collections.abc import Iterator

import cramjam

from aquifer_core.formats.batches.batch_layout import CompressionCodec
from aquifer_core.formats.batches.snappy_framing import frame_snappy_blocks

__all__ = ["compress_records"]

_SNAPPY_BLOCK_BYTES = 32 << 10
_PIECE_BYTES = 256 << 10
# Magic number; independent blocks without checksums; 64 KiB blocks; the checksum of those two bytes.
_LZ4_HEADER = bytes.fromhex("04224d18 60 40 82")
_LZ4_BLOCK_BYTES = 64 << 10
_LZ4_UNCOMPRESSED = 1 << 31
_LZ4_END = bytes(4)


def compress_records(
    codec: CompressionCodec, data: bytes, level: int | None = None, limit_bytes: int = sys.maxsize
) -> bytes:
    """Compresses encoded records; a level of None is the codec's default.

    A result that is larger than `limit_bytes` may be incomplete, because gzip and lz4 stop once
    their output passes the limit. At high levels these codecs can take seconds for a megabyte.
    """
    match codec:
        case CompressionCodec.NONE:
            return data
        case CompressionCodec.GZIP:
            return _up_to(limit_bytes, _gzip_pieces(data, -1 if level is None else level))
        case CompressionCodec.SNAPPY:
            return frame_snappy_blocks(
                bytes(cramjam.snappy.compress_raw(data[at : at + _SNAPPY_BLOCK_BYTES]))
                for at in range(0, len(data), _SNAPPY_BLOCK_BYTES)
            )
        case CompressionCodec.LZ4:
            # In Kafka, the default level 9 means the fast compressor. In cramjam that is level 0.
            return _up_to(limit_bytes, _lz4_pieces(data, 0 if level in (None, 9) else level))
        case CompressionCodec.ZSTD:
            return bytes(cramjam.zstd.compress(data, level=level))


def _gzip_pieces(data: bytes, level: int) -> Iterator[bytes]:
    compressor = zlib.compressobj(level, wbits=16 + zlib.MAX_WBITS)
    for at in range(0, len(data), _PIECE_BYTES):
        yield compressor.compress(data[at : at + _PIECE_BYTES])
    yield compressor.flush()


def _lz4_pieces(data: bytes, level: int | None) -> Iterator[bytes]:
    """Yields the header, the blocks and the end mark of an LZ4 frame as Kafka writes it.

    cramjam's own frame always has block checksums, which some clients misread.
    """
    yield _LZ4_HEADER
    for at in range(0, len(data), _LZ4_BLOCK_BYTES):
        # cramjam's `compress_block` ignores the level. So each block is compressed as a frame,
        # and the frame's header and trailer are then cut off.
        compressor = cramjam.lz4.Compressor(level=level, content_checksum=False, block_linked=False)
        compressor.compress(data[at : at + _LZ4_BLOCK_BYTES])
        block = memoryview(compressor.finish())[len(_LZ4_HEADER) :]
        # A block begins with its size in four bytes, whose top bit marks it as uncompressed.
        size_bytes = int.from_bytes(block[:4], "little") & ~_LZ4_UNCOMPRESSED
        yield bytes(block[: 4 + size_bytes])
    yield _LZ4_END


def _up_to(limit_bytes: int, pieces: Iterator[bytes]) -> bytes:
    """Joins the pieces, and stops after the first one that takes the total past `limit_bytes`."""
    taken = []
    for piece in pieces:
        taken.append(piece)
        limit_bytes -= len(piece)
        if limit_bytes < 0:
            break
    return b"".join(taken)
