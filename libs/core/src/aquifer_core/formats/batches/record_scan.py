"""Structural check of a batch's records without materializing them; runs on every produce."""

import itertools

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_runs import MIN_RUN, scan_run
from aquifer_core.formats.batches.varint import append_varint, read_varint, read_varlong
from aquifer_core.formats.batches.work_meter import UNMETERED, WorkMeter

__all__ = ["renumber_records", "scan_records"]


def scan_records(  # noqa: C901, PLR0912, PLR0915
    data: bytes, count: int, meter: WorkMeter = UNMETERED
) -> tuple[set[int], bool, bool]:
    """Checks that `data` is exactly `count` well-formed, uncompressed records.

    Varints of one and two bytes are decoded inline, because a call costs more than the decoding.

    Returns:
        The distinct timestamp deltas, whether every record has a key, and whether the offset
        deltas count up from 0.

    Raises:
        CorruptRecordError: A record is malformed, or the count is wrong.
    """
    first, at, deltas, keyed = (
        (0, 0, set(), True) if count < MIN_RUN else _scan_runs(data, count, meter)
    )
    sequential = True
    index = first
    previous = previous_wide = -1
    try:
        for index in meter.paced(range(first, count)):
            # Record length. The lowest bit of a varint is its sign.
            byte = data[at]
            if not byte & 0x81:
                at += 1
                end = at + (byte >> 1)
            elif not byte & 1 and (high := data[at + 1]) < 0x80:
                at += 2
                end = at + (byte >> 1) + (high - 1) * 64
            else:
                size, at = read_varint(data, at)
                end = at + size
            # Attributes, then the timestamp delta, which usually repeats.
            byte = data[at + 1]
            if byte == previous:
                at += 2
            elif byte >= 0x80 and byte << 8 | data[at + 2] == previous_wide:
                at += 3
            elif not byte & 0x81:
                previous = byte
                at += 2
                deltas.add(byte >> 1)
            else:
                if byte < 0x80:
                    previous = byte
                elif data[at + 2] < 0x80:
                    previous_wide = byte << 8 | data[at + 2]
                delta, at = read_varlong(data, at + 1)
                deltas.add(delta)
            # Offset delta.
            byte = data[at]
            if byte < 0x80:
                at += 1
            elif (high := data[at + 1]) < 0x80:
                byte += (high - 1) * 128
                at += 2
            else:
                delta, at = read_varint(data, at)
                byte = delta + delta
            if byte != index + index and sequential:
                sequential = False
                meter.needs_renumbering(count)
            # Key.
            byte = data[at]
            if byte == 1:
                at += 1
                keyed = False
            elif not byte & 0x81:
                at += 1 + (byte >> 1)
            else:
                size, at = read_varint(data, at)
                at += max(size, 0)
                keyed = keyed and size >= 0
            # Value.
            byte = data[at]
            if not byte & 0x81:
                at += 1 + (byte >> 1)
            elif not byte & 1 and (high := data[at + 1]) < 0x80:
                at += 2 + (byte >> 1) + (high - 1) * 64
            else:
                size, at = read_varint(data, at)
                at += max(size, 0)
            at = _skip_headers(data, at, meter) if data[at] else at + 1
            if at != end:
                raise CorruptRecordError(f"the fields of record {index} do not match its length")
    except IndexError:
        raise CorruptRecordError(f"record {index} of {count} is truncated") from None
    if at != len(data):
        raise CorruptRecordError(f"{count} records take {at} bytes, but the batch has {len(data)}")
    return deltas, keyed, sequential


def _scan_runs(data: bytes, count: int, meter: WorkMeter) -> tuple[int, int, set[int], bool]:
    """Checks the leading records of equal layout; returns their count, end, deltas and keyedness."""
    deltas: set[int] = set()
    keyed = True
    index = at = short_runs = runs = 0
    stop = count
    # Growing timestamp and offset deltas each end a run early.
    while count - index >= MIN_RUN and short_runs <= 2 and (run := scan_run(data, at, index, stop)):
        index, at = index + run.records, run.end
        deltas |= run.timestamp_deltas
        keyed &= run.keyed
        short_runs += run.records < MIN_RUN
        if run.headers_each:
            meter.add_headers(run.headers_each, run.records)
        # A run costs as much as the records that it looks at, however early it ends.
        if (runs := runs + 1) > 4:
            stop = min(count, index + 8 * max(run.records, MIN_RUN))
    return index, at, deltas, keyed


def _skip_headers(data: bytes, at: int, meter: WorkMeter) -> int:
    count, at = read_varint(data, at)
    if count < 0:
        raise CorruptRecordError(f"header count {count} is negative")
    meter.add_headers(count)
    for _ in range(count):
        if not (byte := data[at]) & 0x81:
            at += 1 + (byte >> 1)
        else:
            size, at = read_varint(data, at)
            if size < 0:
                raise CorruptRecordError("a record header has no key")
            at += size
        if not (byte := data[at]) & 0x81:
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
        size, start = read_varint(data, at)
        _, offset_at = read_varlong(data, start + 1)
        _, key_at = read_varint(data, offset_at)
        head = bytearray(data[start:offset_at])
        append_varint(head, index)
        at = start + size
        append_varint(out, len(head) + at - key_at)
        out += head + data[key_at:at]
    return bytes(out)
