"""Copies part of a segment as a new segment of a restore's target topic.

The usual part is the deleted records at the start of a segment that its topic still has. The copy
is *cut* at the part's end offset. It also leaves out the offsets in `part.final`, whose deletion is
*final* because their grace period has ended.
"""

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
        end_offset: The last offset to copy.
        final: The offsets to leave out.
        outcomes: By first offset, whether each transaction that is undecided at the segment's end
            commits; None if that is unknown.
        spares: By base offset, batches of overlapping segments that replace this segment's fillers,
            which stand in for lost batches.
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
    """Copies each part to the target topic that `wanted` describes, and yields a list for each.

    The list has the new segment, or a failure message, or nothing if the part has no batches.

    A part is skipped if all its offsets are final, if its segment is gone, or if an earlier attempt
    has restored its offsets. The last test does not apply to a part of one of the target's own
    segments, which is copied in order to correct that segment.
    """
    folder = f"{wanted.target_topic}-{wanted.target_topic_id}/"
    async with closing(storage.list_stored_segments(folder)) as listing:
        target_segments = [stored.metadata async for stored in listing]
    for part in parts:
        source, partition = part.source, part.source.topic_id_partition.partition
        if not (offsets := without([range(source.start_offset, part.end_offset + 1)], part.final)):
            continue
        # The copy ends at the part's last offset that is not final.
        target, end_offset = wanted.partition(partition), offsets[-1][-1]
        is_already_restored = source.topic_id_partition != target and any(
            copy.topic_id_partition == target
            and copy.start_offset <= source.start_offset <= end_offset <= copy.end_offset
            for copy in target_segments
        )
        if is_already_restored:
            continue
        try:
            copy = await _copy(storage, replace(part, end_offset=end_offset), target, wanted.owner)
        except RemoteResourceNotFoundError:
            # The segment has moved to the trash, or was replaced. The caller finds out at the end
            # which offsets are missing.
            continue
        except CorruptDataError as error:
            yield [failure(partition, range(source.start_offset, end_offset + 1), error.message)]
        else:
            yield [copy] if copy else []


async def find_outcomes(
    storage: RemoteStorageManager,
    last: RemoteLogSegmentMetadata,
    later: Iterable[RemoteLogSegmentMetadata],
) -> dict[int, bool | None]:
    """Finds the outcomes of the transactions that are undecided at the end of a restored log.

    Apache Kafka records an outcome only with its marker, which can be in a later segment of the
    source. So it reads the later segments' producer snapshots, which show the transactions that are
    still open, and their transaction indexes, which show the aborted ones.

    Args:
        last: The last segment of the restored log.
        later: The source's segments, in the order of their offsets.

    Returns:
        By each transaction's first offset: True if it commits, False if it aborts, None if unknown.
    """
    outcomes: dict[int, bool | None] = {}
    with suppress(CorruptDataError, RemoteResourceNotFoundError):
        snapshot = await read_index(storage, last, IndexType.PRODUCER_SNAPSHOT)
        undecided = open_at_end(snapshot, last.end_offset).undecided if snapshot else ()
        outcomes = dict.fromkeys(each.first_offset for each in undecided)
        examined_until = last.end_offset
        for segment in later:
            # Stop when all outcomes are known, or at a gap, which may hide an abort.
            if None not in outcomes.values() or segment.start_offset > examined_until + 1:
                break
            if segment.end_offset <= examined_until:
                continue
            if not (snapshot := await read_index(storage, segment, IndexType.PRODUCER_SNAPSHOT)):
                break
            examined_until, state = segment.end_offset, open_at_end(snapshot, segment.end_offset)
            indexed_aborts = decode_entries(
                await read_index(storage, segment, IndexType.TRANSACTION) or b""
            )
            aborted = {each.first_offset for each in (*indexed_aborts, *state.aborted)}
            still_open = {each.first_offset for each in state.undecided} - aborted
            # A transaction that has ended without being aborted has committed.
            for first_offset in (
                first for first in outcomes if outcomes[first] is None and first not in still_open
            ):
                outcomes[first_offset] = first_offset not in aborted
    return outcomes


