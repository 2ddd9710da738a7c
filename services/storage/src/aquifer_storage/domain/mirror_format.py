"""The two forms of a mirror object, plain and encrypted. Specified in docs/reference/storage-format.md."""

import struct
from dataclasses import dataclass
from typing import Final, Self

from aquifer_core.errors import CorruptDataError, ErrorReason, PreconditionError
from aquifer_core.formats.batches.checksum import crc32c

from aquifer_storage.domain.transform.cipher import ContentKind, ContentPosition
from aquifer_storage.domain.transform.envelope import WrappedKey
from aquifer_storage.domain.wal.format import cipher_for

MAGIC: Final = b"AQJM"
"""Starts an encrypted object, and no plain one. A release that cannot decrypt sees a later format,
and stops instead of reporting damage.
"""
_VERSION: Final = 1
_HEADER: Final = struct.Struct(">4sBHHH")
_CRC_BYTES: Final = 4
_POSITION: Final = ContentPosition(kind=ContentKind.JOURNAL_ROUNDS, number=0)


@dataclass(frozen=True, slots=True)
class StoredRounds:
    """The content of a mirror object: rounds of the coordinator's journal.

    Attributes:
        body: The rounds, encrypted if there is a `key`.
        key: The object's data key, wrapped with a key of the ring.
    """

    body: bytes
    key: WrappedKey | None = None

    @classmethod
    def sealed(cls, rounds: bytes, identity: str, data_key: bytes, key: WrappedKey) -> Self:
        """Encrypts rounds with a new data key, so that they open only under this identity."""
        return cls(bytes(cipher_for(identity, data_key).seal(_POSITION, [rounds])), key)

    def opened(self, identity: str, data_key: bytes) -> bytes | None:
        """The rounds; None if they were changed, or sealed under another identity."""
        return cipher_for(identity, data_key).open(_POSITION, self.body)

    def encode(self) -> bytes:
        """The bytes of the object."""
        data = self.body
        if (key := self.key) is not None:
            fields = (key.key_id.encode(), key.algorithm.encode(), key.data)
            data = b"".join([_HEADER.pack(MAGIC, _VERSION, *map(len, fields)), *fields, data])
        return data + crc32c(data).to_bytes(_CRC_BYTES)

    @classmethod
    def decode(cls, object_key: str, stored: bytes) -> Self:
        """Checks and parses a mirror object, without decrypting it. `object_key` is for errors.

        Raises:
            CorruptDataError: The object is damaged.
            PreconditionError: A later release wrote it (SCHEMA_MISMATCH).
        """
        data = stored[:-_CRC_BYTES]
        if stored[-_CRC_BYTES:] != crc32c(data).to_bytes(_CRC_BYTES):
            raise CorruptDataError(f"{object_key} fails its checksum; restore the object")
        if not data.startswith(MAGIC):  # The object is not encrypted, and has no header.
            return cls(data)
        try:
            _, version, *sizes = _HEADER.unpack_from(data)
            if version != _VERSION:
                raise PreconditionError(
                    f"{object_key} has format {version}; upgrade the storage service",
                    reason=ErrorReason.SCHEMA_MISMATCH,
                )
            # The header gives the lengths of the three byte strings that follow it.
            envelope = struct.Struct("".join(f"{size}s" for size in sizes))
            key_id, algorithm, wrapped = envelope.unpack_from(data, _HEADER.size)
            key = WrappedKey(key_id=key_id.decode(), algorithm=algorithm.decode(), data=wrapped)
        except (struct.error, UnicodeDecodeError) as error:
            raise CorruptDataError(
                f"{object_key} has a malformed header; restore the object"
            ) from error
        return cls(data[_HEADER.size + envelope.size :], key)
