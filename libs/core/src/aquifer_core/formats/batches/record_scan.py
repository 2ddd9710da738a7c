"""Structural check of a batch's records without materializing them; runs on every produce.

Varints are zig-zag encoded: the top bit of a byte (0x80) says that another byte follows, and the
lowest bit of the first byte is the sign. So `not byte & 0x81` means a non-negative number in one
byte, whose value is `byte >> 1`.

A *run* is a sequence of records whose fields have equal sizes, which `scan_run` checks in bulk.
"""

import itertools
from typing import Final

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_runs import MIN_RUN, scan_run
from aquifer_core.formats.batches.varint import append_varint, read_varint, read_varlong
from aquifer_core.formats.batches.work_meter import UNMETERED, WorkMeter

__all__ = ["renumber_records", "scan_records"]

_MAX_SHORT_RUNS: Final = 2
_RUNS_WITH_FULL_LOOKAHEAD: Final = 4
_LOOKAHEAD_FACTOR: Final = 8


def scan_records(  # noqa: C901, PLR0912, PLR0915
    data: bytes, count: int, meter: WorkMeter = UNMETERED
) -> tuple[set[int], bool, bool]:
    """Checks that `data` is exactly `count` well-formed, uncompressed records.

    The leading records of a large batch are checked in runs, and the rest one by one. The loop
    advances the position `at` over each field of a record. Varints of one and two bytes are decoded
    inline, because a call costs more than the decoding.

    Returns:
        The distinct timestamp deltas, whether every record has a key, and whether the offset
        deltas count up from 0.

    Raises:
        CorruptRecordError: A record is malformed, or the count is wrong.
    """
    checked_in_runs, at, timestamp_deltas, all_keyed = (
        (0, 0, set(), True) if count < MIN_RUN else _scan_runs(data, count, meter)
    )
    sequential = True
    index = checked_in_runs
    last_one_byte_delta = last_two_byte_delta = -1
    try:
        for index in meter.paced(range(checked_in_runs, count)):
            # Record length, which gives the record's end.
            byte = data[at]
            if not byte & 0x81:
                at += 1
                end = at + (byte >> 1)
            elif not byte & 1 and (high := data[at + 1]) < 0x80:
                # A non-negative number in two bytes. `byte >> 1` includes the continuation bit,
                # which adds 64 too much, and `high - 1` takes that 64 away.
                at += 2
                end = at + (byte >> 1) + (high - 1) * 64
            else:
                size, at = read_varint(data, at)
                end = at + size
            # One byte of attributes, then the timestamp delta. Deltas usually repeat, so the last
            # one-byte and two-byte deltas are remembered in encoded form. A repeat is only skipped.
            byte = data[at + 1]
            if byte == last_one_byte_delta:
                at += 2
            elif byte >= 0x80 and byte << 8 | data[at + 2] == last_two_byte_delta:
                at += 3
            elif not byte & 0x81:
                # A new delta that is non-negative and has one byte.
                last_one_byte_delta = byte
                at += 2
                timestamp_deltas.add(byte >> 1)
            else:
                # Any other new delta. It is remembered if it has one or two bytes.
                if byte < 0x80:
                    last_one_byte_delta = byte
                elif data[at + 2] < 0x80:
                    last_two_byte_delta = byte << 8 | data[at + 2]
                delta, at = read_varlong(data, at + 1)
                timestamp_deltas.add(delta)
            # Offset delta, which should equal the index. It is compared in its zig-zag form, in
            # which a non-negative number is doubled.
            zigzag_offset = data[at]
            if zigzag_offset < 0x80:
                at += 1
            elif (high := data[at + 1]) < 0x80:
                zigzag_offset += (high - 1) * 128
                at += 2
            else:
                delta, at = read_varint(data, at)
                zigzag_offset = delta + delta
            if zigzag_offset != index + index and sequential:
                sequential = False
                meter.needs_renumbering(count)
            # Key. The byte 1 encodes the length -1, which means null.
            byte = data[at]
            if byte == 1:
                at += 1
                all_keyed = False
            elif not byte & 0x81:
                at += 1 + (byte >> 1)
            else:
                size, at = read_varint(data, at)
                at += max(size, 0)
                all_keyed = all_keyed and size >= 0
            # Value. Its length is decoded as the record's length is.
            byte = data[at]
            if not byte & 0x81:
                at += 1 + (byte >> 1)
            elif not byte & 1 and (high := data[at + 1]) < 0x80:
                at += 2 + (byte >> 1) + (high - 1) * 64
            else:
                size, at = read_varint(data, at)
                at += max(size, 0)
            # Headers. A zero byte means that there are none.
            at = _skip_headers(data, at, meter) if data[at] else at + 1
            if at != end:
                raise CorruptRecordError(f"the fields of record {index} do not match its length")
    except IndexError:
        raise CorruptRecordError(f"record {index} of {count} is truncated") from None
    if at != len(data):
        raise CorruptRecordError(f"{count} records take {at} bytes, but the batch has {len(data)}")
    return timestamp_deltas, all_keyed, sequential


