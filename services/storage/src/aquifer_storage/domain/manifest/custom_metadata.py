"""Encodes a segment's chunk table, or the table's location, as Kafka's custom segment metadata.

The chunk table, also called the remote log index, has each chunk's offsets, position and checksum.
Having its location saves a manifest request on a segment's first read. For a small segment the
whole table fits, which saves the request for the table too.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.indexes.remote_data_id import RemoteDataId
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndex, RemoteLogIndexEntry
from aquifer_core.segment import RemoteLogSegmentMetadata

_LOCATION_VERSION: Final = 1
_LOCATION: Final = struct.Struct(">bqi")
_CHUNKS_VERSION: Final = 2
_CHUNKS_HEAD: Final = struct.Struct(">bI")
_CHUNK: Final = struct.Struct(">IIiiIb")
_COMPRESSED: Final = 0x01
_UNKNOWN_MS: Final = -1
MAX_CHUNKS: Final = 4
"""Limits custom metadata to 89 bytes: Kafka accepts 128, and brokers and the metadata service keep it in memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteLogIndexLocation:
    """Where the remote log index is in the index bundle."""

    position: int
    size_bytes: int

    def encode(self) -> bytes:
        """Encode as version int8, position int64, size int32."""
        return _LOCATION.pack(_LOCATION_VERSION, self.position, self.size_bytes)


def decode_location(custom_metadata: bytes | None) -> RemoteLogIndexLocation | None:
    """Decode the chunk table's location; None if it must be read from the manifest."""
    if custom_metadata is None or len(custom_metadata) != _LOCATION.size:
        return None
    version, position, size_bytes = _LOCATION.unpack(custom_metadata)
    if version != _LOCATION_VERSION or position < 0 or size_bytes <= 0:
        return None
    return RemoteLogIndexLocation(position=position, size_bytes=size_bytes)


def encode_chunks(metadata: RemoteLogSegmentMetadata, table: RemoteLogIndex) -> bytes | None:
    """Encodes a table of 1 to `MAX_CHUNKS` unencrypted chunks; returns None for any other table.

    The header is a version (int8) and the CRC-32C (int32) of the segment id and the entries. Each
    chunk's entry has:

    - its first and last offset, relative to the segment's start (int32 each);
    - its length in the log, and its stored length (int32 each);
    - the CRC-32C of its stored bytes (int32);
    - flags (int8).
    """
    entries = table.entries
    if not 0 < len(entries) <= MAX_CHUNKS or any(entry.data_id.is_encrypted for entry in entries):
        return None
    start = metadata.start_offset
    chunks = b"".join(
        _CHUNK.pack(
            entry.first_offset - start,
            entry.last_offset - start,
            entry.data_length_bytes,
            entry.data_id.stored_length_bytes,
            entry.data_id.crc32c,
            _COMPRESSED if entry.data_id.is_compressed else 0,
        )
        for entry in entries
    )
    return _CHUNKS_HEAD.pack(_CHUNKS_VERSION, _checksum(metadata, chunks)) + chunks


def decode_chunks(metadata: RemoteLogSegmentMetadata) -> RemoteLogIndex | None:
    """Decodes the chunk table in a segment's custom metadata.

    Returns None if there is no valid table, which must then be found through the manifest. The
    entries have no timestamps. The checksum covers the segment id, so foreign or corrupt data is
    never mistaken for this segment's table.
    """
    custom = metadata.custom_metadata
    if custom is None or len(custom) <= _CHUNKS_HEAD.size:
        return None
    version, checksum = _CHUNKS_HEAD.unpack_from(custom)
    chunks = custom[_CHUNKS_HEAD.size :]
    if version != _CHUNKS_VERSION or len(chunks) % _CHUNK.size:
        return None
    if checksum != _checksum(metadata, chunks):
        return None
    try:
        table = RemoteLogIndex(_entries(metadata, chunks))
    except CorruptIndexError:
        return None
    return table if table.data_size_bytes == metadata.segment_size_bytes else None


def _entries(metadata: RemoteLogSegmentMetadata, chunks: bytes) -> Iterator[RemoteLogIndexEntry]:
    """Yields the table entries packed in `chunks`, whose positions follow from the stored lengths."""
    position = 0
    for first, last, length, stored_length, crc, flags in _CHUNK.iter_unpack(chunks):
        if stored_length < 0 or flags & ~_COMPRESSED:
            raise CorruptIndexError("unknown chunk type")
        yield RemoteLogIndexEntry(
            first_offset=metadata.start_offset + first,
            last_offset=metadata.start_offset + last,
            first_timestamp_ms=_UNKNOWN_MS,
            last_timestamp_ms=_UNKNOWN_MS,
            data_length_bytes=length,
            data_id=RemoteDataId(
                segment_id=metadata.segment_id.id,
                position=position,
                stored_length_bytes=stored_length,
                crc32c=crc,
                is_compressed=bool(flags),
            ),
        )
        position += stored_length


def _checksum(metadata: RemoteLogSegmentMetadata, chunks: bytes) -> int:
    return crc32c(chunks, crc32c(metadata.segment_id.id.raw))
