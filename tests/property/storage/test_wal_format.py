"""Seeded fuzzing of the WAL file parser, and the format's exact bytes."""

import random
import struct

import pytest
from aquifer_core.errors import CorruptDataError, PreconditionError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_storage.domain.transform.envelope import WrappedKey
from aquifer_storage.domain.wal.format import WalObject, cipher_for, decode_footer, encode

IDENTITY = "c/1/2-3-4"
TOPIC_ID = KafkaUuid(bytes(range(16)))
ENCRYPTION = WrappedKey(key_id="k", algorithm="a", data=b"wrapped"), cipher_for(IDENTITY, bytes(32))


def random_file(rng):
    contents = [rng.randbytes(rng.randint(1, 40)) for _ in range(rng.randint(1, 4))]
    sections = [(TopicIdPartition(TOPIC_ID, "t", n), [each]) for n, each in enumerate(contents)]
    return encode(IDENTITY, sections, rng.choice([None, ENCRYPTION])), contents


def mutated(rng, data):
    at = rng.randrange(len(data))
    return rng.choice(
        [
            data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :],
            data[:at] + b"\xff" * 4 + data[at + 4 :],
            data[:at] + rng.randbytes(rng.randint(1, 9)) + data[at:],
            data[:at] + data[at + rng.randint(1, 9) :],
            data[:at],
            data[at + 1 :],
        ]
    )


def with_trailer(footer):
    return footer + struct.pack(">II", len(footer), crc32c(footer)) + b"AQWL"


def contents_of(data, cipher):
    stored = WalObject(data, decode_footer(IDENTITY, data, len(data)), cipher)
    return [bytes(stored.section(index)) for index in range(len(stored.footer.sections))]


def test_the_format_is_as_documented():
    stored = encode(IDENTITY, [(TopicIdPartition(TOPIC_ID, "t", 5), [b"1234", b"56789"])])
    head = bytes.fromhex("0001 00000001 0009") + IDENTITY.encode() + bytes(6)
    entry = TOPIC_ID.raw + bytes.fromhex("00000005 00000009 e3069283 0001") + b"t"
    assert stored.data == b"123456789" + with_trailer(head + entry)


def test_every_mutation_is_detected():
    rng = random.Random(1)
    for _ in range(3000):
        stored, contents = random_file(rng)
        assert contents_of(stored.data, stored.cipher) == contents
        with pytest.raises(CorruptDataError):
            contents_of(mutated(rng, stored.data), stored.cipher)


def test_a_malformed_footer_with_a_valid_checksum_never_yields_wrong_records():
    rng = random.Random(2)
    for _ in range(3000):
        stored, contents = random_file(rng)
        end = stored.footer.body_bytes
        data = stored.data[:end] + with_trailer(mutated(rng, stored.data[end:-12]))
        try:
            assert contents_of(data, stored.cipher) == contents
        except CorruptDataError, PreconditionError:
            continue


def test_a_file_under_another_name_is_refused():
    data = random_file(random.Random(3))[0].data
    with pytest.raises(CorruptDataError, match="belongs to"):
        decode_footer("c/1/2-3-5", data, len(data))
