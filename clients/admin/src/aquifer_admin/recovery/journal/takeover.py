"""Lets the journal take over before a gap between segments, although the mirror has holes.

A log has one tiered part, so the journal can put stored batches into a gap only if it also serves
every later segment. Those segments tell the offsets that the mirror has lost, and supply the
batches whose WAL files are missing.
"""

from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing, suppress
from copy import deepcopy
from dataclasses import replace
from typing import NamedTuple, Self

from aquifer_core.cluster_metadata.gaps import merged, without
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.control_records import ControlRecordType, marker_of
from aquifer_core.formats.batches.record_batch import RecordBatch, TimestampType
from aquifer_core.journal.entries import Kind, Marker, batch_of, offset_of
from aquifer_core.journal.placeholder import (
    Coordinates,
    append_materialised,
    coordinates_of,
    logical_size,
)
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.producers.state import ProducerState

from aquifer_admin.recovery.clients import StoredFiles
from aquifer_admin.recovery.journal.log_sources import LogSources
from aquifer_admin.recovery.journal.replay import placed_entry
from aquifer_admin.recovery.journal.stand_ins import StandIns, read_pages
from aquifer_admin.recovery.journal.tiered import Segment, TieredPart, read_producers
from aquifer_admin.services.peer import Storage


async def take_over(
    storage: Storage,
    wal: StoredFiles,
    log: LogSources,
    usual: TieredPart,
    producers: ProducerState,
    *,
    stand_ins: StandIns | None,
) -> tuple[TieredPart, ProducerState] | None:
    """Returns the tiered part that ends at a gap, with its producers, if the log then has more
    records than with the usual one.

    A rehearsal has no `stand_ins`, because it cannot write to the store.
    """
    for gap in without(usual.gaps, log.evidence.accepted):
        if not await _serves_later_segments(storage, wal, log, gap, stand_ins):
            continue
        earlier = log.bounded(log.tiered(until=gap.start))
        try:
            before = await read_producers(storage, earlier)
        except CorruptDataError, RemoteResourceNotFoundError:
            continue
        _place_remembered(log, gap, producers)
        held = _offsets_of(_later_segments(log, gap.start))
        entries = log.spool.entries(log.key, gap.start)
        tiered = {entry for entry in entries if any(offset_of(entry) in each for each in held)}
        result = _Result.of(log, earlier, before, usual.end_offset)
        if result.improves_on(_Result.of(log, usual, producers, usual.end_offset), tiered):
            if stand_ins:
                await stand_ins.store(gap.start)
            return _with_leading_gap(log, earlier, before), before
    return None


def _with_leading_gap(log: LogSources, part: TieredPart, producers: ProducerState) -> TieredPart:
    """Leaves the start of a gap to the tiered part if the journal lacks it, as it does once the
    oldest WAL files are deleted.

    Brokers would otherwise tier those offsets as empty, and the missing segment could no longer
    fill them. They restart after a gap without any producer, so no transaction may be open there.
    """
    first = batch_of(next(log.replay(part, deepcopy(producers))[1]))
    if first.base_offset <= part.released_offset or any(producers.open_transactions()):
        return part
    resumed_at = LeaderEpochEntry(first.partition_leader_epoch, first.base_offset)
    return replace(part, resumed_at=resumed_at)


class _Result(NamedTuple):
    """What a replay makes of a log. Its *tail* follows the last segment.

    Attributes:
        head: The entries before the tail.
        batches: The readable batches of the tail.
        outcomes: The markers of the tail, by producer id and whether they commit.
        undecided: The producers whose transactions stay open, each with its first offset.
    """

    head: set[bytes]
    batches: list[Coordinates]
    outcomes: list[tuple[int, bool]]
    undecided: set[tuple[int, int]]

    @classmethod
    def of(cls, log: LogSources, part: TieredPart, producers: ProducerState, tail: int) -> Self:
        replay, entries = log.replay(part, deepcopy(producers))
        result = cls(set(), [], [], set())
        for entry in entries:
            is_batch = entry[0] == Kind.BATCH
            if is_batch and coordinates_of(batch_of(entry)).file not in log.files:
                continue
            if offset_of(entry) < tail:
                result.head.add(entry)
            elif is_batch:
                result.batches.append(coordinates_of(batch_of(entry)))
            else:
                marker = Marker.decode(entry)
                result.outcomes.append((marker.producer_id, marker.commit))
        result.undecided.update(replay.producers.open_transactions())
        return result

    def improves_on(self, usual: Self, tiered: set[bytes]) -> bool:
        """Whether it has batches in a gap, and changes nothing else.

        `tiered` are the entries of the segments after the gap.

        A hole may hide the abort of a transaction, so a replay across it can turn a commit into an
        abort, or leave the outcome open.
        """
        filled = {coordinates_of(batch_of(e)) for e in self.head - tiered if e[0] == Kind.BATCH}
        return (
            bool(filled)
            and tiered <= self.head
            and self.batches == [batch for batch in usual.batches if batch not in filled]
            and self.outcomes == usual.outcomes
            and self.undecided <= usual.undecided
        )


