"""Lets the journal take over a log before a gap between its segments, during a rebuild.

A log has one tiered part, which is in segments, followed by the journal's entries. An entry is an
encoded transaction marker, or a placeholder that points to a batch in a WAL file. The mirror, the
journal's copy in the bucket, may have holes. An undecided batch is in a WAL file, but has no entry.

The journal can put batches into a gap between segments only if it also serves every later segment.
Those segments supply the offsets that the mirror has lost, and the batches whose WAL files are
missing. Such batches are copied into new WAL files, called stand-ins.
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
    """Looks for a gap between segments at which the journal should take over the log.

    The `usual` tiered part extends to the last segment, so the records of its gaps are lost. For
    each gap, this tries a shorter part that ends at the gap, and compares trial replays of both. A
    gap qualifies if the shorter part recovers more records and loses nothing. The search adds
    entries to the log's spool.

    Args:
        producers: The producer state at the end of the `usual` part.
        stand_ins: None in a rehearsal, which cannot write to the store.

    Returns:
        The tiered part that ends at the first such gap, with its producer state, or None.
    """
    for gap in without(usual.gaps, log.evidence.accepted):
        if not await _serves_later_segments(storage, wal, log, gap, stand_ins):
            continue
        shorter_part = log.bounded(log.tiered(until=gap.start))
        try:
            producers_at_gap = await read_producers(storage, shorter_part)
        except CorruptDataError, RemoteResourceNotFoundError:
            continue
        # The producer state may know the offsets of some undecided batches in the gap.
        _place_remembered(log, gap, producers)
        later_offsets = _offsets_of(_later_segments(log, gap.start))
        entries = log.spool.entries(log.key, gap.start)
        # These entries replace the segments after the gap, so the replay must keep all of them.
        later_entries = {
            entry
            for entry in entries
            if any(offset_of(entry) in offsets for offsets in later_offsets)
        }
        result = _Result.of(log, shorter_part, producers_at_gap, usual.end_offset)
        if result.improves_on(_Result.of(log, usual, producers, usual.end_offset), later_entries):
            if stand_ins:
                await stand_ins.store(gap.start)
            return _with_leading_gap(log, shorter_part, producers_at_gap), producers_at_gap
    return None


def _with_leading_gap(log: LogSources, part: TieredPart, producers: ProducerState) -> TieredPart:
    """Returns `part`, extended up to the journal's first entry if a gap lies between the two.

    For example, the segments end at offset 100, and the journal starts at 150 because its oldest
    WAL files are deleted. The part is then extended to 150. Otherwise brokers would tier offsets
    100 to 149 as empty, and the missing segment could not fill them later.

    Brokers start without any producer state after such a gap. So the part is not extended if a
    transaction is open.
    """
    # `replay` returns the replay and its entries, of which only the first entry is needed.
    first_replayed = batch_of(next(log.replay(part, deepcopy(producers))[1]))
    if first_replayed.base_offset <= part.released_offset or any(producers.open_transactions()):
        return part
    resumed_at = LeaderEpochEntry(first_replayed.partition_leader_epoch, first_replayed.base_offset)
    return replace(part, resumed_at=resumed_at)


class _Result(NamedTuple):
    """The outcome of a trial replay of a log. The log's *tail* is what follows its last segment.

    Attributes:
        head: The entries before the tail.
        batches: The readable batches of the tail.
        outcomes: The producer id of each marker in the tail, and whether the marker commits.
        undecided: The producers whose transactions stay open, each with its first offset.
    """

    head: set[bytes]
    batches: list[Coordinates]
    outcomes: list[tuple[int, bool]]
    undecided: set[tuple[int, int]]

    @classmethod
    def of(cls, log: LogSources, part: TieredPart, producers: ProducerState, tail: int) -> Self:
        """Replays the log after `part`, without changing `producers`. The tail begins at `tail`.

        Batches whose WAL files are missing are omitted.
        """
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
        """Whether this replay puts batches into a gap, and is otherwise no worse than the `usual` one.

        `tiered` holds the entries that replace the segments after the gap, which must all survive.
        The tail must keep its batches, except for those that have moved into the gap.

        Transactions must also end the same way, and no more of them may stay open. A hole may hide
        an abort, so a replay across it can turn a commit into an abort, or leave the outcome open.
        """
        # The batches that this replay has put into the gap.
        filled = {coordinates_of(batch_of(e)) for e in self.head - tiered if e[0] == Kind.BATCH}
        return (
            bool(filled)
            and tiered <= self.head
            and self.batches == [batch for batch in usual.batches if batch not in filled]
            and self.outcomes == usual.outcomes
            and self.undecided <= usual.undecided
        )


def _place_remembered(log: LogSources, gap: range, producers: ProducerState) -> None:
    """Adds entries for the undecided batches in a gap whose offsets `producers` remembers.

    The last segment's producer state has the offsets of each producer's latest batches. That may be
    the only proof of their commit, since their producer may have no later batch.
    """
    for undecided in list(log.spool.undecided(log.key)):
        batch = RecordBatch(undecided.placeholder)
        producer = producers.peek(batch.producer_id)
        sequences = batch.base_sequence, batch.last_sequence
        remembered = producer.find_duplicate(batch.producer_epoch, *sequences) if producer else None
        if remembered is None or remembered.first_offset not in gap:
            continue
        # The batch is placed only if no entry has its offsets. It takes the next entry's leader
        # epoch, and also that entry's timestamp type unless the topic configures one.
        following = batch_of(next(log.spool.entries(log.key, remembered.first_offset)))
        if following.base_offset > remembered.last_offset:
            configured_append_time = log.evidence.log_append_time
            has_append_time = (
                _has_append_time(following)
                if configured_append_time is None
                else configured_append_time
            )
            time_ms = undecided.time_ms if has_append_time else None
            epoch = following.partition_leader_epoch
            entry = placed_entry(undecided.placeholder, remembered.first_offset, epoch, time_ms)
            log.spool.add_entries(0, [(log.key, entry)])


def _later_segments(log: LogSources, offset: int) -> list[Segment]:
    later = (segment for segment in log.segments if segment.end_offset >= offset)
    return sorted(later, key=lambda segment: segment.start_offset)


def _offsets_of(segments: Iterable[Segment]) -> list[range]:
    return merged(range(each.start_offset, each.end_offset + 1) for each in segments)


async def _serves_later_segments(
    storage: Storage, wal: StoredFiles, log: LogSources, gap: range, stand_ins: StandIns | None
) -> bool:
    """Adds journal entries for the batches in the segments after a gap.

    Returns whether the journal can then serve all offsets of those segments. Returns False at once
    if no segment follows the gap, or if a finished segment at or after the gap is unreadable.
    """
    later = _later_segments(log, gap.start)
    if not later or any(each.is_finished and each.offsets.stop > gap.start for each in log.lacking):
        return False
    if stand_ins and not _is_worth_filling(log, gap, later[0].event_timestamp_ms, stand_ins.epoch):
        stand_ins = None
    with suppress(CorruptDataError, RemoteResourceNotFoundError):
        await _restore_entries(storage, wal, log, later, stand_ins)
    return all(map(log.has_journal, _offsets_of(later)))


def _is_worth_filling(log: LogSources, gap: range, next_copied_ms: int, decided_ms: int) -> bool:
    """Whether the journal has enough of a gap's records to justify stand-in files.

    Filling only a part of a gap has a cost: once that part is tiered again, the missing segment
    cannot fill the offsets after it. An old gap's segment is likely to return from a backup, and
    its WAL files are normally deleted. So an old gap is filled only if the journal has all its
    records. A recent gap is filled if the journal has any batch for it.

    Args:
        next_copied_ms: When the segment after the gap was copied.
        decided_ms: The WAL epoch, a time, up to which all batches are decided. A gap is old if the
            next segment was copied by then.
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
    """Adds an entry for each batch of the ordered `segments` that the journal cannot serve yet.

    A transaction marker becomes a marker entry. Any other batch is looked for among the undecided
    batches in WAL files. If it is not there, it is copied into a stand-in. The function returns
    early at the first page that needs a stand-in and cannot get one.
    """
    # A likeness is the header fields that a batch shares with its placeholder. It narrows the
    # search.
    placeholders_by_likeness: defaultdict[tuple[int, ...], list[bytes]] = defaultdict(list)
    for undecided in log.spool.undecided(log.key):
        placeholders_by_likeness[_likeness(RecordBatch(undecided.placeholder))].append(
            undecided.placeholder
        )
    async with aclosing(_unserved_pages(storage, log, segments)) as pages:
        async for segment, page in pages:
            without_file = []
            for batch in page:
                if entry := _marker(batch) or await _take(
                    wal, placeholders_by_likeness[_likeness(batch)], batch
                ):
                    log.spool.put_entry(log.key, entry)
                else:
                    without_file.append(batch)
            if not without_file:
                continue
            # Only a producer's original batches get a stand-in. A rewrite may have changed the
            # batches, or left offsets out.
            is_original = not (
                segment.rewrite.generation or any(each.is_control for each in without_file)
            )
            if not (
                stand_ins and is_original and (entries := stand_ins.plan(segment, without_file))
            ):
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
    """Returns the journal entry for a batch that is a transaction marker, and otherwise None."""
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
    """Finds the placeholder that points to exactly this batch, and returns its journal entry.

    Each candidate's bytes are read from its WAL file and compared. The match is removed from
    `placeholders`. Returns None if none matches.
    """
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
