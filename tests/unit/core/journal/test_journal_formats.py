"""The bytes of the journal, which databases and buckets keep, and of the requests that brokers of
other releases send.
"""

import hashlib

import pytest
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptDataError, InvalidRequestError, PreconditionError
from aquifer_core.formats.batches.batch_layout import BATCH_HEADER
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.batches.control_records import marker_of
from aquifer_core.formats.batches.record_batch import validate_crc
from aquifer_core.journal import commits, following
from aquifer_core.journal.entries import (
    Bounds,
    Marker,
    Outcome,
    batch_of,
    decode_floor,
    encode_floor,
    split_entries,
)
from aquifer_core.journal.logs import NO_LOG, log_key, split_key
from aquifer_core.journal.placeholder import (
    Coordinates,
    coordinates_of,
    make_placeholder,
    parse_placeholder,
)
from aquifer_core.journal.rounds import Head, Round, decode_rounds
from fixtures.coordinator.commits import TOPIC_ID, producer_batch

KEY = log_key(TOPIC_ID, 7)
KEY_HEX = "000102030405060708090a0b0c0d0e0f 00000007"
BOUNDS_HEX = "00000001 0000000000000002 0000000000000003 ffffffff"
BATCH = producer_batch(3, producer=9, epoch=2, sequence=5, transactional=True)
COORDINATES = Coordinates(WalFileId(1, 2, 3, 4), 5, BATCH.size_bytes, BATCH.crc)
COORDINATES_HEX = (
    f"0000000000000001 00000002 0000000000000003 0000000000000004 00000005 00000061 {BATCH.crc:08x}"
)
PLACEHOLDER = bytes(make_placeholder(BATCH, COORDINATES.file, 5).data)
FIELDS = "offset length leader_epoch magic crc attributes delta base_ms max_ms producer epoch sequence count"


def edited(tail=PLACEHOLDER[61:], **changes):
    header = dict(zip(FIELDS.split(), BATCH_HEADER.unpack_from(PLACEHOLDER), strict=True)) | changes
    header["crc"] = changes.get("crc", crc32c(BATCH_HEADER.pack(*header.values())[21:] + tail))
    return BATCH_HEADER.pack(*header.values()) + tail


def stored_at(coordinates):
    return edited(PLACEHOLDER[61:71] + coordinates.encode() + b"\0")


def test_a_key():
    assert bytes.fromhex(KEY_HEX) == KEY
    assert split_key(KEY) == (TOPIC_ID, 7)


