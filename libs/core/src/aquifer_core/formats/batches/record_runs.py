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
    """Checks the run of records that begins at byte `start` of a batch's `data`.

    The run's first record has the number `index` in the batch, and the run ends before the record
    with the number `count` at the latest. The first record's fields are parsed. The following
    records are then compared with the first, one column at a time.

    Returns None if no run can be checked here. The caller must then check records one by one.
    """
    try:
        layout = _layout(data, start)
    except IndexError, CorruptRecordError:
        return None
    # A record's offset delta must equal its index. The varint has one byte below index 64, and two
    # bytes from there. Each table has one column for each byte of the varint, by record index.
    expected_offset_columns = (
        _ONE_BYTE_DELTAS if index < len(_ONE_BYTE_DELTAS[0]) else _TWO_BYTE_DELTAS
    )
    if layout is None or len(layout.offset) != len(expected_offset_columns):
        return None
    size = layout.size
    records_in_table = len(expected_offset_columns[0]) - index
    records_in_data = (len(data) - start) // size
    records = min(count - index, records_in_table, records_in_data)
    if records <= 0:
        return None

    def column(position: int) -> bytes:
        """Returns the first record's byte at `position`, and that byte of each later record."""
        return data[position : start + records * size : size]

    # The run ends at the first record in which a length or the timestamp's width differs. Each step
    # may lower `records`, which also shortens the columns of the later steps.
    for position in layout.lengths:
        records = _equal_prefix(column(position))
    for position in layout.timestamp:
        # Only the continuation bits are compared, because they give the varint's width.
        records = _equal_prefix(column(position).translate(_CONTINUATION_BIT))
    for position, expected_column in zip(layout.offset, expected_offset_columns, strict=True):
        if not expected_column.startswith(column(position), index):
            return None
    # Zipping the timestamp's columns gives each record's varint. Equal ones are decoded only once.
    encoded_timestamps = set(zip(*map(column, layout.timestamp), strict=True))
    timestamps = {read_varlong(bytes(varint), 0)[0] for varint in encoded_timestamps}
    return RecordRun(records, start + records * size, timestamps, layout.keyed, layout.headers)


def _layout(data: bytes, start: int) -> _Layout | None:
    """Finds the fields of the record at `start`.

    Returns None if the record cannot begin a run: it is malformed, it has too many headers, or the
    next record has another length.
    """
    length, at = read_varint(data, start)
    end = at + length
    # The next record begins at `end`, and must begin with the same length field.
    if length <= 0 or not data.startswith(data[start:at], end):
        return None
    length_positions = list(range(start, at))
    timestamp_at = at + 1  # One byte of attributes precedes the timestamp delta.
    _, offset_at = read_varlong(data, timestamp_at)
    _, at = read_varint(data, offset_at)
    timestamp, offset = range(timestamp_at, offset_at), range(offset_at, at)

    def read_length(*, skip: bool = True) -> int:
        """Reads the length or count at `at`, adds its bytes to `length_positions`, and advances.

        With `skip`, `at` also moves past the content that follows the length.
        """
        nonlocal at
        value, after = read_varint(data, at)
        length_positions.extend(range(at, after))
        at = after + max(value, 0) if skip else after
        return value

    keyed = read_length() >= 0  # The key. A negative length means null.
    read_length()  # The value.
    headers = read_length(skip=False)
    if not 0 <= headers <= _MAX_HEADERS:
        return None
    for _ in range(headers):
        if read_length() < 0:  # The header's key, which must not be null.
            return None
        read_length()  # The header's value.
    if at != end:
        return None
    return _Layout(end - start, length_positions, timestamp, offset, keyed, headers)


def _equal_prefix(column: bytes) -> int:
    """Returns how many leading bytes of a column equal its first byte."""
    first = column[:1]
    return len(column) if column == first * len(column) else len(column) - len(column.lstrip(first))
