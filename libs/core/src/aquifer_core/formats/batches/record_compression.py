"""Compression of a batch's records, in the framing that every Kafka client reads."""

import gzip

import cramjam

from aquifer_core.formats.batches.batch_layout import CompressionCodec
from aquifer_core.formats.batches.snappy_framing import frame_snappy_blocks

__all__ = ["compress_records"]

_SNAPPY_BLOCK_BYTES = 32 << 10


def compress_records(codec: CompressionCodec, data: bytes, level: int | None = None) -> bytes:
    """Compresses encoded records; a level of None is the codec's default."""
    match codec:
        case CompressionCodec.NONE:
            return data
        case CompressionCodec.GZIP:
            return gzip.compress(data, -1 if level is None else level, mtime=0)
        case CompressionCodec.SNAPPY:
            return frame_snappy_blocks(
                bytes(cramjam.snappy.compress_raw(data[at : at + _SNAPPY_BLOCK_BYTES]))
                for at in range(0, len(data), _SNAPPY_BLOCK_BYTES)
            )
        case CompressionCodec.LZ4:
            # Kafka's default level, 9, selects the fast compressor. Java cannot read linked blocks.
            compressor = cramjam.lz4.Compressor(
                level=0 if level in (None, 9) else level, content_checksum=False, block_linked=False
            )
            compressor.compress(data)
            return bytes(compressor.finish())
        case CompressionCodec.ZSTD:
            return bytes(cramjam.zstd.compress(data, level=level))
