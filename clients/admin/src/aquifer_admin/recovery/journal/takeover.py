"""Lets the journal take over before a gap between segments, although the mirror has holes.

A log has one tiered part, so the journal can put stored batches into a gap only if it also serves every later segment. Those segments
tell the offsets that the mirror has lost.
"""

from collections import defaultdict
from collections.abc import AsyncGenerator, Container, Iterable, Sequence
from contextlib import aclosing, suppress
from copy import deepcopy
from typing import Final

from aquifer_core.cluster_metadata.gaps import merged, without
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.control_records import ControlRecordType, marker_of
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    TimestampType,
    iter_batches,
    patch_header,
    patch_max_timestamp_and_type,
)
from aquifer_core.journal.entries import Kind, Marker, batch_of, offset_of
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.placeholder import (
    Coordinates,
    append_materialised,
    coordinates_of,
    logical_size,
)
from aquifer_core.producers.state import ProducerState

from aquifer_admin.recovery.clients import StoredFiles
from aquifer_admin.recovery.journal.log_sources import LogSources
from aquifer_admin.recovery.journal.spool import Spool
from aquifer_admin.recovery.journal.tiered import Segment, TieredPart, read_producers
from aquifer_admin.services.storage import Storage

_READ_BYTES: Final = 8 << 20


async def take_over(
    storage: Storage,
    wal: StoredFiles,
    log: LogSources,
    usual: TieredPart,
    producers: ProducerState,
) -> tuple[TieredPart, ProducerState] | None:
    """Returns the tiered part that ends at a gap, with its producers, if the log then has more records than with the usual one."""
    for gap in without(usual.gaps, log.evidence.accepted):
        if not await _serves_later_segments(storage, wal, log, gap.start):
            continue
        earlier = log.bounded(log.tiered(until=gap.start))
        try:
            before = await read_producers(storage, earlier)
        except (CorruptDataError, RemoteResourceNotFoundError):
            continue
        held = _offsets_of(_later_segments(log, gap.start))
        entries = log.spool.entries(log.key, gap.start)
        gained = _gained_offsets(
            log.replay(earlier, deepcopy(before))[1],
            log.replay(usual, deepcopy(producers))[1],
            [entry for entry in entries if any(offset_of(entry) in each for each in held)],
            log.files,
        )
        # Without the producers before the gap, a batch that fits nowhere in it may be a deleted one.
        if gained and (earlier.end_offset == gap.start or max(gained) < usual.end_offset):
            return earlier, before
    return None


def _later_segments(log: LogSources, offset: int) -> list[Segment]:
    later = (segment for segment in log.segments if segment.end_offset >= offset)
    return sorted(later, key=lambda segment: segment.start_offset)


def _offsets_of(segments: Iterable[Segment]) -> list[range]:
    return merged(range(each.start_offset, each.end_offset + 1) for each in segments)


async def _serves_later_segments(
    storage: Storage, wal: StoredFiles, log: LogSources, offset: int
) -> bool:
    """Completes the journal from the segments after an offset, and returns whether it can take their place."""
    later = _later_segments(log, offset)
    if not later or any(each.is_finished and each.offsets.stop > offset for each in log.lacking):
        return False
    await _restore_entries(storage, wal, log.spool, log.key, later)
    return all(map(log.has_journal, _offsets_of(later)))


async def _restore_entries(
    storage: Storage, wal: StoredFiles, spool: Spool, key: LogKey, segments: Sequence[Segment]
) -> None:
    """Adds the entries of ordered segments that the mirror lacks, up to the first batch that is in no WAL file."""
    stored: defaultdict[tuple[int, ...], list[bytes]] = defaultdict(list)
    for undecided in spool.undecided(key):
        stored[_likeness(RecordBatch(undecided.placeholder))].append(undecided.placeholder)
    end_offset = max(segment.end_offset for segment in segments) + 1
    holes = spool.gaps(key, segments[0].start_offset, end_offset)
    with suppress(CorruptDataError, RemoteResourceNotFoundError):
        for hole in holes:
            async with aclosing(_read_batches(storage, segments, hole)) as batches:
                async for batch in batches:
                    entry = _marker(batch) or await _take(wal, stored[_likeness(batch)], batch)
                    if entry is None:
                        return
                    spool.add_entries(0, [(key, entry)])


def _gained_offsets(
    earlier: Iterable[bytes],
    usual: Iterable[bytes],
    tiered: Iterable[bytes],
    files: Container[WalFileId],
) -> list[int]:
    """Returns where a replay that begins before a gap puts the readable batches that the usual one lacks; none if it takes anything away.

    `tiered` are the entries of the segments after the gap. A replay changes one if a hole may hide the abort of a transaction.
    """

    def readable(entries: Iterable[bytes]) -> dict[Coordinates, int]:
        batches = (batch_of(entry) for entry in entries if entry[0] == Kind.BATCH)
        placed = ((coordinates_of(batch), batch.base_offset) for batch in batches)
        return {where: offset for where, offset in placed if where.file in files}

    replayed, kept = set(earlier), set(tiered)
    has, had = readable(replayed - kept), readable(usual)
    if not (kept <= replayed and had.keys() <= has.keys()):
        return []
    return [offset for where, offset in has.items() if where not in had]


async def _read_batches(
    storage: Storage, segments: Sequence[Segment], offsets: range
) -> AsyncGenerator[RecordBatch, None]:
    offset = offsets.start
    for segment in segments:
        while (offset := max(offset, segment.start_offset)) in offsets:
            if offset > segment.end_offset:
                break
            pieces = await storage.fetch_records(
                metadata=segment, fetch_offset=offset, max_bytes=_READ_BYTES, min_one_batch=True
            )
            if not (batches := list(iter_batches(b"".join(piece.data for piece in pieces)))):
                break
            for batch in batches:
                if batch.base_offset in offsets:
                    yield batch
            offset = batches[-1].next_offset


def _likeness(batch: RecordBatch) -> tuple[int, ...]:
    """What a batch has in common with its placeholder, whichever offset and append time it has got."""
    producer = batch.producer_id, batch.producer_epoch, batch.base_sequence
    return *producer, batch.base_timestamp_ms, logical_size(batch)


def _marker(batch: RecordBatch) -> bytes | None:
    if (marker := marker_of(batch)) is None:
        return None
    return Marker(
        offset=batch.base_offset,
        leader_epoch=batch.partition_leader_epoch,
        timestamp_ms=batch.max_timestamp_ms,
        producer_id=batch.producer_id,
        producer_epoch=batch.producer_epoch,
        coordinator_epoch=marker.coordinator_epoch,
        commit=marker.control_type is ControlRecordType.COMMIT,
    ).encode()


async def _take(wal: StoredFiles, placeholders: list[bytes], batch: RecordBatch) -> bytes | None:
    """Removes the placeholder whose stored bytes yield exactly this batch, and returns its entry."""
    for placeholder in placeholders:
        placed, served = bytearray(placeholder), bytearray()
        patch_header(placed, 0, batch.base_offset, batch.partition_leader_epoch)
        if batch.timestamp_type is TimestampType.LOG_APPEND_TIME:
            patch_max_timestamp_and_type(placed, 0, batch.max_timestamp_ms)
        where = coordinates_of(RecordBatch(placeholder))
        with suppress(CorruptDataError, RemoteResourceNotFoundError):
            data = await wal.read(where.file, where.position, where.size_bytes)
            append_materialised(served, RecordBatch(bytes(placed)), data)
        if served == batch.data:
            placeholders.remove(placeholder)
            return bytes((Kind.BATCH,)) + placed
    return None
