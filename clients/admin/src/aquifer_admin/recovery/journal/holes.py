"""Finds the stored batches that belong in a hole of the mirror.

A later batch of an idempotent producer proves that its earlier ones were committed. They cannot be
appended after it, so they take the lost offsets.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Kind, Marker, batch_of

from aquifer_admin.recovery.journal.spool import Undecided

_SEQUENCES: Final = 1 << 31


@dataclass(slots=True)
class Passed:
    """A batch that the mirror lacks.

    Attributes:
        start_offset, end_offset: It was at the first or later, and before the second.
        successors: The number of its producer's records between it and `end_offset`.
    """

    stored: Undecided
    batch: RecordBatch
    start_offset: int = 0
    end_offset: int = 0
    successors: int = 0

    @property
    def size(self) -> int:
        """The number of its offsets."""
        return self.batch.next_offset - self.batch.base_offset


class Placement(NamedTuple):
    """The passed batches, split at the log start.

    The first that is not `deleted` begins `overhang` offsets below it.
    """

    live: Sequence[Passed] = ()
    deleted: Sequence[Passed] = ()
    overhang: int = 0


def follows(sequence: int, other: int) -> bool:
    """Whether a producer's sequence number comes after another. They wrap around."""
    return 0 < (sequence - other) % _SEQUENCES < _SEQUENCES // 2


def find_passed(undecided: Iterable[Undecided], entries: Iterable[bytes]) -> list[Passed]:
    """Returns the batches that a mirrored one of their producer follows, in order.

    It omits transactions, whose markers may be lost too.
    """
    found = []
    waiting: defaultdict[tuple[int, int], list[Passed]] = defaultdict(list)
    for stored in undecided:
        batch = RecordBatch(stored.placeholder)
        if batch.producer_id >= 0 and not (batch.is_transactional or stored.was_accepted):
            found.append(passed := Passed(stored, batch))
            waiting[batch.producer_id, batch.producer_epoch].append(passed)
    if not found:
        return []
    reached: dict[tuple[int, int], int] = {}
    for mirrored in (batch_of(entry) for entry in entries if entry[0] == Kind.BATCH):
        if not (queue := waiting.get(producer := (mirrored.producer_id, mirrored.producer_epoch))):
            continue
        while queue and not follows(queue[0].batch.base_sequence, mirrored.last_sequence):
            passed = queue.pop(0)
            if follows(mirrored.base_sequence, passed.batch.last_sequence):  # Or it is a retry.
                passed.start_offset = reached.get(producer, 0)
                passed.end_offset = mirrored.base_offset
                distance = mirrored.base_sequence - passed.batch.last_sequence
                passed.successors = (distance - 1) % _SEQUENCES
        reached[producer] = mirrored.next_offset
    return [passed for passed in found if passed.end_offset]


def split_at_log_start(
    passed: Sequence[Passed], holes: Sequence[range], log_start: int
) -> Placement:
    """Finds the deleted batches, which must not take the offsets of live ones.

    The holes above the log start are given to the newest batches first. A batch that finds no room
    there was below the log start.
    """
    room = {
        hole: hole.stop - max(hole.start, log_start)
        for hole in reversed(holes)
        if hole.stop > log_start
    }
    limits: dict[int, int] = {}
    deleted = set()
    # A producer's retry can be in a second file.
    for each in reversed({_identity(each.batch): each for each in passed}.values()):
        limit = min(each.end_offset, limits.get(each.batch.producer_id, each.end_offset))
        possible = (
            hole
            for hole, free in room.items()
            if each.start_offset <= hole.start and hole.stop <= limit
            if free > 0 and each.size <= free + max(0, log_start - hole.start)
        )
        has_live_end = each.end_offset - each.successors > log_start
        if has_live_end and (hole := next(possible, None)):
            room[hole] -= each.size
            limits[each.batch.producer_id] = hole.stop
        elif each.start_offset < log_start:
            limits[each.batch.producer_id] = 0
            deleted.add(_identity(each.batch))
    return Placement(
        live=[each for each in passed if _identity(each.batch) not in deleted],
        deleted=[each for each in passed if _identity(each.batch) in deleted],
        overhang=-min([0, *room.values()]),
    )


def entries_within(hole: range, entries: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the entries that end in a hole, without the markers that a rebuild has put there."""
    for entry in entries:
        is_padding = entry[0] == Kind.MARKER and Marker.decode(entry).is_in_gap
        if batch_of(entry).last_offset in hole and not is_padding:
            yield entry


def fits(batch: RecordBatch, neighbours: Iterable[RecordBatch]) -> bool:
    """Whether a batch overlaps none of its neighbours, and precedes none of an earlier leader epoch."""
    return all(
        other.next_offset <= batch.base_offset
        or (
            batch.next_offset <= other.base_offset
            and batch.partition_leader_epoch <= other.partition_leader_epoch
        )
        for other in neighbours
    )


def review_attempt(
    attempted: Sequence[bytes], passed: Sequence[Passed], mirrored: Iterable[bytes]
) -> tuple[list[bytes], int | None]:
    """Returns the entries of an earlier attempt that can stay in their holes, and the first offset
    that it may have chosen.

    Its offsets may be the true ones, from a backup. The passed batches are therefore placed anew
    only if one has no valid place.
    """
    batches = {entry: batch_of(entry) for entry in attempted}
    placed = {
        _identity(batch): entry for entry, batch in batches.items() if batch.base_sequence >= 0
    }
    for batch in map(batch_of, mirrored):
        if retry := placed.pop(_identity(batch), None):
            del batches[retry]
    chosen, is_valid = set(), True
    for each in passed:
        if entry := placed.get(_identity(each.batch)):
            chosen.add(entry)
        if not (entry and each.start_offset <= batches[entry].base_offset < each.end_offset):
            is_valid = False
    if is_valid:
        return list(batches), min((batches[entry].base_offset for entry in chosen), default=None)
    return [entry for entry in batches if entry not in chosen], None


def _identity(batch: RecordBatch) -> tuple[int, int, int]:
    return batch.producer_id, batch.producer_epoch, batch.base_sequence
