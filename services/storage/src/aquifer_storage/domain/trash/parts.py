"""Copies the deleted records at the start of a segment that its topic still has, as a segment of another topic."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch, validate_crc
from aquifer_core.formats.compaction.batch_filter import cut_batch
from aquifer_core.formats.indexes.builder import IndexBuilder
from aquifer_core.formats.indexes.transaction_index import (
    AbortedTransaction,
    decode_entries,
    encode_entry,
)
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import (
    format_leader_epochs,
    parse_leader_epochs,
)
from aquifer_core.formats.log_dir.producer_rows import add_outcomes
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.producers.outcomes import OpenAtEnd, open_at_end
from aquifer_core.producers.state import ProducerState
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, LogSegmentData, RemoteLogSegmentMetadata, StoredSegment

from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.restore import Restoration, failure
from aquifer_storage.domain.trash.segment_reads import read_batches, read_index
from aquifer_storage.domain.trash.spare_batches import SpareBatch

_INDEX_INTERVAL_BYTES: Final = 4096


@dataclass(frozen=True, slots=True)
class Part:
    """A segment up to an offset, without the records whose deletion is final.

    Attributes:
        outcomes: A result of `find_outcomes`.
        spares: A result of `find_spare_batches`.
    """

    source: RemoteLogSegmentMetadata
    end_offset: int
    final: Sequence[range] = ()
    outcomes: Mapping[int, bool | None] = field(default_factory=dict)
    spares: Mapping[int, SpareBatch] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _CutLog:
    """A part's log. It implements `LogSource`."""

    storage: RemoteStorageManager
    part: Part
    size_bytes: int

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        async for batches in _cut(self.storage, self.part):
            yield b"".join(batch.data for batch in batches)


async def copy_parts(
    storage: RemoteStorage, wanted: Restoration, parts: Sequence[Part]
) -> AsyncGenerator[list[StoredSegment | str]]:
    """Yields each copy, or the reason why there is none.

    It skips what other segments of the target have, and segments that are gone.
    """
    folder = f"{wanted.target_topic}-{wanted.target_topic_id}/"
    async with closing(storage.list_stored_segments(folder)) as listing:
        present = [stored.metadata async for stored in listing]
    for part in parts:
        source, number = part.source, part.source.topic_id_partition.partition
        if not (offsets := without([range(source.start_offset, part.end_offset + 1)], part.final)):
            continue
        target, end_offset = wanted.partition(number), offsets[-1][-1]
        if source.topic_id_partition != target and any(
            copy.topic_id_partition == target
            and copy.start_offset <= source.start_offset <= end_offset <= copy.end_offset
            for copy in present
        ):
            continue
        try:
            copy = await _copy(storage, replace(part, end_offset=end_offset), target, wanted.owner)
        except RemoteResourceNotFoundError:
            continue  # It has moved to the trash, or was replaced. The caller sees what is missing in the end.
        except CorruptDataError as error:
            yield [failure(number, range(source.start_offset, end_offset + 1), error.message)]
        else:
            yield [copy] if copy else []


async def find_outcomes(
    storage: RemoteStorageManager,
    last: RemoteLogSegmentMetadata,
    later: Iterable[RemoteLogSegmentMetadata],
) -> dict[int, bool | None]:
    """Returns, by first offset, whether each transaction commits that is undecided at the end of a
    restored log; None if that is unknown.

    Apache Kafka records an outcome only with its marker, which can be in the `later` segments of
    the source.
    """
    outcomes: dict[int, bool | None] = {}
    with suppress(CorruptDataError, RemoteResourceNotFoundError):
        snapshot = await read_index(storage, last, IndexType.PRODUCER_SNAPSHOT)
        undecided = open_at_end(snapshot, last.end_offset).undecided if snapshot else ()
        outcomes = dict.fromkeys(each.first_offset for each in undecided)
        reached = last.end_offset
        for segment in later:
            if None not in outcomes.values() or segment.start_offset > reached + 1:
                break
            if segment.end_offset <= reached:
                continue
            if not (snapshot := await read_index(storage, segment, IndexType.PRODUCER_SNAPSHOT)):
                break
            reached, state = segment.end_offset, open_at_end(snapshot, segment.end_offset)
            ended = decode_entries(await read_index(storage, segment, IndexType.TRANSACTION) or b"")
            aborted = {each.first_offset for each in (*ended, *state.aborted)}
            still_open = {each.first_offset for each in state.undecided} - aborted
            for first in (e for e in outcomes if outcomes[e] is None and e not in still_open):
                outcomes[first] = first not in aborted
    return outcomes


