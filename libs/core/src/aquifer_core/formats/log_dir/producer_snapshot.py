"""Producer snapshots: the producer state before an offset (Kafka's ProducerStateManager).

Kafka's entry holds one batch per producer. Aquifer stores more in supplementary entries, which have
the same layout and precede the producer's own entry. Kafka loads entries into a map by producer id,
so there the producer's own entry replaces its supplementary ones. A reserved negative coordinator
epoch tells a supplementary entry's kind: an earlier batch, or the open transaction's outcome.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields
from itertools import zip_longest
from operator import attrgetter
from typing import Final, NamedTuple

from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.log_dir.producer_rows import (
    ABORTED,
    COMMITTED,
    EARLIER_BATCH,
    ROW,
    rows_of,
    snapshot_of,
)

__all__ = [
    "ProducerFields",
    "ProducerSnapshotEntry",
    "StoredBatch",
    "StoredProducer",
    "decode_producers",
    "decode_snapshot",
    "encode_fields",
    "encode_producers",
    "encode_snapshot",
]


@dataclass(frozen=True, slots=True)
class ProducerSnapshotEntry:
    """State of one producer id; fields in file order.

    Attributes:
        producer_id: The producer.
        producer_epoch: Its latest epoch.
        last_sequence: Sequence of its last record; -1 when only a marker was seen.
        last_offset: Offset of its last record.
        offset_delta: Offsets between the first and the last record of its last batch.
        timestamp_ms: Timestamp of its last batch.
        coordinator_epoch: Epoch of the coordinator that wrote the last marker; -1 for none.
        current_txn_first_offset: First offset of the open transaction; -1 for none.
    """

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_offset: int
    offset_delta: int
    timestamp_ms: int
    coordinator_epoch: int = -1
    current_txn_first_offset: int = -1


_VALUES: Final = attrgetter(*(field.name for field in fields(ProducerSnapshotEntry)))


class StoredBatch(NamedTuple):
    """A batch before a producer's last one; the fields are those of `ProducerSnapshotEntry`."""

    last_sequence: int
    last_offset: int
    offset_delta: int
    timestamp_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredProducer:
    """A producer's entry and its supplements.

    Attributes:
        earlier_batches: Oldest first.
        committed: How the open transaction ends after the snapshot's offset; None if that is not known.
    """

    entry: ProducerSnapshotEntry
    earlier_batches: tuple[StoredBatch, ...] = ()
    committed: bool | None = None


ProducerFields = tuple[Sequence[int], Sequence[tuple[int, int, int, int]], bool | None]
"""A `StoredProducer` in plain tuples."""


def decode_snapshot(data: Buffer) -> list[ProducerSnapshotEntry]:
    """Parse a snapshot, without supplementary entries.

    Raises:
        CorruptIndexError: Version, checksum or size is wrong.
    """
    return [producer.entry for producer in decode_producers(data)]


def decode_producers(data: Buffer) -> list[StoredProducer]:
    """Parse a snapshot with its supplementary entries.

    Raises:
        CorruptIndexError: Version, checksum or size is wrong.
    """
    entries = [ProducerSnapshotEntry(*values) for values in ROW.iter_unpack(rows_of(data))]
    producers: list[StoredProducer] = []
    # These two collect a producer's supplementary entries until its own entry, which comes last.
    earlier: list[StoredBatch] = []
    committed: bool | None = None
    for entry, next_entry in zip_longest(entries, entries[1:]):
        is_producers_last_entry = next_entry is None or next_entry.producer_id != entry.producer_id
        kind = None if is_producers_last_entry else entry.coordinator_epoch
        if kind == EARLIER_BATCH:
            earlier.append(
                StoredBatch(
                    entry.last_sequence, entry.last_offset, entry.offset_delta, entry.timestamp_ms
                )
            )
        elif kind in (COMMITTED, ABORTED):
            committed = kind == COMMITTED
        else:
            producers.append(
                StoredProducer(entry=entry, earlier_batches=tuple(earlier), committed=committed)
            )
            earlier, committed = [], None
    return producers


def encode_producers(producers: Iterable[StoredProducer]) -> bytes:
    """Encode a snapshot with supplementary entries."""
    return encode_fields(
        (_VALUES(producer.entry), producer.earlier_batches, producer.committed)
        for producer in producers
    )


def encode_fields(producers: Iterable[ProducerFields]) -> bytes:
    """Encode a snapshot from plain tuples, which costs a third as much as `encode_producers`.

    Each tuple has the fields of a producer's own entry, the producer's earlier batches, and whether
    its open transaction commits (None if unknown). The last two become supplementary entries.
    """
    packed, pack = [], ROW.pack
    for own, earlier_batches, committed in producers:
        producer_id, epoch, _, _, _, own_ms, _, _ = own
        # Kafka expires each entry by its own timestamp. A supplementary entry must not outlive the
        # producer's own entry, so its timestamp is capped at `own_ms`.
        for sequence, offset, delta, time_ms in earlier_batches:
            capped_ms = time_ms if time_ms < own_ms else own_ms
            packed.append(
                pack(producer_id, epoch, sequence, offset, delta, capped_ms, EARLIER_BATCH, -1)
            )
        if committed is not None:
            kind = COMMITTED if committed else ABORTED
            # An outcome entry has no batch and no open transaction, so those fields are -1 or 0.
            packed.append(pack(producer_id, epoch, -1, -1, 0, own_ms, kind, -1))
        packed.append(pack(*own))
    return snapshot_of(packed)


def encode_snapshot(entries: Iterable[ProducerSnapshotEntry]) -> bytes:
    """Encode a snapshot; no entries give a valid snapshot of 10 bytes."""
    return snapshot_of([ROW.pack(*_VALUES(entry)) for entry in entries])
