"""The reader of WAL footers. The input is the size of the sections in one byte, then a file without its trailer.

Invariant: a footer is parsed, or raises `CorruptDataError` or `PreconditionError`. A parsed footer
survives a round trip, and each section is read at its stated size or raises `CorruptDataError`.
"""

import struct
from contextlib import suppress

from aquifer_core.errors import CorruptDataError, PositionOutOfRangeError, PreconditionError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_storage.domain.transform.envelope import WrappedKey
from aquifer_storage.domain.wal.format import (
    WalObject,
    cipher_for,
    decode_footer,
    encode,
    encode_footer,
)

MEMORY_BYTES = 1 << 20

_IDENTITY = "c/1/2-3-4"
_CIPHER = cipher_for(_IDENTITY, bytes(32))
_KEY = WrappedKey(key_id="k", algorithm="a", data=b"wrapped")
_TRAILER = struct.Struct(">II4s")


def seeds():
    topic_id = KafkaUuid(bytes(range(16)))
    for count in (1, 2, 5):
        sections = [(TopicIdPartition(topic_id, "t", n), [b"abc" * (n + 1)]) for n in range(count)]
        for encryption in (None, (_KEY, _CIPHER)):
            stored = encode(_IDENTITY, sections, encryption)
            yield bytes([stored.footer.body_bytes]) + stored.data[: -_TRAILER.size]


def check(data):
    _read(data)
    footer = data[1 + sum(data[:1]) :]
    return _read(data[1:] + _TRAILER.pack(len(footer), crc32c(footer), b"AQWL"))


def _read(data):
    try:
        footer = decode_footer(_IDENTITY, data, len(data))
    except CorruptDataError, PreconditionError:
        return False
    again = data[: footer.body_bytes] + encode_footer(footer)
    assert decode_footer(_IDENTITY, again, len(again)) == footer
    stored = WalObject(data, footer, _CIPHER if footer.key else None)
    total = sum(each.size for each in footer.sections)
    ranges = [(each.position, each.size) for each in footer.sections]
    for position, size in (*ranges, (0, total), (1, total - 2), (total, 1)):
        with suppress(CorruptDataError, PositionOutOfRangeError):
            assert len(stored.read(position, size)) == size
    return True
