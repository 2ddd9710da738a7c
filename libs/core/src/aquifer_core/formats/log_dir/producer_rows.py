"""The entries of a producer snapshot as packed rows, for code that must not create an object for each."""

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.batches.checksum import Buffer, crc32c

ROW: Final = struct.Struct(">qhiqiqiq")
"""The fields of a `ProducerSnapshotEntry`."""
ROW_BYTES: Final = ROW.size
SUMMARY: Final = struct.Struct(">q18xqiq")
"""Unpacks a row's producer id, timestamp, coordinator epoch, and the first offset of its open transaction."""
EARLIER_BATCH, COMMITTED, ABORTED = range(-1_000_001, -1_000_004, -1)
"""The coordinator epochs of supplementary rows."""

_VERSION: Final = 1
_HEADER: Final = struct.Struct(">hIi")
_CRC_END: Final = 6
_ID_BYTES: Final = 8


def rows_of(snapshot: Buffer) -> memoryview:
    """Returns the rows of a snapshot.

    Raises:
        CorruptIndexError: Version, checksum or size is wrong.
    """
    if len(snapshot) < _HEADER.size:
        raise CorruptIndexError(f"producer snapshot of {len(snapshot)} bytes is truncated")
    version, stored_crc, count = _HEADER.unpack_from(snapshot)
    if version != _VERSION:
        raise CorruptIndexError(f"producer snapshot: version {version} is not supported")
    computed_crc = crc32c(memoryview(snapshot)[_CRC_END:])
    if computed_crc != stored_crc:
        raise CorruptIndexError(
            f"producer snapshot: stored crc {stored_crc:#010x}, computed {computed_crc:#010x}"
        )
    if len(snapshot) != _HEADER.size + count * ROW_BYTES:
        raise CorruptIndexError(
            f"producer snapshot of {len(snapshot)} bytes does not match its {count} entries"
        )
    return memoryview(snapshot)[_HEADER.size :]


def snapshot_of(rows: Iterable[Buffer]) -> bytes:
    """Returns the snapshot that holds these runs of rows."""
    joined = b"".join(rows)
    body = (len(joined) // ROW_BYTES).to_bytes(4) + joined
    return _VERSION.to_bytes(2) + crc32c(body).to_bytes(4) + body


def join_snapshots(snapshots: Iterable[bytes]) -> bytes:
    """Returns one snapshot with the rows of all, skipping empty bytes. Every reader takes a producer's last entry.

    Raises:
        CorruptIndexError: One of them is corrupt.
    """
    return snapshot_of([rows_of(snapshot) for snapshot in snapshots if snapshot])


def split_producers(snapshot: bytes) -> Iterator[tuple[int, bytes, int, int]]:
    """Yields each producer's id, rows, timestamp, and the first offset of its open transaction or -1.

    Raises:
        CorruptIndexError: The snapshot is corrupt.
    """
    start = end = _HEADER.size
    for producer_id, timestamp_ms, kind, first_offset in SUMMARY.iter_unpack(rows_of(snapshot)):
        end += ROW_BYTES
        if not (
            ABORTED <= kind <= EARLIER_BATCH
            and snapshot.startswith(snapshot[start : start + _ID_BYTES], end)
        ):
            yield producer_id, snapshot[start:end], timestamp_ms, first_offset
            start = end


def open_transactions(snapshot: Buffer) -> list[tuple[int, int, int, bool | None]]:
    """Finds the open transactions of a snapshot that has each producer once, without reading the other rows.

    Returns:
        For each the number of its row, its producer id, its first offset, and whether it commits, if that is known.

    Raises:
        CorruptIndexError: The snapshot is corrupt.
    """
    rows, found = rows_of(snapshot), []
    # The highest byte of the last field tells its sign. It is 0 for every offset below 2^56.
    signs, number = bytes(rows[ROW_BYTES - 8 :: ROW_BYTES]), -1
    while (number := signs.find(0, number + 1)) >= 0:
        producer_id, _, _, first_offset = SUMMARY.unpack_from(rows, number * ROW_BYTES)
        committed = None
        if number:
            before_id, _, kind, _ = SUMMARY.unpack_from(rows, (number - 1) * ROW_BYTES)
            if before_id == producer_id and kind in (COMMITTED, ABORTED):
                committed = kind == COMMITTED
        found.append((number, producer_id, first_offset, committed))
    return found


def add_outcomes(snapshot: Buffer, outcomes: dict[int, bool]) -> bytes:
    """Returns the snapshot with the outcomes of open transactions, which are given by their first offsets."""
    rows, start = rows_of(snapshot), 0
    parts: list[Buffer] = []
    for number, producer_id, first_offset, known in open_transactions(snapshot):
        if (committed := outcomes.get(first_offset)) is not None:
            own = number * ROW_BYTES
            _, epoch, _, _, _, timestamp_ms, _, _ = ROW.unpack_from(rows, own)
            kind = COMMITTED if committed else ABORTED
            parts.append(rows[start : own if known is None else own - ROW_BYTES])
            parts.append(ROW.pack(producer_id, epoch, -1, -1, 0, timestamp_ms, kind, -1))
            start = own
    return snapshot_of([*parts, rows[start:]])


def with_timestamp(snapshot: Buffer, now_ms: int) -> bytes:
    """Returns the snapshot with this timestamp for every producer. Earlier batches keep theirs, unless it is later."""
    return snapshot_of(
        ROW.pack(*batch, min(time_ms, now_ms) if kind == EARLIER_BATCH else now_ms, kind, begun)
        for *batch, time_ms, kind, begun in ROW.iter_unpack(rows_of(snapshot))
    )
