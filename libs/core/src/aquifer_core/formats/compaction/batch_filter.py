"""Decides which records and batches survive a round of compaction. Runs in a worker thread."""

import time
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import CompressionCodec, TimestampType
from aquifer_core.formats.batches.record_batch import RecordBatch, rebuild_batch
from aquifer_core.formats.batches.record_compression import compress_records
from aquifer_core.formats.batches.record_decompression import decompress_records
from aquifer_core.formats.batches.varint import append_varint, as_int64, read_varint, read_varlong
from aquifer_core.formats.compaction.offset_map import OffsetMap
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction

__all__ = ["BatchFilter", "cut_batch"]

_YIELD_EVERY: Final = 64
_LONG_MAX: Final = 2**63 - 1


class BatchFilter:
    """One round of compaction.

    Call `index` with the dirty batches (those not compacted yet), and then `filter` with every
    batch from the log's start.

    Tombstones, and markers of transactions without remaining batches, go in two steps (KIP-534):
    one round writes a delete horizon into the batch, and a round after that time removes them.

    The last committed record stays even if it is an expired tombstone. Kafka never compacts its
    active segment, so applications load a topic until they have seen that record. Call
    `note_records` with later batches, so that the filter knows which batch has that record.

    Attributes:
        end_offset: Records below it are indexed. `index` lowers it if the map of keys fills up.
        next_horizon_ms: The earliest delete horizon that is still pending.
        has_erased: `filter` has removed a tombstone or marker.
        last_batch_offset: The base offset of the last batch with committed records that the filter
            has seen; -1 for none.
    """

    def __init__(
        self,
        *,
        end_offset: int,
        aborted: Iterable[AbortedTransaction],
        producers: Mapping[int, tuple[int, int]],
        now_ms: int,
        delete_retention_ms: int,
        high_watermark: int = 0,
    ) -> None:
        """Prepares a round that compacts the records below `end_offset`.

        `producers` maps each active producer id to its epoch and last data offset.

        The log's last batch is never dropped. Pass a `high_watermark` above `end_offset` if the log
        has committed batches after the round, so that the round's last batch may be dropped.
        """
        self.end_offset = end_offset
        self._high_watermark = max(high_watermark, end_offset)
        self.next_horizon_ms = _LONG_MAX
        self.has_erased = False
        self.last_batch_offset = -1
        self._aborted = sorted(
            (transaction.producer_id, transaction.first_offset, transaction.last_offset)
            for transaction in aborted
        )
        self._producers = producers
        self._now_ms = now_ms
        # The delete horizon that this round writes. It is capped so that timestamp deltas from the
        # horizon fit in 64 bits.
        self._new_horizon_ms = min(now_ms + delete_retention_ms, _LONG_MAX // 2)
        # Key -> its latest offset. `index` replaces this empty map.
        self._latest = OffsetMap(0, 0)
        # The producers whose current transaction has a surviving batch, so its marker must stay.
        self._producers_with_kept_data: set[int] = set()

    def index(self, batches: Iterable[RecordBatch], start_offset: int, max_bytes: int) -> None:
        """Records the latest committed offset of each key from `start_offset` on."""
        self._latest = OffsetMap(max_bytes, self.end_offset - start_offset)
        self.index_more(batches, start_offset)

    def index_more(self, batches: Iterable[RecordBatch], start_offset: int) -> None:
        """Adds the keys of later batches to the map that `index` began.

        If the map fills up, `end_offset` is lowered to the first record that does not fit.
        """
        for batch in batches:
            if batch.base_offset >= self.end_offset:
                return
            # Skip a batch that has no committed records, or that lies below `start_offset`.
            if not self.note_records(batch) or batch.next_offset <= start_offset:
                continue
            for offset, _, key, _, _ in _records(batch):
                # `put` stores the key's offset, and returns False if the map is full.
                if key is not None and offset >= start_offset and not self._latest.put(key, offset):
                    self.end_offset = offset
                    return

    def note_records(self, batch: RecordBatch) -> bool:
        """Returns whether a batch has committed records, and if so updates `last_batch_offset`.

        The log's last committed record never expires. Once the filter has seen a later batch, it
        knows that the tombstones of earlier batches may expire.

        The batch may lie beyond `end_offset`. It must be durable and below the last stable offset.
        """
        if batch.is_control or not batch.record_count or self._is_aborted(batch):
            return False
        self.last_batch_offset = max(self.last_batch_offset, batch.base_offset)
        return True

    def filter(self, batch: RecordBatch) -> RecordBatch | None:
        """Returns the same batch, a rewritten one with the same offset range, or None to drop it.

        A transaction marker stays as long as any batch of its transaction does. The log's last
        batch and each active producer's last batch always stay. If such a batch loses all its
        records, it stays as an empty batch.
        """
        if batch.base_offset >= self.end_offset:
            return batch
        epoch, last_offset = self._producers.get(batch.producer_id, (None, -1))
        # Replicas rebuild producer state from a producer's last batch, and consumers need the
        # log's last batch to advance to the high watermark (KAFKA-20452).
        must_stay = batch.next_offset >= self._high_watermark or (
            batch.producer_epoch == epoch and batch.last_offset >= last_offset
        )
        if batch.is_control:
            transaction_has_data = batch.producer_id in self._producers_with_kept_data
            self._producers_with_kept_data.discard(batch.producer_id)
            return batch if transaction_has_data or must_stay else self._retain(batch)
        kept = None if self._is_aborted(batch) else self._retain(batch)
        if kept is None and must_stay:
            kept = (
                rebuild_batch(batch, b"", codec=CompressionCodec.NONE, record_count=0)
                if batch.record_count
                else batch
            )
        if kept is not None and batch.is_transactional:
            self._producers_with_kept_data.add(batch.producer_id)
        return kept

    def _is_aborted(self, batch: RecordBatch) -> bool:
        """Whether a batch belongs to an aborted transaction."""
        # `_aborted` holds (producer id, first offset, marker offset) in order. The entry before
        # `index` is the producer's last aborted transaction that began at or before the batch. If
        # the producer has none, `index` is 0 or the entry belongs to another producer.
        index = bisect_right(self._aborted, (batch.producer_id, batch.base_offset, _LONG_MAX))
        if not (index and batch.is_transactional):
            return False
        producer_id, _, marker_offset = self._aborted[index - 1]
        return producer_id == batch.producer_id and batch.base_offset < marker_offset

    def _retain(self, batch: RecordBatch, new_horizon_ms: int | None = None) -> RecordBatch | None:
        """Returns the batch without superseded records and expired deletions; None if no record is left.

        A *deletion* is a tombstone or a transaction marker. It expires at the batch's delete
        horizon, which Kafka's format stores in place of the base timestamp.

        If a batch has a deletion but no horizon, this method calls itself with `new_horizon_ms`.
        That second pass rewrites every record's timestamp delta relative to the new horizon.

        The method also updates `next_horizon_ms` and `has_erased`.
        """
        # A tombstone may expire only once its key is in the map of latest offsets. Otherwise an
        # older value of the key would outlive the tombstone.
        is_indexed, is_control = batch.next_offset <= self.end_offset, batch.is_control
        has_horizon = batch.has_delete_horizon
        is_expired = is_indexed and has_horizon and batch.base_timestamp_ms <= self._now_ms
        base_ms = batch.base_timestamp_ms if new_horizon_ms is None else new_horizon_ms
        is_last_data_batch = not is_control and batch.base_offset >= self.last_batch_offset
        out, kept_count, max_ms = bytearray(), 0, -1
        # `number` counts from 1. `is_null` says that the value is null, and `tail` is the record's
        # bytes after its timestamp delta.
        for number, (offset, timestamp_ms, key, is_null, tail) in enumerate(_records(batch), 1):
            # Drop a record that a later record with the same key supersedes.
            if key is not None and not is_control and offset < self._latest.get(key):
                continue
            # The record is a deletion: a marker, or a tombstone (a key with a null value).
            if is_indexed and (is_control or (is_null and key is not None)):
                if not has_horizon and new_horizon_ms is None:
                    return self._retain(batch, self._new_horizon_ms)
                # An expired deletion is dropped, unless it is the log's last record. That record
                # stays, but does not lower `next_horizon_ms`, or an idle log would be compacted
                # forever.
                if not is_expired:
                    self.next_horizon_ms = min(self.next_horizon_ms, base_ms)
                elif not (is_last_data_batch and number == batch.record_count):
                    self.has_erased = True
                    continue
            _append_record(out, timestamp_ms - base_ms, tail)
            kept_count, max_ms = kept_count + 1, max(max_ms, timestamp_ms)
        if not kept_count:
            return None
        if kept_count == batch.record_count and new_horizon_ms is None:
            return batch
        return rebuild_batch(
            batch,
            compress_records(batch.codec, bytes(out)),
            record_count=kept_count,
            max_timestamp_ms=max_ms,
            delete_horizon_ms=new_horizon_ms,
        )


def cut_batch(batch: RecordBatch, last_offset: int, omitted: Sequence[range] = ()) -> RecordBatch:
    """Returns a copy of a data batch that ends at `last_offset`, without the `omitted` offsets.

    `last_offset` must not be below the batch's first offset.
    """
    out, count, max_ms = bytearray(), 0, -1
    for offset, timestamp_ms, _, _, tail in _records(batch):
        if offset <= last_offset and not any(offset in each for each in omitted):
            _append_record(out, timestamp_ms - batch.base_timestamp_ms, tail)
            count, max_ms = count + 1, max(max_ms, timestamp_ms)
    payload = compress_records(batch.codec, bytes(out))
    return rebuild_batch(
        batch, payload, record_count=count, max_timestamp_ms=max_ms, last_offset=last_offset
    )


def _append_record(out: bytearray, delta_ms: int, tail: bytes) -> None:
    head = bytearray(1)
    append_varint(head, as_int64(delta_ms))
    append_varint(out, len(head) + len(tail))
    out += head + tail


def _records(batch: RecordBatch) -> Iterator[tuple[int, int, bytes | None, bool, bytes]]:
    """Yields each record's offset, timestamp, key, whether its value is null, and its tail.

    The tail is the record's bytes after the timestamp delta, which a rewrite copies unchanged.
    """
    data = decompress_records(batch.codec, batch.records_data)
    base_offset, base_ms, last_offset_delta = (
        batch.base_offset,
        batch.base_timestamp_ms,
        batch.last_offset_delta,
    )
    is_append_time = batch.timestamp_type is TimestampType.LOG_APPEND_TIME
    end, previous_offset_delta = 0, -1
    try:
        for records_read in range(1, batch.record_count + 1):
            # A record begins with its size, a byte of attributes, the timestamp delta, the offset
            # delta and the key. Each step moves `at` past the field that it reads.
            size, at = read_varint(data, end)
            end = at + size
            delta_ms, tail_at = read_varlong(data, at + 1)
            offset_delta, at = read_varint(data, tail_at)
            key_size, at = read_varint(data, at)
            key = None if key_size < 0 else data[at : (at := at + key_size)]
            # The value must begin within the record, and offsets must rise within the batch.
            if not (at < end and previous_offset_delta < offset_delta <= last_offset_delta):
                raise CorruptRecordError(f"{batch!r} has a malformed record")
            previous_offset_delta = offset_delta
            timestamp_ms = (
                batch.max_timestamp_ms if is_append_time else as_int64(base_ms + delta_ms)
            )
            # `data[at]` begins the value's length. Its lowest bit is the sign, and a negative
            # length means a null value.
            yield (
                base_offset + offset_delta,
                timestamp_ms,
                key,
                bool(data[at] & 1),
                data[tail_at:end],
            )
            if not records_read % _YIELD_EVERY:
                # Releases the GIL. Otherwise the event loop's thread would wait 5 ms for the GIL
                # after each of its system calls.
                time.sleep(0)
    except IndexError:
        # The data is truncated, which the check below reports.
        end = -1
    if end != len(data):
        raise CorruptRecordError(f"the records of {batch!r} do not match its length")
