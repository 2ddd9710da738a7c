"""Checks consecutive records of equal layout column by column, at a fraction of the cost per record."""

from typing import Final, NamedTuple

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.varint import read_varint, read_varlong

MIN_RUN: Final = 32
"""Fewer records are cheaper to check one by one."""

_MAX_HEADERS: Final = 32
_CONTINUATION_BIT: Final = bytes(128) + b"\x01" * 128
# The encoded offset deltas by record index, one column per varint byte.
_ONE_BYTE_DELTAS: Final = (bytes(range(0, 128, 2)),)
_TWO_BYTE_DELTAS: Final = (
    bytes(range(128, 256, 2)) * 128,
    b"".join(bytes([high]) * 64 for high in range(128)),
)


class RecordRun(NamedTuple):
    """Well-formed records whose offset deltas equal their indexes."""

    records: int
    end: int
    timestamp_deltas: set[int]
    keyed: bool
    headers_each: int


class _Layout(NamedTuple):
    """Byte positions in the first record; `lengths` are those of every length and count field."""

    size: int
    lengths: list[int]
    timestamp: range
    offset: range
    keyed: bool
    headers: int


def scan_run(data: bytes, start: int, index: int, count: int) -> RecordRun | None:
    """Checks the run that starts with record `index` of `count`.

    Returns None if the caller must check that record by itself.
    """
    try:
        layout = _layout(data, start)
    except IndexError, CorruptRecordError:
        return None
    expected = _ONE_BYTE_DELTAS if index < len(_ONE_BYTE_DELTAS[0]) else _TWO_BYTE_DELTAS
    if layout is None or len(layout.offset) != len(expected):
        return None
    size = layout.size
    records = min(count - index, len(expected[0]) - index, (len(data) - start) // size)
    if records <= 0:
        return None

    def column(position: int) -> bytes:
        return data[position : start + records * size : size]

    for position in layout.lengths:
        records = _equal_prefix(column(position))
    for position in layout.timestamp:
        records = _equal_prefix(column(position).translate(_CONTINUATION_BIT))
    for position, deltas in zip(layout.offset, expected, strict=True):
        if not deltas.startswith(column(position), index):
            return None
    encoded = set(zip(*map(column, layout.timestamp), strict=True))
    timestamps = {read_varlong(bytes(record), 0)[0] for record in encoded}
    return RecordRun(records, start + records * size, timestamps, layout.keyed, layout.headers)


def _layout(data: bytes, start: int) -> _Layout | None:
    """Finds the fields of the record at `start`.

    Returns None if it is malformed, or the next record has another length.
    """
    length, at = read_varint(data, start)
    end = at + length
    if length <= 0 or not data.startswith(data[start:at], end):
        return None
    lengths = list(range(start, at))
    timestamp = range(at + 1, read_varlong(data, at + 1)[1])
    _, at = read_varint(data, timestamp.stop)
    offset = range(timestamp.stop, at)

    def read_length(*, skip: bool = True) -> int:
        nonlocal at
        value, after = read_varint(data, at)
        lengths.extend(range(at, after))
        at = after + max(value, 0) if skip else after
        return value

    keyed = read_length() >= 0
    read_length()
    headers = read_length(skip=False)
    if not 0 <= headers <= _MAX_HEADERS:
        return None
    for _ in range(headers):
        if read_length() < 0:
            return None
        read_length()
    return _Layout(end - start, lengths, timestamp, offset, keyed, headers) if at == end else None


def _equal_prefix(column: bytes) -> int:
    first = column[:1]
    return len(column) if column == first * len(column) else len(column) - len(column.lstrip(first))
