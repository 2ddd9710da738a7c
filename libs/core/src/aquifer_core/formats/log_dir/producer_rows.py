"""The entries of a producer snapshot as packed rows, for code that must not create an object for each.

A producer's *own row* is Kafka's entry for it. *Supplementary rows* may precede it, which hold an
earlier batch or the outcome of its open transaction. They have the same layout, with their *kind*
(`EARLIER_BATCH`, `COMMITTED` or `ABORTED`) in place of the coordinator epoch.
"""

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
    """Returns the snapshot that holds these rows. Each buffer may hold any number of rows."""
    joined = b"".join(rows)
    body = (len(joined) // ROW_BYTES).to_bytes(4) + joined
    return _VERSION.to_bytes(2) + crc32c(body).to_bytes(4) + body


def join_snapshots(snapshots: Iterable[bytes]) -> bytes:
    """Returns one snapshot with the rows of all snapshots, skipping any that is `b""`.

    A producer may then occur several times; every reader uses its last entry.

    Raises:
        CorruptIndexError: One of the snapshots is corrupt.
    """
    return snapshot_of([rows_of(snapshot) for snapshot in snapshots if snapshot])


def split_producers(snapshot: bytes) -> Iterator[tuple[int, bytes, int, int]]:
    """Splits a snapshot by producer, and yields (id, rows, timestamp, first offset) for each.

    The rows are the producer's supplementary rows and then its own row. The first offset is that of
    its open transaction, or -1.

    Raises:
        CorruptIndexError: The snapshot is corrupt.
    """
    # `snapshot[start:end]` holds the rows of the current producer that have been read so far.
    start = end = _HEADER.size
    for producer_id, timestamp_ms, kind, first_offset in SUMMARY.iter_unpack(rows_of(snapshot)):
        end += ROW_BYTES
        # A row is supplementary if it has one of the three kinds, which are consecutive numbers,
        # and if the next row, at `end`, begins with the same producer id.
        is_supplementary = ABORTED <= kind <= EARLIER_BATCH and snapshot.startswith(
            snapshot[start : start + _ID_BYTES], end
        )
        if not is_supplementary:
            yield producer_id, snapshot[start:end], timestamp_ms, first_offset
            start = end


def open_transactions(snapshot: Buffer) -> list[tuple[int, int, int, bool | None]]:
    """Finds a snapshot's open transactions, without unpacking the rows of other producers.

    Each producer must occur only once in the snapshot.

    Returns:
        For each transaction: the index of its producer's own row, the producer id, its first
            offset, and whether it commits (None if that is not known).

    Raises:
        CorruptIndexError: The snapshot is corrupt.
    """
    rows, found = rows_of(snapshot), []
    # A row's last 8 bytes are its open transaction's first offset, or -1 if it has none. The
    # highest of these bytes is 0xFF for -1, and 0 for every offset below 2^56. `sign_bytes` has
    # that byte of every row, so each 0 in it marks a row with an open transaction.
    sign_bytes, row_index = bytes(rows[ROW_BYTES - 8 :: ROW_BYTES]), -1
    while (row_index := sign_bytes.find(0, row_index + 1)) >= 0:
        producer_id, _, _, first_offset = SUMMARY.unpack_from(rows, row_index * ROW_BYTES)
        committed = None
        # The outcome, if there is one, is in the row just before.
        if row_index:
            previous_row_id, _, kind, _ = SUMMARY.unpack_from(rows, (row_index - 1) * ROW_BYTES)
            if previous_row_id == producer_id and kind in (COMMITTED, ABORTED):
                committed = kind == COMMITTED
        found.append((row_index, producer_id, first_offset, committed))
    return found


def add_outcomes(snapshot: Buffer, outcomes: dict[int, bool]) -> bytes:
    """Returns a copy of the snapshot that records whether its open transactions commit or abort.

    `outcomes` maps a transaction's first offset to whether it commits. Each outcome becomes a
    supplementary row just before the producer's own row, and replaces any outcome row there.
    """
    rows, copied_until = rows_of(snapshot), 0
    parts: list[Buffer] = []
    for row_index, producer_id, first_offset, stored_outcome in open_transactions(snapshot):
        if (committed := outcomes.get(first_offset)) is not None:
            own_row_at = row_index * ROW_BYTES
            _, epoch, _, _, _, timestamp_ms, _, _ = ROW.unpack_from(rows, own_row_at)
            kind = COMMITTED if committed else ABORTED
            # Copy the rows before the producer's own row, except for its old outcome row.
            copy_end = own_row_at if stored_outcome is None else own_row_at - ROW_BYTES
            parts.append(rows[copied_until:copy_end])
            # An outcome row has no batch and no open transaction, so those fields are -1 or 0.
            parts.append(ROW.pack(producer_id, epoch, -1, -1, 0, timestamp_ms, kind, -1))
            copied_until = own_row_at
    return snapshot_of([*parts, rows[copied_until:]])


def with_timestamp(snapshot: Buffer, now_ms: int) -> bytes:
    """Returns the snapshot with `now_ms` as the timestamp of every producer.

    The rows of earlier batches keep their timestamps, unless those are later than `now_ms`.
    """
    rows: list[bytes] = []
    for *leading_fields, old_ms, kind, txn_first_offset in ROW.iter_unpack(rows_of(snapshot)):
        new_ms = min(old_ms, now_ms) if kind == EARLIER_BATCH else now_ms
        rows.append(ROW.pack(*leading_fields, new_ms, kind, txn_first_offset))
    return snapshot_of(rows)
