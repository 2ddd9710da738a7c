"""The WAL file format, which docs/reference/storage-format.md specifies.

A file has *sections*, each with one partition's batches, then a *footer* that lists the sections,
and then a fixed-size *trailer* with the footer's size and checksum. A *position* counts record
bytes. In an encrypted file each section is followed by an authentication tag, which positions do
not count. A file's `identity` is `<cluster id>/<file name>`.
"""

import hashlib
import struct
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from aquifer_core.errors import (
    CorruptDataError,
    ErrorReason,
    InvalidRequestError,
    PositionOutOfRangeError,
    PreconditionError,
)
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from aquifer_core.ids import KafkaUuid, TopicIdPartition, shared_partition
from aquifer_core.tuples import from_fields

from aquifer_storage.domain.transform.cipher import (
    TAG_BYTES,
    ContentKind,
    ContentPosition,
    SegmentCipher,
)
from aquifer_storage.domain.transform.envelope import WrappedKey

_MAGIC: Final = b"AQWL"
_VERSION: Final = 1
_TRAILER: Final = struct.Struct(">II4s")
_HEAD: Final = struct.Struct(">HI")
_SECTION: Final = struct.Struct(">16siIIH")
_LENGTH: Final = struct.Struct(">H")


class Section(NamedTuple):
    """A footer entry. `position` and `size` count record bytes; `crc` covers the stored bytes."""

    partition: TopicIdPartition
    position: int
    size: int
    crc: int


_section: Final = from_fields(Section)


@dataclass(frozen=True, slots=True, kw_only=True)
class Footer:
    """Describes a file. `identity` is `<cluster id>/<file name>`; `key` is None without encryption."""

    identity: str
    key: WrappedKey | None
    sections: Sequence[Section]

    def stored_range(self, index: int) -> slice:
        """Where a section is in the object."""
        section, tag = self.sections[index], TAG_BYTES if self.key else 0
        start = section.position + index * tag
        return slice(start, start + section.size + tag)

    @property
    def body_bytes(self) -> int:
        """Stored size of all sections."""
        return self.stored_range(len(self.sections) - 1).stop if self.sections else 0

    def covering(self, position: int, size: int) -> range:
        """Returns the indexes of the sections that a range of record bytes touches.

        Raises:
            PositionOutOfRangeError: The range is empty, or not within the file.
        """
        end = self.sections[-1].position + self.sections[-1].size
        if not 0 <= position < position + size <= end:
            raise PositionOutOfRangeError(
                f"cannot read {size} bytes at {position} of WAL file {self.identity}, which has {end}"
            )
        # For the range's first and last byte, `bisect_right` gives the section's index plus one.
        first, last = (
            bisect_right(self.sections, at, key=lambda section: section.position)
            for at in (position, position + size - 1)
        )
        return range(first - 1, last)


@dataclass(frozen=True, slots=True)
class WalObject:
    """A stored file with what is needed to read it. It `is_verified` if this process has computed its checksums."""

    data: bytes
    footer: Footer
    cipher: SegmentCipher | None
    is_verified: bool = False

    def read(self, position: int, size: int) -> memoryview:
        """Returns the record bytes of a range, after verifying the sections that it touches."""
        indexes = self.footer.covering(position, size)
        if self.cipher is None:
            # Without encryption, a position is also an index into the stored bytes.
            data = memoryview(self.data)
            if self.is_verified:
                return data[position : position + size]
            for section in self.footer.sections[indexes.start : indexes.stop]:
                if crc32c(data[section.position : section.position + section.size]) != section.crc:
                    raise self._corrupt_section(section)
            return data[position : position + size]
        # An encrypted section can only be decrypted whole. Cut the range out afterwards.
        sections = [self.section(index) for index in indexes]
        start = position - self.footer.sections[indexes[0]].position
        return memoryview(b"".join(sections))[start : start + size]

    def section(self, index: int) -> Buffer:
        """Verifies and decrypts one section; raises `CorruptDataError`."""
        entry = self.footer.sections[index]
        stored = memoryview(self.data)[self.footer.stored_range(index)]
        if (opened := open_section(stored, entry.position, entry.crc, self.cipher)) is not None:
            return opened
        raise self._corrupt_section(entry)

    def _corrupt_section(self, entry: Section) -> CorruptDataError:
        return _corrupt(
            self.footer.identity, f"the section of {entry.partition} fails its checksum"
        )


def open_section(
    stored: memoryview, position: int, crc: int, cipher: SegmentCipher | None
) -> Buffer | None:
    """The record bytes of a section; None if it is damaged."""
    if crc32c(stored) != crc:
        return None
    return stored if cipher is None else cipher.open(_content_position(position), stored)


def cipher_for(identity: str, data_key: bytes) -> SegmentCipher:
    """A cipher whose output is valid only in this file."""
    return SegmentCipher(data_key, KafkaUuid(hashlib.sha256(identity.encode()).digest()[:16]))