def _place_remembered(log: LogSources, gap: range, producers: ProducerState) -> None:
    """Adds the entries of a gap's batches whose offsets the last segment remembers.

    No later batch may prove that they were committed.
    """
    for stored in list(log.spool.undecided(log.key)):
        batch = RecordBatch(stored.placeholder)
        producer = producers.peek(batch.producer_id)
        sequences = batch.base_sequence, batch.last_sequence
        known = producer.find_duplicate(batch.producer_epoch, *sequences) if producer else None
        if known is None or known.first_offset not in gap:
            continue
        following = batch_of(next(log.spool.entries(log.key, known.first_offset)))
        if following.base_offset > known.last_offset:
            is_set = log.evidence.log_append_time
            is_stamped = _has_append_time(following) if is_set is None else is_set
            time_ms = stored.time_ms if is_stamped else None
            epoch = following.partition_leader_epoch
            entry = placed_entry(stored.placeholder, known.first_offset, epoch, time_ms)
            log.spool.add_entries(0, [(log.key, entry)])


def _later_segments(log: LogSources, offset: int) -> list[Segment]:
    later = (segment for segment in log.segments if segment.end_offset >= offset)
    return sorted(later, key=lambda segment: segment.start_offset)


def _offsets_of(segments: Iterable[Segment]) -> list[range]:
    return merged(range(each.start_offset, each.end_offset + 1) for each in segments)


async def _serves_later_segments(
    storage: Storage, wal: StoredFiles, log: LogSources, gap: range, stand_ins: StandIns | None
) -> bool:
    """Completes the journal from the segments after a gap, and returns whether it can take their place."""
    later = _later_segments(log, gap.start)
    if not later or any(each.is_finished and each.offsets.stop > gap.start for each in log.lacking):
        return False
    if stand_ins and not _is_worth_filling(log, gap, later[0].event_timestamp_ms, stand_ins.epoch):
        stand_ins = None
    with suppress(CorruptDataError, RemoteResourceNotFoundError):
        await _restore_entries(storage, wal, log, later, stand_ins)
    return all(map(log.has_journal, _offsets_of(later)))


def _is_worth_filling(log: LogSources, gap: range, next_copied_ms: int, decided_ms: int) -> bool:
    """Whether the journal has enough of a gap to justify new WAL files.

    Once a part of a gap is tiered again, its own segment can no longer fill what follows that part.
    An old one has lost its WAL files to regular deletions, and its segment is likely to return from
    a backup, so a part of it is not enough.
    """
    if next_copied_ms <= decided_ms:
        return not log.unserved(gap)
    return log.has_mirrored(gap) or log.has_undecided(next_copied_ms)


async def _restore_entries(
    storage: Storage,
    wal: StoredFiles,
    log: LogSources,
    segments: Sequence[Segment],
    stand_ins: StandIns | None,
) -> None:
    """Adds the entries of ordered segments that the journal cannot serve, up to the first batch for
    which there can be no WAL file.
    """
    stored: defaultdict[tuple[int, ...], list[bytes]] = defaultdict(list)
    for undecided in log.spool.undecided(log.key):
        stored[_likeness(RecordBatch(undecided.placeholder))].append(undecided.placeholder)
    async with aclosing(_unserved_pages(storage, log, segments)) as pages:
        async for segment, page in pages:
            lacking = []
            for batch in page:
                if entry := _marker(batch) or await _take(wal, stored[_likeness(batch)], batch):
                    log.spool.put_entry(log.key, entry)
                else:
                    lacking.append(batch)
            if not lacking:
                continue
            # A rewrite may have changed the batches, or left offsets out.
            is_original = not (segment.rewrite.generation or any(e.is_control for e in lacking))
            if not (stand_ins and is_original and (entries := stand_ins.plan(segment, lacking))):
                return
            for entry in entries:
                log.spool.put_entry(log.key, entry)


async def _unserved_pages(
    storage: Storage, log: LogSources, segments: Sequence[Segment]
) -> AsyncGenerator[tuple[Segment, list[RecordBatch]]]:
    for segment in segments:
        for offsets in log.unserved(range(segment.start_offset, segment.end_offset + 1)):
            async with aclosing(read_pages(storage, segment, offsets)) as pages:
                async for page in pages:
                    yield segment, page


def _likeness(batch: RecordBatch) -> tuple[int, ...]:
    """What a batch has in common with its placeholder, whichever offset and append time it has got."""
    producer = batch.producer_id, batch.producer_epoch, batch.base_sequence
    return *producer, batch.base_timestamp_ms, logical_size(batch)


def _has_append_time(batch: RecordBatch) -> bool:
    return batch.timestamp_type is TimestampType.LOG_APPEND_TIME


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
    time_ms = batch.max_timestamp_ms if _has_append_time(batch) else None
    for placeholder in placeholders:
        entry = placed_entry(placeholder, batch.base_offset, batch.partition_leader_epoch, time_ms)
        where, served = coordinates_of(batch_of(entry)), bytearray()
        with suppress(CorruptDataError, RemoteResourceNotFoundError):
            data = await wal.read(where.file, where.position, where.size_bytes)
            append_materialised(served, batch_of(entry), data)
        if served == batch.data:
            placeholders.remove(placeholder)
            return entry
    return None
