"""Copies the deleted records at the start of a segment that its topic still has, as a segment of another topic."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import CorruptDataError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc
from aquifer_core.formats.compaction.batch_filter import cut_batch
from aquifer_core.formats.indexes.builder import IndexBuilder
from aquifer_core.formats.indexes.transaction_index import (
    AbortedTransaction,
    decode_entries,
    encode_entry,
)
from aquifer_core.formats.log_dir._producer_rows import add_outcomes
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import (
    format_leader_epochs,
    parse_leader_epochs,
)
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.producers.outcomes import OpenAtEnd, open_at_end
from aquifer_core.producers.state import ProducerState
from aquifer_core.runtime._streams import closing
from aquifer_core.segment import IndexType, LogSegmentData, RemoteLogSegmentMetadata, StoredSegment

from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.restore import Restoration

_INDEX_INTERVAL_BYTES: Final = 4096
_READ_BYTES: Final = 2 << 20

Part = tuple[RemoteLogSegmentMetadata, int]
"""A segment, and the last of its offsets that is deleted."""


@dataclass(frozen=True, slots=True)
class _CutLog:
    """The first bytes of a stored log, and then a batch that ends it. It implements `LogSource`."""

    storage: RemoteStorageManager
    source: RemoteLogSegmentMetadata
    copied_bytes: int
    last_batch: bytes

    @property
    def size_bytes(self) -> int:
        return self.copied_bytes + len(self.last_batch)

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        async for piece in _pieces(self.storage, self.source, self.copied_bytes):
            yield piece
        yield self.last_batch


async def copy_parts(
    storage: RemoteStorage, wanted: Restoration, parts: Sequence[Part]
) -> AsyncGenerator[list[StoredSegment | str], None]:
    """Yields each copy, or the reason why there is none. It skips what the target has, and segments that are gone."""
    async with closing(
        storage.list_stored_segments(f"{wanted.target_topic}-{wanted.target_topic_id}/")
    ) as listing:
        present = [stored.metadata async for stored in listing]
    for source, end_offset in parts:
        number = source.topic_id_partition.partition
        if any(
            copy.topic_id_partition.partition == number
            and copy.start_offset <= source.start_offset <= end_offset <= copy.end_offset
            for copy in present
        ):
            continue
        target = TopicIdPartition(wanted.target_topic_id, wanted.target_topic, number)
        try:
            copy = await _copy(storage, source, end_offset, target, wanted.owner)
        except RemoteResourceNotFoundError:
            continue  # It has moved to the trash, or was replaced. The caller sees what is missing in the end.
        except CorruptDataError as error:
            yield [
                f"offsets {source.start_offset}-{end_offset} of partition {number}: {error.message}"
            ]
        else:
            yield [copy] if copy else []


async def _copy(
    storage: RemoteStorage,
    source: RemoteLogSegmentMetadata,
    end_offset: int,
    target: TopicIdPartition,
    owner: SegmentOwner,
) -> StoredSegment | None:
    source = replace(source, rewrite=(await storage.describe_segment(source)).metadata.rewrite)
    indexes = IndexBuilder(source.start_offset, _INDEX_INTERVAL_BYTES)
    if (log := await _cut(storage, source, end_offset, indexes)) is None:
        return None
    aborted = list(decode_entries(await _index(storage, source, IndexType.TRANSACTION) or b""))
    snapshot = await _index(storage, source, IndexType.PRODUCER_SNAPSHOT)
    if end_offset < source.end_offset:
        later = open_at_end(snapshot, source.end_offset) if snapshot else OpenAtEnd()
        unmarked = [entry for entry in aborted if entry.last_offset > end_offset]
        snapshot = _open_at(end_offset, [*unmarked, *later.aborted], later.undecided)
    ended = b"".join(encode_entry(entry) for entry in aborted if entry.last_offset <= end_offset)
    epochs = parse_leader_epochs(await storage.fetch_index(source, IndexType.LEADER_EPOCH))
    offset_index, time_index = indexes.finish()
    rewrite = source.rewrite
    metadata = replace(
        source,
        segment_id=RemoteLogSegmentId.generate(target),
        end_offset=end_offset,
        segment_size_bytes=log.size_bytes,
        max_timestamp_ms=indexes.max_timestamp_ms,
        segment_leader_epochs={
            epoch: start
            for epoch, start in source.segment_leader_epochs.items()
            if start <= end_offset
        },
        txn_index_empty=not ended,
        custom_metadata=None,
        rewrite=rewrite
        and replace(rewrite, compacted_below=min(rewrite.compacted_below, end_offset + 1)),
    )
    data = LogSegmentData(
        log_segment=log,
        offset_index=offset_index,
        time_index=time_index,
        transaction_index=ended or None,
        producer_snapshot=snapshot,
        leader_epochs=format_leader_epochs(
            entry for entry in epochs if entry.start_offset <= end_offset
        ),
    )
    await storage.copy_log_segment_data(metadata, data, owner)
    return await storage.describe_segment(metadata)


async def _cut(
    storage: RemoteStorageManager,
    source: RemoteLogSegmentMetadata,
    end_offset: int,
    indexes: IndexBuilder,
) -> _CutLog | None:
    """Indexes the batches up to an offset. Returns them, or None if the segment has none there."""
    position, last = 0, None
    async with aclosing(_batches(storage, source)) as batches:
        async for batch in batches:
            if batch.base_offset > end_offset:
                break
            if last is not None:
                indexes.add(position, last.last_offset, last.max_timestamp_ms)
                position += last.size_bytes
            last = batch
    if last is None:
        return None
    if last.is_control:
        if last.last_offset > end_offset:  # Only the filler of an accepted gap has several offsets.
            last = filler(range(last.base_offset, end_offset + 1), last.partition_leader_epoch)
    elif last.last_offset != end_offset:
        validate_crc(last)
        last = await asyncio.to_thread(cut_batch, last, end_offset)
    indexes.add(position, last.last_offset, last.max_timestamp_ms)
    return _CutLog(storage, source, position, bytes(last.data))


def _open_at(
    end_offset: int, aborted: Sequence[AbortedTransaction], undecided: Sequence[AbortedTransaction]
) -> bytes:
    """Returns a producer snapshot with the transactions whose markers the cut leaves out, so that aborted records stay hidden."""
    producers = ProducerState(end_offset + 1)
    begun = [entry for entry in (*aborted, *undecided) if entry.first_offset <= end_offset]
    for entry in sorted(begun, key=lambda entry: entry.first_offset):
        first = range(entry.first_offset, entry.first_offset + 1)
        producers.apply_records(entry.producer_id, 0, 0, first, -1, is_transactional=True)
    outcomes = {entry.first_offset: False for entry in aborted if entry in begun}
    return add_outcomes(producers.to_snapshot(), outcomes) if outcomes else producers.to_snapshot()


async def _batches(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata
) -> AsyncGenerator[RecordBatch, None]:
    rest = b""
    async for piece in _pieces(storage, segment, segment.segment_size_bytes):
        data, position = rest + piece, 0
        for batch in iter_batches(data):
            position += batch.size_bytes
            yield batch
        rest = data[position:]


async def _pieces(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, size_bytes: int
) -> AsyncIterator[bytes]:
    for start in range(0, size_bytes, _READ_BYTES):
        end = min(start + _READ_BYTES, size_bytes)
        async with closing(storage.fetch_log_segment(segment, start, end - 1)) as read:
            whole = b"".join([piece async for piece in read])
        yield whole


async def _index(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, kind: IndexType
) -> bytes | None:
    try:
        return await storage.fetch_index(segment, kind)
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.INDEX_NOT_FOUND:
            raise
        return None
