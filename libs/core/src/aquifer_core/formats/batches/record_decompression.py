"""Decompression of record batches."""

import mmap
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

import cramjam

from aquifer_core.bounds.records import DECOMPRESSED_BATCH
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import CompressionCodec, RecordBatch
from aquifer_core.formats.batches.records import Record, decode_records
from aquifer_core.formats.batches.snappy_framing import iter_snappy_blocks
from aquifer_core.formats.batches.work_meter import UNMETERED, WorkMeter

__all__ = ["ExpansionError", "decompress_new_records", "decompress_records", "open_batch"]

_MIN_FIRST_BUFFER_BYTES: Final = 64 << 10
_GUESSED_COMPRESSION_RATIO: Final = 8
_GZIP_WINDOW_BITS: Final = 16 + zlib.MAX_WBITS
# zlib copies the input that follows a member, so it gets the input in pieces.
_GZIP_PIECE_BYTES: Final = 64 << 10
_BUFFER_IS_FULL: Final = "failed to write whole buffer"

_DECOMPRESS_INTO: Final[dict[CompressionCodec, Callable[[Any, Any], int]]] = {
    CompressionCodec.GZIP: cramjam.gzip.decompress_into,
    CompressionCodec.LZ4: cramjam.lz4.decompress_into,
    CompressionCodec.ZSTD: cramjam.zstd.decompress_into,
}


class ExpansionError(CorruptRecordError):
    """Compressed records are larger than the reader allows."""


def open_batch(batch: RecordBatch) -> Iterator[Record]:
    """Yields the records of a batch of any codec.

    Raises:
        CorruptRecordError: The batch cannot be decompressed, or exceeds 128 MiB.
    """
    return decode_records(batch, decompress_records)


def decompress_records(
    codec: CompressionCodec, data: memoryview, limit_bytes: int = DECOMPRESSED_BATCH.most
) -> bytes:
    """Returns the encoded records of a stored batch of any codec.

    Raises:
        CorruptRecordError: The data is damaged or expands beyond the limit.
    """
    try:
        return decompress_new_records(codec, data, limit_bytes)
    except CorruptRecordError as error:
        # Stored logs can hold gzip data that zlib rejects but cramjam accepts, so try cramjam too.
        if codec is CompressionCodec.GZIP and not isinstance(error, ExpansionError):
            with suppress(cramjam.DecompressionError):
                return _decompress_stream(codec, data, limit_bytes)
        raise


def decompress_new_records(
    codec: CompressionCodec, data: memoryview, limit_bytes: int, meter: WorkMeter = UNMETERED
) -> bytes:
    """Returns the encoded records of a batch that a producer has sent.

    The data is untrusted, so a size that it declares is never allocated without a check. `meter` is
    told of each snappy block and gzip member, and may raise to end the work.

    Raises:
        ExpansionError: The data expands beyond the limit.
        CorruptRecordError: The data is damaged, or is zstd with a window above 128 MiB.
    """
    if codec is CompressionCodec.NONE:
        return bytes(data)
    try:
        if codec is CompressionCodec.SNAPPY:
            return _decompress_snappy(data, limit_bytes, meter)
        if codec is CompressionCodec.GZIP:
            return _decompress_gzip(data, limit_bytes, meter)
        return _decompress_stream(codec, data, limit_bytes)
    except (cramjam.DecompressionError, zlib.error) as error:
        if _BUFFER_IS_FULL in str(error):
            raise _too_large(codec, limit_bytes) from error
        raise CorruptRecordError(f"{codec.name.lower()} data is damaged: {error}") from error


def _decompress_stream(codec: CompressionCodec, data: memoryview, limit_bytes: int) -> bytes:
    """Decompresses with cramjam, which needs an output buffer in advance.

    The first attempt uses a buffer of a guessed size. If that fails, the second attempt uses a
    buffer of `limit_bytes`.
    """
    decompress_into = _DECOMPRESS_INTO[codec]
    # Damaged data and a full buffer raise the same error, so any failure gets the second attempt.
    with suppress(cramjam.DecompressionError):
        guessed_bytes = max(_MIN_FIRST_BUFFER_BYTES, _GUESSED_COMPRESSION_RATIO * len(data))
        buffer = bytearray(min(guessed_bytes, limit_bytes))
        written_bytes = decompress_into(data, buffer)
        return bytes(memoryview(buffer)[:written_bytes])
    # An anonymous mapping takes memory only for the pages that are written. Its size cannot be 0.
    with mmap.mmap(-1, max(limit_bytes, 1), access=mmap.ACCESS_COPY) as pages:
        return pages[: decompress_into(data, pages)]


def _decompress_gzip(data: memoryview, limit_bytes: int, meter: WorkMeter) -> bytes:
    """Decompresses one or more concatenated gzip members, up to `limit_bytes` in total.

    It uses zlib, because cramjam takes seconds for a megabyte of empty deflate blocks.
    """
    pieces: list[bytes] = []
    member = zlib.decompressobj(_GZIP_WINDOW_BITS)
    meter.add_block()
    at, left_bytes = 0, limit_bytes
    while at < len(data):
        if member.eof:
            meter.add_block()
            member = zlib.decompressobj(_GZIP_WINDOW_BITS)
        piece = data[at : at + _GZIP_PIECE_BYTES]
        # One byte more than is allowed shows whether the data exceeds the limit.
        pieces.append(member.decompress(piece, left_bytes + 1))
        left_bytes -= len(pieces[-1])
        if left_bytes < 0:
            raise _too_large(CompressionCodec.GZIP, limit_bytes)
        # If the member ended within the piece, the unused bytes begin the next member.
        at += len(piece) - len(member.unused_data)
    if not member.eof:
        raise CorruptRecordError("gzip data is truncated")
    return b"".join(pieces)


def _decompress_snappy(data: memoryview, limit_bytes: int, meter: WorkMeter) -> bytes:
    """Decompresses snappy blocks, checking each block's declared size before it is allocated."""
    pieces: list[bytes] = []
    left_bytes = limit_bytes
    for block in iter_snappy_blocks(data):
        meter.add_block()
        declared_bytes = cramjam.snappy.decompress_raw_len(block)
        left_bytes -= declared_bytes
        if left_bytes < 0:
            raise _too_large(CompressionCodec.SNAPPY, limit_bytes)
        # At best, snappy expands 3 bytes to 64, which is a ratio below 22.
        if declared_bytes > 22 * len(block):
            raise CorruptRecordError(f"{len(block)} bytes of snappy cannot hold {declared_bytes}")
        pieces.append(bytes(cramjam.snappy.decompress_raw(block)))
    return b"".join(pieces)


def _too_large(codec: CompressionCodec, limit_bytes: int) -> ExpansionError:
    return ExpansionError(
        f"{DECOMPRESSED_BATCH.name}: {codec.name.lower()} data expands beyond the limit of"
        f" {limit_bytes:,} bytes. {DECOMPRESSED_BATCH.remedy}"
    )