def encode(
    identity: str,
    sections: Sequence[tuple[TopicIdPartition, Sequence[Buffer]]],
    encryption: tuple[WrappedKey, SegmentCipher] | None = None,
) -> WalObject:
    """Builds a file from each partition's record bytes, encrypting each section if asked to.

    `encryption` is the wrapped data key for the footer, and the cipher that uses that key.
    """
    key, cipher = encryption or (None, None)
    body: list[Buffer] = []
    entries = []
    position = 0
    for partition, pieces in sections:
        stored = pieces if cipher is None else [cipher.seal(_content_position(position), pieces)]
        # The size counts record bytes, and the checksum covers the stored bytes.
        size = len(pieces[0]) if len(pieces) == 1 else sum(map(len, pieces))
        crc = 0
        for piece in stored:
            crc = crc32c(piece, crc)
        body += stored
        entries.append(_section((partition, position, size, crc)))
        position += size
    footer = Footer(identity=identity, key=key, sections=entries)
    return WalObject(b"".join([*body, encode_footer(footer)]), footer, cipher, is_verified=True)


def encode_footer(footer: Footer) -> bytes:
    """Returns the bytes of the footer and the trailer. Without encryption the key's fields are empty."""
    key = footer.key or WrappedKey(key_id="", algorithm="", data=b"")
    fields = (footer.identity.encode(), key.key_id.encode(), key.algorithm.encode(), key.data)
    parts = [_HEAD.pack(_VERSION, len(footer.sections)), *map(_prefixed, fields)]
    for partition, _, size, crc in footer.sections:
        name = partition.topic.encode()
        parts += (
            _SECTION.pack(partition.topic_id.raw, partition.partition, size, crc, len(name)),
            name,
        )
    data = b"".join(parts)
    return data + _TRAILER.pack(len(data), crc32c(data), _MAGIC)


def tail_bytes(identity: str, tail: bytes) -> int:
    """Size of footer and trailer, from a file's last bytes; raises `CorruptDataError`."""
    if len(tail) < _TRAILER.size or not tail.endswith(_MAGIC):
        raise _corrupt(identity, "it has no trailer")
    footer_bytes, _, _ = _TRAILER.unpack(tail[-_TRAILER.size :])
    return int(footer_bytes) + _TRAILER.size


def decode_footer(identity: str, tail: bytes, object_bytes: int) -> Footer:
    """Checks and parses the footer of a file whose whole size is `object_bytes`.

    `tail` is the end of the file, and must include the footer and the trailer.

    Raises:
        CorruptDataError: The footer is damaged or belongs to another file.
        PreconditionError: A newer release wrote it.
    """
    size = tail_bytes(identity, tail)
    data = tail[-size : -_TRAILER.size]
    _, crc, _ = _TRAILER.unpack(tail[-_TRAILER.size :])
    if size > len(tail) or crc32c(data) != crc:
        raise _corrupt(identity, "the footer fails its checksum")
    reader = _Reader(data)
    try:
        footer = _parse(identity, reader)
    except (struct.error, UnicodeDecodeError, InvalidRequestError) as error:
        raise _corrupt(identity, "the footer is malformed") from error
    if footer.identity != identity:
        raise _corrupt(identity, f"the footer belongs to {footer.identity!r}")
    # The footer must list a section, have no bytes left over, and account for the whole object.
    if not footer.sections or reader.at != len(data) or footer.body_bytes + size != object_bytes:
        raise _corrupt(identity, "its size does not match the footer")
    return footer


class _Reader:
    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def fixed(self, layout: struct.Struct) -> tuple[Any, ...]:
        self.at += layout.size
        return layout.unpack_from(self.data, self.at - layout.size)

    def prefixed(self) -> bytes:
        (size,) = self.fixed(_LENGTH)
        self.at += size
        return self.data[self.at - size : self.at]


def _parse(identity: str, reader: _Reader) -> Footer:
    """Parses a footer's fields. `identity` is only for errors; the result has the stored identity."""
    version, count = reader.fixed(_HEAD)
    if version != _VERSION:
        raise PreconditionError(
            f"WAL file {identity} has format {version}; upgrade the storage service",
            reason=ErrorReason.SCHEMA_MISMATCH,
        )
    stored_identity, key_id, algorithm = (reader.prefixed().decode() for _ in range(3))
    key = WrappedKey(key_id=key_id, algorithm=algorithm, data=reader.prefixed())
    sections = []
    # `cursor` is an index into the footer's bytes. `position` is where the next section's records
    # begin, which the footer does not store.
    data, position, cursor = reader.data, 0, reader.at
    for _ in range(count):
        topic_id, partition_number, size, crc, topic_length = _SECTION.unpack_from(data, cursor)
        cursor += _SECTION.size + topic_length  # The topic's name follows the fixed fields.
        partition = shared_partition(
            topic_id, data[cursor - topic_length : cursor].decode(), partition_number
        )
        sections.append(_section((partition, position, size, crc)))
        position += size
    reader.at = cursor
    return Footer(identity=stored_identity, key=key if key.data else None, sections=sections)


def _prefixed(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data


def _content_position(position: int) -> ContentPosition:
    return ContentPosition(kind=ContentKind.WAL_SECTION, number=position)


def _corrupt(identity: str, problem: str) -> CorruptDataError:
    return CorruptDataError(f"WAL file {identity} is corrupt: {problem}")
