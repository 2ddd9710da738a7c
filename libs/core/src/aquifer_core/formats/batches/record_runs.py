"""Checks consecutive records of equal layout column by column, at a fraction of the cost per record.

Records have the same *layout* if each of their fields has the same size, and consecutive records of
one layout form a *run*. A *column* holds the byte at one position of every record in the run, which
a single strided slice extracts.
"""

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
    """Well-formed records whose offset deltas equal their indexes in the batch.

    Attributes:
        records: The number of records.
        end: The position after the last record.
        keyed: Whether the records have keys.
    """

    records: int
    end: int
    timestamp_deltas: set[int]
    keyed: bool
    headers_each: int


class _Layout(NamedTuple):
    """Where the fields of a run's first record are, as positions in the batch's data.

    Attributes:
        size: The size of the record, with its length field.
        lengths: The position of every byte of a length or count field.
        timestamp: The positions of the timestamp delta.
        offset: The positions of the offset delta.
        headers: The number of headers.
    """

    size: int
    lengths: list[int]
    timestamp: range
    offset: range
    keyed: bool
    headers: int


def scan_run(data: bytes, start: int, index: int, count: int) -> RecordRun | None:
    """Checks the run that begins at position `start`, with record `index` of the batch's `count`.

    Returns None if the caller must check that record by itself.
    """
    try:
        layout = _layout(data, start)
    except IndexError, CorruptRecordError:
        return None
    expected_offset_columns = (
        _ONE_BYTE_DELTAS if index < len(_ONE_BYTE_DELTAS[0]) else _TWO_BYTE_DELTAS
    )
    if layout is None or len(layout.offset) != len(expected_offset_columns):
        return None
    size = layout.size
    records = min(
        count - index, len(expected_offset_columns[0]) - index, (len(data) - start) // size
    )
    if records <= 0:
        return None

    def column(position: int) -> bytes:
        return data[position : start + records * size : size]

    # Each column may shorten the run: it ends where a length or the timestamp's width changes.
    for position in layout.lengths:
        records = _equal_prefix(column(position))
    for position in layout.timestamp:
        records = _equal_prefix(column(position).translate(_CONTINUATION_BIT))
    for position, expected_column in zip(layout.offset, expected_offset_columns, strict=True):
        if not expected_column.startswith(column(position), index):
            return None
    encoded_timestamps = set(zip(*map(column, layout.timestamp), strict=True))
    timestamps = {read_varlong(bytes(varint), 0)[0] for varint in encoded_timestamps}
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
    # One byte of attributes precedes the timestamp delta.
    timestamp = range(at + 1, read_varlong(data, at + 1)[1])
    _, at = read_varint(data, timestamp.stop)
    offset = range(timestamp.stop, at)

    def read_length(*, skip: bool = True) -> int:
        """Reads a length and notes its positions. With `skip`, also moves past that many bytes."""
        nonlocal at
        value, after = read_varint(data, at)
        lengths.extend(range(at, after))
        at = after + max(value, 0) if skip else after
        return value

    # The key, the value, and then a key and a value for each header. A negative length means null.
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
    """Returns how many leading bytes of a column equal its first byte."""
    first = column[:1]
    return len(column) if column == first * len(column) else len(column) - len(column.lstrip(first))
