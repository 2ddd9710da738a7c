"""AES-256-GCM for the chunks and index parts of one segment.

The data key is random and belongs to one copy of one segment, which encrypts each position exactly once. The
position can therefore serve as the nonce: it never repeats and is not stored. Segment and position are
authenticated, so relocated data fails to decrypt.

The streaming interface is used because it takes a chunk in pieces and releases the interpreter lock.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ids import KafkaUuid
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import GCM

TAG_BYTES: Final = 16
_NONCE: Final = struct.Struct(">iq")
_ASSOCIATED: Final = struct.Struct(">7sb16siq?")
_MAGIC: Final = b"aquifer"
_VERSION: Final = 1


class ContentKind(IntEnum):
    """Type of encrypted content."""

    CHUNK = 0
    INDEX_PART = 1
    WAL_SECTION = 2
    JOURNAL_ROUNDS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class ContentPosition:
    """Identifies encrypted content within its segment or file: its kind, its number among that
    kind, and whether it is compressed.
    """

    kind: ContentKind
    number: int
    is_compressed: bool = False


class SegmentCipher:
    """Encrypts and decrypts with one segment's data key. Thread-safe."""

    def __init__(self, data_key: bytes, segment_id: KafkaUuid) -> None:
        self.data_key = data_key
        self._key = AES(data_key)
        self._segment_id = segment_id

    def seal(self, position: ContentPosition, pieces: Sequence[Buffer]) -> bytearray:
        """Encrypt the pieces as one message and append the tag. Call it only once per position."""
        size_bytes = sum(len(piece) for piece in pieces)
        sealed = bytearray(size_bytes + TAG_BYTES)
        encryptor = Cipher(self._key, GCM(_nonce(position))).encryptor()
        encryptor.authenticate_additional_data(self._associated(position))
        written = 0
        with memoryview(sealed) as view:
            for piece in pieces:
                written += encryptor.update_into(piece, view[written:])
            encryptor.finalize()
            view[size_bytes:] = encryptor.tag
        return sealed

    def open(self, position: ContentPosition, sealed: Buffer) -> bytes | None:
        """Decrypt; None if authentication fails for this segment and position."""
        view = memoryview(sealed)
        if len(view) < TAG_BYTES:
            return None
        tag = bytes(view[-TAG_BYTES:])
        decryptor = Cipher(self._key, GCM(_nonce(position), tag)).decryptor()
        decryptor.authenticate_additional_data(self._associated(position))
        opened = decryptor.update(view[:-TAG_BYTES])
        try:
            decryptor.finalize()
        except InvalidTag:
            return None
        return opened

    def _associated(self, position: ContentPosition) -> bytes:
        """Returns GCM's associated data, which binds a ciphertext to this segment and position."""
        return _ASSOCIATED.pack(
            _MAGIC,
            _VERSION,
            self._segment_id.raw,
            position.kind,
            position.number,
            position.is_compressed,
        )


def _nonce(position: ContentPosition) -> bytes:
    return _NONCE.pack(position.kind, position.number)
