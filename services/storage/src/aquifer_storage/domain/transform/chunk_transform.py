"""Compresses and encrypts chunks and index parts, and reverses both."""

from dataclasses import dataclass

from aquifer_core.errors import CorruptSegmentError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndexEntry
from aquifer_core.ids import KafkaUuid

from aquifer_storage.domain.manifest.model import BundlePart
from aquifer_storage.domain.ports import StoredChunk
from aquifer_storage.domain.transform import zstd_codec
from aquifer_storage.domain.transform.cipher import (
    TAG_BYTES,
    ContentKind,
    ContentPosition,
    SegmentCipher,
)
from aquifer_storage.domain.transform.envelope import Envelope
from aquifer_storage.domain.write.chunker import Chunk

_PART_NUMBERS = {part: number for number, part in enumerate(BundlePart)}


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentTransform:
    """Compresses, encrypts and decodes one segment's data. CPU-bound: call its methods in threads.

    Attributes:
        cipher: None if the segment is not encrypted.
        envelope: the manifest's envelope; for a new copy, the one created at its start.
        codec: compression of new chunks. Stored chunks carry their own flag.
    """

    segment_id: KafkaUuid
    cipher: SegmentCipher | None = None
    envelope: Envelope | None = None
    codec: str = zstd_codec.NO_CODEC
    level: int = zstd_codec.DEFAULT_LEVEL

    @property
    def is_identity(self) -> bool:
        """Whether all copies of a log are byte-identical when stored."""
        return self.cipher is None and self.codec == zstd_codec.NO_CODEC

    @property
    def overhead_bytes(self) -> int:
        """Maximum growth of a chunk or part when it is stored."""
        return 0 if self.cipher is None else TAG_BYTES

    def encode(self, number: int, chunk: Chunk) -> StoredChunk:
        """Compresses a chunk if the segment has a codec, and encrypts it if the segment has a cipher.

        Call it only once per chunk `number`, which is part of the cipher's nonce. A chunk is not
        compressed if its producers have already compressed more than half of its bytes.
        """
        pieces, is_compressed = chunk.pieces, False
        if self.codec == zstd_codec.ZSTD and 2 * chunk.compressed_bytes <= chunk.size_bytes:
            compressed = zstd_codec.compress(pieces, self.level)
            if compressed is not None:
                pieces, is_compressed = list(compressed), True
        if self.cipher is None:
            return StoredChunk(pieces=pieces, is_compressed=is_compressed)
        position = ContentPosition(
            kind=ContentKind.CHUNK, number=number, is_compressed=is_compressed
        )
        sealed = self.cipher.seal(position, pieces)
        return StoredChunk(pieces=[sealed], is_compressed=is_compressed, is_encrypted=True)

    def decode(self, number: int, entry: RemoteLogIndexEntry, data: bytes) -> bytes:
        """Decrypts and decompresses stored chunk `number`, and returns its original bytes.

        Raises:
            CorruptSegmentError: The bytes are not this chunk of this segment.
        """
        data_id = entry.data_id
        if data_id.is_encrypted != (self.cipher is not None):
            raise corrupt_chunk(
                self.segment_id, number, entry, "its encryption flag contradicts the manifest"
            )
        opened: bytes | None = data  # It becomes None if decryption or decompression fails.
        if self.cipher is not None:
            position = ContentPosition(
                kind=ContentKind.CHUNK, number=number, is_compressed=data_id.is_compressed
            )
            opened = self.cipher.open(position, data)
        if opened is not None and data_id.is_compressed:
            opened = zstd_codec.decompress(opened, entry.data_length_bytes)
        if opened is None:
            raise corrupt_chunk(self.segment_id, number, entry, "its bytes cannot be decoded")
        return opened

    def seal_part(self, part: BundlePart, data: bytes) -> Buffer:
        """Encode an index part for storage. Call it only once per part."""
        return data if self.cipher is None else self.cipher.seal(_position_of(part), [data])

    def open_part(self, part: BundlePart, data: bytes) -> bytes:
        """Returns a stored index, decrypted if the segment is encrypted.

        Raises:
            CorruptSegmentError: The bytes are not this part of this segment's index bundle.
        """
        opened = data if self.cipher is None else self.cipher.open(_position_of(part), data)
        if opened is None:
            raise CorruptSegmentError(
                f"segment {self.segment_id}: {part} of the index bundle cannot be decoded",
                metadata={"segmentId": str(self.segment_id)},
            )
        return opened


def corrupt_chunk(
    segment_id: KafkaUuid, number: int, entry: RemoteLogIndexEntry, what: str
) -> CorruptSegmentError:
    """Return the error for a corrupt chunk."""
    position = entry.data_id.position
    return CorruptSegmentError(
        f"segment {segment_id}, chunk {number} at position {position} of its object: {what}",
        metadata={"segmentId": str(segment_id), "chunk": str(number), "position": str(position)},
    )


def _position_of(part: BundlePart) -> ContentPosition:
    return ContentPosition(kind=ContentKind.INDEX_PART, number=_PART_NUMBERS[part])
