"""Decompression of record batches."""

from collections.abc import Callable, Iterator
from typing import Any, Final

import cramjam

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import CompressionCodec, RecordBatch
from aquifer_core.formats.batches.records import Record, decode_records
from aquifer_core.formats.batches.snappy_framing import iter_snappy_blocks

__all__ = ["decompress_records", "open_batch"]

_LIMIT_BYTES: Final = 128 << 20
"""Maximum decompressed size of a batch; guards against decompression bombs."""
_FIRST_BYTES: Final = 64 << 10

_DECOMPRESS_INTO: Final[dict[CompressionCodec, Callable[[Any, Any], int]]] = {
    CompressionCodec.GZIP: cramjam.gzip.decompress_into,
    CompressionCodec.LZ4: cramjam.lz4.decompress_into,
    CompressionCodec.ZSTD: cramjam.zstd.decompress_into,
}


def open_batch(batch: RecordBatch) -> Iterator[Record]:
    """Yields the records of a batch of any codec.

    Raises:
        CorruptRecordError: The batch cannot be decompressed, or exceeds 128 MiB.
    """
    return decode_records(batch, decompress_records)


def decompress_records(
    codec: CompressionCodec, data: memoryview, limit_bytes: int = _LIMIT_BYTES
) -> bytes:
    """Returns the encoded records of a batch of any codec.

    Raises:
        CorruptRecordError: The data is damaged or expands beyond the limit.
    """
    if codec is CompressionCodec.NONE:
        return bytes(data)
    try:
        if codec is CompressionCodec.SNAPPY:
            return _decompress_snappy(data, limit_bytes)
        return _decompress_stream(codec, data, limit_bytes)
    except cramjam.DecompressionError as error:
        raise CorruptRecordError(
            f"{codec.name.lower()} data is damaged or expands beyond {limit_bytes} bytes: {error}"
        ) from error


def _decompress_stream(codec: CompressionCodec, data: memoryview, limit_bytes: int) -> bytes:
    size = max(_FIRST_BYTES, 8 * len(data))
    while True:
        buffer = bytearray(min(size, limit_bytes))
        try:
            return bytes(memoryview(buffer)[: _DECOMPRESS_INTO[codec](data, buffer)])
        except cramjam.DecompressionError:
            # Damaged data and a full buffer raise the same error.
            if size >= limit_bytes:
                raise
            size *= 8


def _decompress_snappy(data: memoryview, limit_bytes: int) -> bytes:
    blocks = list(iter_snappy_blocks(data))
    size_bytes = sum(cramjam.snappy.decompress_raw_len(block) for block in blocks)
    if size_bytes > limit_bytes:
        raise CorruptRecordError(
            f"{size_bytes} bytes of records in one batch; the limit is {limit_bytes}"
        )
    return b"".join(bytes(cramjam.snappy.decompress_raw(block)) for block in blocks)