def test_a_placeholder():
    checked = bytes.fromhex(
        "4010 00000002 0000018bcfe58f10 0000018bcfe58f10 0000000000000009 0002 00000005 00000001"
        f" 640000000158 57414c31 {COORDINATES_HEX} 00"
    )
    assert PLACEHOLDER[8:12] == bytes.fromhex("00000064")
    assert PLACEHOLDER[16:] == b"\2" + crc32c(checked).to_bytes(4) + checked
    parsed = parse_placeholder(PLACEHOLDER)
    assert (coordinates_of(parsed), parsed.last_sequence) == (COORDINATES, 7)


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (bytes(len(PLACEHOLDER)), "layout"),
        (edited(length=99), "layout"),
        (edited(magic=1), "layout"),
        (edited(count=2), "layout"),
        (edited(PLACEHOLDER[61:].replace(b"WAL1", b"WAL2")), "layout"),
        (edited(crc=0), "checksum"),
        *((edited(attributes=0x4000 ^ bit), "attributes") for bit in (0x4000, 1, 8, 0x20, 0x40)),
        (edited(delta=-1), "records"),
        (stored_at(COORDINATES._replace(size_bytes=0)), "bytes"),
        (stored_at(COORDINATES._replace(size_bytes=2**31)), "bytes"),
        (edited(producer=-1), "producer"),
        (edited(epoch=-1), "producer"),
        (edited(sequence=-1), "producer"),
        (stored_at(COORDINATES._replace(file=WalFileId(1, -2, 3, 4))), "file name"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_placeholder_that_a_log_could_not_take_is_refused(data, problem):
    with pytest.raises(InvalidRequestError, match=problem):
        parse_placeholder(data)


@pytest.mark.parametrize(
    ("value", "encoded"),
    [
        (
            Marker(1, 2, 3, 4, 5, 6, True),
            "02 0000000000000001 00000002 0000000000000003 0000000000000004 0005 00000006 01",
        ),
        (Bounds(1, 2, 3, -1), f"03 {BOUNDS_HEX}"),
        (
            Outcome(COORDINATES.encode(), 45, 1, -1),
            f"04 {COORDINATES_HEX} 002d 0000000000000001 ffffffffffffffff",
        ),
    ],
)
def test_an_entry(value, encoded):
    assert value.encode() == bytes.fromhex(encoded)
    assert type(value).decode(value.encode()) == value


def test_a_marker_is_generated_from_its_entry():
    """DL-60"""
    marker = Marker(1, 2, 3, 4, 5, 6, False)
    batch = batch_of(marker.encode())
    validate_crc(batch)
    assert (batch.base_offset, batch.partition_leader_epoch, batch.max_timestamp_ms) == (1, 2, 3)
    assert (batch.producer_id, batch.producer_epoch, marker_of(batch)) == (4, 5, marker.record)


def test_a_round():
    written = Round.after(Head(1, b"\xaa" * 16), 3, 4, NO_LOG + encode_floor(5))

    assert written.data == bytes.fromhex(
        f"01 0000000000000002 0000000000000003 0000000000000004 {'aa' * 16} 0000001d"
        f" {'00' * 20} 05 0000000000000005"
    )
    assert written.head == Head(2, hashlib.sha256(written.data).digest()[:16])
    [(key, entry)] = written.entries()
    assert (key, decode_floor(entry)) == (NO_LOG, 5)


def test_a_cut_round_or_entry_is_corrupt():
    entries = [b"\1" + PLACEHOLDER, Bounds().encode()]
    first = Round.after(Head(), 1, 1, b"".join(KEY + each for each in entries))
    second = Round.after(first.head, 1, 1, KEY + entries[1])
    assert decode_rounds(first.data + second.data) == [first, second]
    assert list(first.entries()) == [(KEY, each) for each in entries]

    for size in range(1, len(second.data)):
        with pytest.raises(CorruptDataError):
            decode_rounds(first.data + second.data[:size])
    for data in (entries[0][:-1], b"\x63" + PLACEHOLDER):
        with pytest.raises(CorruptDataError):
            list(split_entries(data))


def test_the_runs_of_a_round_join_only_consecutive_batches():
    batch, bounds = KEY + b"\1" + PLACEHOLDER, b"\1" * len(KEY) + Bounds(1, 1, 1, 1).encode()
    runs = [bounds, batch * 3, bounds, bounds, NO_LOG + encode_floor(1), batch]

    assert list(Round.after(Head(), 1, 1, b"".join(runs)).runs()) == runs
    for body in (batch + batch[:-1], batch + bounds[:-1], KEY + b"\x63" + PLACEHOLDER, KEY):
        with pytest.raises(CorruptDataError):
            list(Round.after(Head(), 1, 1, body).runs())


def test_a_round_of_a_later_release_asks_for_an_upgrade():
    with pytest.raises(PreconditionError, match="upgrade"):
        decode_rounds(b"\2" + bytes(100))


@pytest.mark.parametrize(
    ("encode", "decode", "value", "encoded"),
    [
        (
            commits.encode_commits,
            commits.decode_commits,
            commits.Commit(KEY, PLACEHOLDER, True, COORDINATES.encode(), False, True),
            f"{KEY_HEX} {PLACEHOLDER.hex()} 01 {COORDINATES_HEX} 00 01",
        ),
        (
            commits.encode_results,
            commits.decode_results,
            commits.Result(-2, 1, 2, 3),
            "fffe 0000000000000001 0000000000000002 0000000000000003",
        ),
        (
            following.encode_positions,
            following.decode_positions,
            following.Position(KEY, 4, 5, Bounds(1, 2, 3, -1)),
            f"{KEY_HEX} 0000000000000004 0000000000000005 01 {BOUNDS_HEX}",
        ),
        (
            following.encode_positions,
            following.decode_positions,
            following.Position(KEY, 4),
            f"{KEY_HEX} 0000000000000004 ffffffffffffffff 00 {'00' * 20} ffffffff",
        ),
        (
            following.encode_updates,
            following.decode_updates,
            following.Update(KEY, 4, Bounds(1, 2, 3, -1), 5, b"\xee"),
            f"{KEY_HEX} 0000000000000004 0000000000000005 00000001 {BOUNDS_HEX} ee",
        ),
    ],
    ids=["commit", "result", "home's position", "position", "update"],
)
def test_a_packed_field(encode, decode, value, encoded):
    assert encode([value] * 2) == bytes.fromhex(encoded) * 2
    assert decode(encode([value] * 2)) == [value] * 2