async def _copy(
    storage: RemoteStorage, part: Part, target: TopicIdPartition, owner: SegmentOwner
) -> StoredSegment | None:
    source, end_offset, size_bytes = part.source, part.end_offset, 0
    indexes = IndexBuilder(source.start_offset, _INDEX_INTERVAL_BYTES)
    async for batches in _cut(storage, part):
        for batch in batches:
            indexes.add(size_bytes, batch.last_offset, batch.max_timestamp_ms)
            size_bytes += batch.size_bytes
    if not size_bytes:
        return None
    aborted = list(decode_entries(await read_index(storage, source, IndexType.TRANSACTION) or b""))
    snapshot = await read_index(storage, source, IndexType.PRODUCER_SNAPSHOT)
    indexed = [entry for entry in aborted if entry.last_offset <= end_offset]
    if end_offset < source.end_offset or part.outcomes:
        later = open_at_end(snapshot, source.end_offset) if snapshot else OpenAtEnd()
        unmarked = [*aborted[len(indexed) :], *later.aborted]
        unmarked += (e for e in later.undecided if part.outcomes.get(e.first_offset) is False)
        undecided = [e for e in later.undecided if part.outcomes.get(e.first_offset) is None]
        if owner.restored_for:  # No leader will write markers, so only the index can hide them.
            begun = (entry for entry in unmarked if entry.first_offset <= end_offset)
            indexed += (replace(entry, last_offset=end_offset) for entry in begun)
            unmarked = []
        snapshot = _open_at(end_offset, unmarked, undecided)
    ended = b"".join(map(encode_entry, indexed))
    epochs = parse_leader_epochs(await storage.fetch_index(source, IndexType.LEADER_EPOCH))
    offset_index, time_index = indexes.finish()
    starts = source.segment_leader_epochs.items()
    if rewrite := (await storage.describe_segment(source)).metadata.rewrite:
        rewrite = replace(rewrite, compacted_below=min(rewrite.compacted_below, end_offset + 1))
    metadata = replace(
        source,
        segment_id=RemoteLogSegmentId.generate(target),
        end_offset=end_offset,
        segment_size_bytes=size_bytes,
        max_timestamp_ms=indexes.max_timestamp_ms,
        segment_leader_epochs={epoch: start for epoch, start in starts if start <= end_offset},
        txn_index_empty=not ended,
        custom_metadata=None,
        rewrite=rewrite,
    )
    data = LogSegmentData(
        log_segment=_CutLog(storage, part, size_bytes),
        offset_index=offset_index,
        time_index=time_index,
        transaction_index=ended or None,
        producer_snapshot=snapshot,
        leader_epochs=format_leader_epochs(e for e in epochs if e.start_offset <= end_offset),
    )
    await storage.copy_log_segment_data(metadata, data, owner)
    return await storage.describe_segment(metadata)


async def _cut(storage: RemoteStorageManager, part: Part) -> AsyncIterator[list[RecordBatch]]:
    """Yields a part's batches, some at a time. The last one ends at the part's last offset."""
    last: list[RecordBatch] = []
    async for found in read_batches(storage, part.source, part.end_offset):
        batches = last + [
            await spare.read(storage) if (spare := part.spares.get(batch.base_offset)) else batch
            for batch in found
        ]
        last = batches[-1:]
        if kept := await asyncio.to_thread(_without_final, batches[:-1], part):
            yield kept
    for batch in last:
        if not batch.is_control:
            yield [await asyncio.to_thread(_cut_batch, batch, part.end_offset, part)]
        elif batch.last_offset > part.end_offset:  # Only a gap's filler has several offsets.
            offsets = range(batch.base_offset, part.end_offset + 1)
            yield [filler(offsets, batch.partition_leader_epoch)]
        else:
            yield [batch]


def _without_final(batches: Sequence[RecordBatch], part: Part) -> list[RecordBatch]:
    """Markers always stay, so that every transaction keeps its outcome."""
    return [
        batch if batch.is_control else _cut_batch(batch, batch.last_offset, part)
        for batch in batches
        if batch.is_control or without([range(batch.base_offset, batch.next_offset)], part.final)
    ]


def _cut_batch(batch: RecordBatch, last_offset: int, part: Part) -> RecordBatch:
    final = [e for e in part.final if e.start <= last_offset and batch.base_offset < e.stop]
    if batch.last_offset == last_offset and not final:
        return batch
    validate_crc(batch)
    return cut_batch(batch, last_offset, final)


def _open_at(
    end_offset: int, aborted: Sequence[AbortedTransaction], undecided: Sequence[AbortedTransaction]
) -> bytes:
    """Returns a producer snapshot with the transactions whose markers the cut leaves out, so that
    aborted records stay hidden.
    """
    producers = ProducerState(end_offset + 1)
    begun = [entry for entry in (*aborted, *undecided) if entry.first_offset <= end_offset]
    for entry in sorted(begun, key=lambda entry: entry.first_offset):
        first = range(entry.first_offset, entry.first_offset + 1)
        producers.apply_records(entry.producer_id, 0, 0, first, -1, is_transactional=True)
    outcomes = {entry.first_offset: False for entry in aborted if entry in begun}
    return add_outcomes(producers.to_snapshot(), outcomes) if outcomes else producers.to_snapshot()