async def _copy(
    storage: RemoteStorage, part: Part, target: TopicIdPartition, owner: SegmentOwner
) -> StoredSegment | None:
    """Stores a part as a new segment of `target`, and returns it; None if the part has no batches.

    The batches are read twice: first to build the offset and time indexes, then for the upload. The
    transaction index, the producer snapshot and the leader epochs are cut at the part's end too.
    """
    source, end_offset, size_bytes = part.source, part.end_offset, 0
    indexes = IndexBuilder(source.start_offset, _INDEX_INTERVAL_BYTES)
    async for batches in _cut(storage, part):
        for batch in batches:
            indexes.add(size_bytes, batch.last_offset, batch.max_timestamp_ms)
            size_bytes += batch.size_bytes
    if not size_bytes:
        return None

    # Cut the transaction index. An entry's `last_offset` is that of its abort marker, and the
    # entries are in that order. So the copy keeps the leading entries.
    aborted = list(decode_entries(await read_index(storage, source, IndexType.TRANSACTION) or b""))
    snapshot = await read_index(storage, source, IndexType.PRODUCER_SNAPSHOT)
    indexed_aborts = [entry for entry in aborted if entry.last_offset <= end_offset]
    if end_offset < source.end_offset or part.outcomes:
        # The source's producer snapshot does not fit the copy. Build a new one, of the transactions
        # whose markers are not in the copy: those known to abort, and those still undecided.
        open_at_source_end = open_at_end(snapshot, source.end_offset) if snapshot else OpenAtEnd()
        aborts_without_marker = [*aborted[len(indexed_aborts) :], *open_at_source_end.aborted]
        # In `part.outcomes`, False means aborted and None means unknown.
        aborts_without_marker += (
            e for e in open_at_source_end.undecided if part.outcomes.get(e.first_offset) is False
        )
        undecided = [
            e for e in open_at_source_end.undecided if part.outcomes.get(e.first_offset) is None
        ]
        if owner.restored_for:
            # The target is served by read replicas of Apache Kafka. No leader will write abort
            # markers, so only the transaction index can hide the aborted records.
            begun = (entry for entry in aborts_without_marker if entry.first_offset <= end_offset)
            indexed_aborts += (replace(entry, last_offset=end_offset) for entry in begun)
            aborts_without_marker = []
        snapshot = _open_at(end_offset, aborts_without_marker, undecided)
    transaction_index = b"".join(map(encode_entry, indexed_aborts))

    # Cut the leader epochs and the metadata at the part's end, and upload the copy.
    epochs = parse_leader_epochs(await storage.fetch_index(source, IndexType.LEADER_EPOCH))
    offset_index, time_index = indexes.finish()
    epoch_starts = source.segment_leader_epochs.items()
    if rewrite := (await storage.describe_segment(source)).metadata.rewrite:
        rewrite = replace(rewrite, compacted_below=min(rewrite.compacted_below, end_offset + 1))
    metadata = replace(
        source,
        segment_id=RemoteLogSegmentId.generate(target),
        end_offset=end_offset,
        segment_size_bytes=size_bytes,
        max_timestamp_ms=indexes.max_timestamp_ms,
        segment_leader_epochs={
            epoch: start for epoch, start in epoch_starts if start <= end_offset
        },
        txn_index_empty=not transaction_index,
        custom_metadata=None,
        rewrite=rewrite,
    )
    data = LogSegmentData(
        log_segment=_CutLog(storage, part, size_bytes),
        offset_index=offset_index,
        time_index=time_index,
        transaction_index=transaction_index or None,
        producer_snapshot=snapshot,
        leader_epochs=format_leader_epochs(e for e in epochs if e.start_offset <= end_offset),
    )
    await storage.copy_log_segment_data(metadata, data, owner)
    return await storage.describe_segment(metadata)


async def _cut(storage: RemoteStorageManager, part: Part) -> AsyncIterator[list[RecordBatch]]:
    """Yields the batches of a part's copy, a list at a time.

    A batch in `part.spares` replaces the filler at its offset. Records at the offsets in
    `part.final` are left out. The last batch of each read is held back, because it may be the
    part's last batch, which must be cut to end at the part's end offset.
    """
    held_back: list[RecordBatch] = []
    async for found in read_batches(storage, part.source, part.end_offset):
        batches = held_back + [
            await spare.read(storage) if (spare := part.spares.get(batch.base_offset)) else batch
            for batch in found
        ]
        held_back = batches[-1:]
        if kept := await asyncio.to_thread(_without_final, batches[:-1], part):
            yield kept
    for batch in held_back:
        if not batch.is_control:
            yield [await asyncio.to_thread(_cut_batch, batch, part.end_offset, part)]
        elif batch.last_offset > part.end_offset:
            # The only control batch with several offsets is a filler, which stands in for a gap.
            offsets = range(batch.base_offset, part.end_offset + 1)
            yield [filler(offsets, batch.partition_leader_epoch)]
        else:
            yield [batch]


def _without_final(batches: Sequence[RecordBatch], part: Part) -> list[RecordBatch]:
    """Returns the batches without the records at the offsets in `part.final`.

    A data batch that has only such offsets is dropped. Control batches always stay, so that every
    transaction keeps its outcome.
    """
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
    """Returns a producer snapshot of the transactions that are open at `end_offset`.

    These are the transactions that have begun by then, and whose markers the cut leaves out. The
    snapshot says which of them are aborted, so that their records stay hidden.
    """
    producers = ProducerState(end_offset + 1)
    begun = [entry for entry in (*aborted, *undecided) if entry.first_offset <= end_offset]
    for entry in sorted(begun, key=lambda entry: entry.first_offset):
        first = range(entry.first_offset, entry.first_offset + 1)
        # One pretended record opens the transaction. Epoch, sequence and timestamp are dummies.
        producers.apply_records(entry.producer_id, 0, 0, first, -1, is_transactional=True)
    # In the outcomes, False means that the transaction is aborted.
    outcomes = {entry.first_offset: False for entry in aborted if entry in begun}
    return add_outcomes(producers.to_snapshot(), outcomes) if outcomes else producers.to_snapshot()
