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
    """One pass of compaction. Call `index` with the dirty batches, then `filter` with every batch from the log's start.

    Tombstones, and markers of transactions without remaining batches, go in two steps (KIP-534):
    one round writes a delete horizon into the batch, and a round after that time removes them.

    The last committed record stays even if it is an expired tombstone. Kafka never compacts its active segment, so
    applications load a topic until they have seen that record. Show the filter with `note_records` where it may be.

    Attributes:
        end_offset: Records below it are indexed. `index` lowers it if the map fills up.
        next_horizon_ms: The earliest delete horizon that is still pending.
        has_erased: `filter` has removed a tombstone or marker.
        last_batch_offset: The base offset of the last batch with committed records that it has been shown; -1 for none.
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
        """`producers` maps each active producer id to its epoch and last data offset.

        A `high_watermark` above `end_offset` tells that committed batches follow the round's last one.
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
        # Capped so that timestamp deltas from the horizon fit in 64 bits.
        self._new_horizon_ms = min(now_ms + delete_retention_ms, _LONG_MAX // 2)
        self._latest = OffsetMap(0, 0)
        self._open_transactions: set[int] = set()

    def index(self, batches: Iterable[RecordBatch], start_offset: int, max_bytes: int) -> None:
        """Records the latest committed offset of each key from `start_offset` on."""
        self._latest = OffsetMap(max_bytes, self.end_offset - start_offset)
        self.index_more(batches, start_offset)

    def index_more(self, batches: Iterable[RecordBatch], start_offset: int) -> None:
        """Continues `index` with later batches."""
        for batch in batches:
            if batch.base_offset >= self.end_offset:
                return
            if not self.note_records(batch) or batch.next_offset <= start_offset:
                continue
            for offset, _, key, _, _ in _records(batch):
                if key is not None and offset >= start_offset and not self._latest.put(key, offset):
                    self.end_offset = offset
                    return

    def note_records(self, batch: RecordBatch) -> bool:
        """Returns whether a batch has committed records, and if so lets the tombstones of earlier batches expire.

        The batch may lie beyond `end_offset`, but it must be durable and below the last stable offset.
        """
        if batch.is_control or not batch.record_count or self._is_aborted(batch):
            return False
        self.last_batch_offset = max(self.last_batch_offset, batch.base_offset)
        return True

    def filter(self, batch: RecordBatch) -> RecordBatch | None:
        """Returns the same batch, a rewritten one with the same offset range, or None to drop it."""
        if batch.base_offset >= self.end_offset:
            return batch
        epoch, last_offset = self._producers.get(batch.producer_id, (None, -1))
        # Replicas rebuild producer state from a producer's last batch, and consumers need the
        # log's last batch to advance to the high watermark (KAFKA-20452).
        required = batch.next_offset >= self._high_watermark or (
            batch.producer_epoch == epoch and batch.last_offset >= last_offset
        )
        if batch.is_control:
            has_data = batch.producer_id in self._open_transactions
            self._open_transactions.discard(batch.producer_id)
            return batch if has_data or required else self._retain(batch)
        kept = None if self._is_aborted(batch) else self._retain(batch)
        if kept is None and required:
            kept = (
                rebuild_batch(batch, b"", codec=CompressionCodec.NONE, record_count=0)
                if batch.record_count
                else batch
            )
        if kept is not None and batch.is_transactional:
            self._open_transactions.add(batch.producer_id)
        return kept

    def _is_aborted(self, batch: RecordBatch) -> bool:
        index = bisect_right(self._aborted, (batch.producer_id, batch.base_offset, _LONG_MAX))
        if not (index and batch.is_transactional):
            return False
        producer_id, _, marker_offset = self._aborted[index - 1]
        return producer_id == batch.producer_id and batch.base_offset < marker_offset

    def _retain(self, batch: RecordBatch, new_horizon_ms: int | None = None) -> RecordBatch | None:
        # A tombstone may expire only once it is indexed, or an older value would outlive it.
        indexed, control = batch.next_offset <= self.end_offset, batch.is_control
        has_horizon = batch.has_delete_horizon
        expired = indexed and has_horizon and batch.base_timestamp_ms <= self._now_ms
        base_ms = batch.base_timestamp_ms if new_horizon_ms is None else new_horizon_ms
        ends_log = not control and batch.base_offset >= self.last_batch_offset
        out, count, max_ms = bytearray(), 0, -1
        for number, (offset, timestamp_ms, key, is_null, tail) in enumerate(_records(batch), 1):
            if key is not None and not control and offset < self._latest.get(key):
                continue
            if indexed and (control or (is_null and key is not None)):
                if not has_horizon and new_horizon_ms is None:
                    return self._retain(batch, self._new_horizon_ms)
                # The last record leaves no horizon pending, or an idle log would be compacted forever.
                if not expired:
                    self.next_horizon_ms = min(self.next_horizon_ms, base_ms)
                elif not (ends_log and number == batch.record_count):
                    self.has_erased = True
                    continue
            _append_record(out, timestamp_ms - base_ms, tail)
            count, max_ms = count + 1, max(max_ms, timestamp_ms)
        if not count:
            return None
        if count == batch.record_count and new_horizon_ms is None:
            return batch
        return rebuild_batch(
            batch,
            compress_records(batch.codec, bytes(out)),
            record_count=count,
            max_timestamp_ms=max_ms,
            delete_horizon_ms=new_horizon_ms,
        )


def cut_batch(batch: RecordBatch, last_offset: int, omitted: Sequence[range] = ()) -> RecordBatch:
    """Returns a batch of records that ends at an offset, which must not be below its first.

    It lacks the `omitted` ones.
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
    """Yields offset, timestamp, key, whether the value is null, and the bytes after the timestamp."""
    data = decompress_records(batch.codec, batch.records_data)
    base_offset, base_ms, last_delta = (
        batch.base_offset,
        batch.base_timestamp_ms,
        batch.last_offset_delta,
    )
    append_time = batch.timestamp_type is TimestampType.LOG_APPEND_TIME
    end, previous = 0, -1
    try:
        for number in range(1, batch.record_count + 1):
            size, at = read_varint(data, end)
            end = at + size
            delta_ms, tail_at = read_varlong(data, at + 1)
            delta, at = read_varint(data, tail_at)
            size, at = read_varint(data, at)
            key = None if size < 0 else data[at : (at := at + size)]
            if not (at < end and previous < delta <= last_delta):
                raise CorruptRecordError(f"{batch!r} has a malformed record")
            previous = delta
            timestamp_ms = batch.max_timestamp_ms if append_time else as_int64(base_ms + delta_ms)
            yield base_offset + delta, timestamp_ms, key, bool(data[at] & 1), data[tail_at:end]
            if not number % _YIELD_EVERY:
                # Releases the GIL, for which the event loop would wait 5 ms after each system call.
                time.sleep(0)
    except IndexError:
        end = -1
    if end != len(data):
        raise CorruptRecordError(f"the records of {batch!r} do not match its length")