def _scan_runs(data: bytes, count: int, meter: WorkMeter) -> tuple[int, int, set[int], bool]:
    """Checks the batch's leading records in runs, for as long as that is faster than one by one.

    It stops when fewer than `MIN_RUN` records are left, when too many runs were shorter than
    `MIN_RUN`, or when the next record begins no run.

    Returns:
        The number of records checked, the position after them, their distinct timestamp deltas, and
            whether all of them have a key.
    """
    deltas: set[int] = set()
    keyed = True
    index = at = short_runs = runs = 0
    lookahead_end = count
    # Two short runs are tolerated, because the timestamp delta and the offset delta each end a run
    # early when they grow by a byte.
    while count - index >= MIN_RUN and short_runs <= _MAX_SHORT_RUNS:
        run = scan_run(data, at, index, lookahead_end)
        if run is None:
            break
        index, at = index + run.records, run.end
        deltas |= run.timestamp_deltas
        keyed &= run.keyed
        runs += 1
        if run.records < MIN_RUN:
            short_runs += 1
        if run.headers_each:
            meter.add_headers(run.headers_each, run.records)
        # `scan_run` takes time for every record up to `lookahead_end`, even if the run ends early.
        # So after a few runs, the lookahead is limited to a multiple of the last run's length.
        if runs > _RUNS_WITH_FULL_LOOKAHEAD:
            lookahead_end = min(count, index + _LOOKAHEAD_FACTOR * max(run.records, MIN_RUN))
    return index, at, deltas, keyed


def _skip_headers(data: bytes, at: int, meter: WorkMeter) -> int:
    """Returns the position after a record's headers, whose count is at `at`.

    Each header is a key, which must not be null, and a value, which may be null.
    """
    count, at = read_varint(data, at)
    if count < 0:
        raise CorruptRecordError(f"header count {count} is negative")
    meter.add_headers(count)
    for _ in range(count):
        # The key. A non-negative length in one byte is decoded inline, for speed.
        byte = data[at]
        if not byte & 0x81:
            at += 1 + (byte >> 1)
        else:
            size, at = read_varint(data, at)
            if size < 0:
                raise CorruptRecordError("a record header has no key")
            at += size
        # The value.
        byte = data[at]
        if not byte & 0x81:
            at += 1 + (byte >> 1)
        else:
            size, at = read_varint(data, at)
            at += max(size, 0)
    return at


def renumber_records(data: bytes, meter: WorkMeter = UNMETERED) -> bytes:
    """Rewrites the offset deltas of well-formed records to count up from 0."""
    out = bytearray()
    at = 0
    for index in meter.paced(itertools.count()):
        if at >= len(data):
            break
        # A record is its size, one byte of attributes, the timestamp delta, the offset delta, and
        # then the key, value and headers. The new offset delta may change the record's size.
        size, body_at = read_varint(data, at)
        _, offset_at = read_varlong(data, body_at + 1)
        _, key_at = read_varint(data, offset_at)
        fields_before_key = bytearray(data[body_at:offset_at])
        append_varint(fields_before_key, index)
        record_end = body_at + size
        append_varint(out, len(fields_before_key) + record_end - key_at)
        out += fields_before_key + data[key_at:record_end]
        at = record_end
    return bytes(out)
