"""Finds the batches in WAL files that belong in a hole of the mirror.

The journal records which batch got which offset, and the mirror is its copy in the bucket. An entry
is one encoded batch or transaction marker of the journal; its first byte is its `Kind`. A hole is a
range of offsets whose entries the mirror has lost. An undecided batch is in a WAL file, but has no
entry.

A passed batch is an undecided one of an idempotent producer whose later batch is mirrored. The
later batch proves that the passed one was committed. The passed one cannot be appended after it, so
it takes offsets in a hole.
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
    """A batch that the mirror lacks, although it has a later batch of the same producer.

    Attributes:
        start_offset: The batch was at this offset or later.
        end_offset: The batch was before this offset, at which the later batch begins.
        successors: The number of the producer's records between the batch and `end_offset`.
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
    """The passed batches, split into those that reach the log start and those below it.

    Attributes:
        overhang: The number of offsets by which the first live batch begins below the log start.
    """

    live: Sequence[Passed] = ()
    deleted: Sequence[Passed] = ()
    overhang: int = 0


def follows(sequence: int, other: int) -> bool:
    """Whether a producer's sequence number comes after another. They wrap around."""
    return 0 < (sequence - other) % _SEQUENCES < _SEQUENCES // 2


def find_passed(undecided: Iterable[Undecided], entries: Iterable[bytes]) -> list[Passed]:
    """Returns the passed batches among `undecided`, in order, each with its possible offsets.

    `entries` are the log's mirrored entries. Transactional batches are omitted, because their
    markers may be lost too.
    """
    candidates = []
    by_producer: defaultdict[tuple[int, int], list[Passed]] = defaultdict(list)
    for stored in undecided:
        batch = RecordBatch(stored.placeholder)
        if batch.producer_id >= 0 and not (batch.is_transactional or stored.was_accepted):
            candidates.append(passed := Passed(stored, batch))
            by_producer[batch.producer_id, batch.producer_epoch].append(passed)
    if not candidates:
        return []
    # Each mirrored batch settles its producer's candidates up to its own last sequence number. A
    # passed one lay between the producer's previous mirrored batch and this mirrored batch.
    mirrored_end_by_producer: dict[tuple[int, int], int] = {}
    for mirrored in (batch_of(entry) for entry in entries if entry[0] == Kind.BATCH):
        if not (
            queue := by_producer.get(producer := (mirrored.producer_id, mirrored.producer_epoch))
        ):
            continue
        while queue and not follows(queue[0].batch.base_sequence, mirrored.last_sequence):
            passed = queue.pop(0)
            # A candidate whose sequence numbers overlap the mirrored batch's is only a retry of it.
            if follows(mirrored.base_sequence, passed.batch.last_sequence):
                passed.start_offset = mirrored_end_by_producer.get(producer, 0)
                passed.end_offset = mirrored.base_offset
                distance = mirrored.base_sequence - passed.batch.last_sequence
                passed.successors = (distance - 1) % _SEQUENCES
        mirrored_end_by_producer[producer] = mirrored.next_offset
    # A candidate that no mirrored batch follows still has the end offset 0.
    return [passed for passed in candidates if passed.end_offset]


def split_at_log_start(
    passed: Sequence[Passed], holes: Sequence[range], log_start: int
) -> Placement:
    """Splits the passed batches into live ones, and deleted ones that were below the log start.

    A deleted batch must not take the offsets that a live batch needs. The batches' true offsets are
    unknown, so the holes above the log start are filled on trial, newest batch first. A batch
    counts as deleted if it finds no room there, and may have been below the log start.
    """
    # Each hole that reaches above the log start, last hole first -> its unused offsets there.
    free_offsets = {
        hole: hole.stop - max(hole.start, log_start)
        for hole in reversed(holes)
        if hole.stop > log_start
    }
    # By producer id, the offset by which the producer's earlier batches must end.
    producer_limits: dict[int, int] = {}
    deleted = set()
    # A producer's retry can be in a second file, so each batch is counted only once.
    for candidate in reversed(
        {_identity(candidate.batch): candidate for candidate in passed}.values()
    ):
        # The batch must end before its producer's next batch, whether mirrored or placed here.
        limit = min(
            candidate.end_offset,
            producer_limits.get(candidate.batch.producer_id, candidate.end_offset),
        )
        # A hole fits if it lies within the batch's possible offsets, and has room. In a hole that
        # spans the log start, the batch may also use the part below the log start.
        fitting_holes = (
            hole
            for hole, free in free_offsets.items()
            if candidate.start_offset <= hole.start and hole.stop <= limit
            if free > 0 and candidate.size <= free + max(0, log_start - hole.start)
        )
        # The producer's later records need offsets too, which bounds where this batch can end.
        may_end_above_log_start = candidate.end_offset - candidate.successors > log_start
        if may_end_above_log_start and (hole := next(fitting_holes, None)):
            free_offsets[hole] -= candidate.size
            producer_limits[candidate.batch.producer_id] = hole.stop
        elif candidate.start_offset < log_start:
            # With the limit 0, none of the producer's earlier batches fits a hole either.
            producer_limits[candidate.batch.producer_id] = 0
            deleted.add(_identity(candidate.batch))
    return Placement(
        live=[candidate for candidate in passed if _identity(candidate.batch) not in deleted],
        deleted=[candidate for candidate in passed if _identity(candidate.batch) in deleted],
        # A batch that straddles the log start leaves its hole with a negative free count.
        overhang=-min([0, *free_offsets.values()]),
    )


def entries_within(hole: range, entries: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the entries that end in a hole, without the markers that a rebuild has put there."""
    for entry in entries:
        is_padding = entry[0] == Kind.MARKER and Marker.decode(entry).is_in_gap
        if batch_of(entry).last_offset in hole and not is_padding:
            yield entry


def fits(batch: RecordBatch, neighbours: Iterable[RecordBatch]) -> bool:
    """Whether a batch can stand at its offsets among `neighbours`, other batches of its log.

    Each neighbour must lie wholly before or wholly after the batch. A neighbour after the batch
    must not have a lower leader epoch, because epochs never fall within a log.
    """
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
    """Decides which entries of an earlier attempt at the rebuild can stay in their holes.

    `attempted` holds the entries that the earlier attempt put into holes. They may have the true
    offsets, from a backup, so they are normally kept. There are two exceptions:

    - An entry is dropped if the same batch is in `mirrored`.
    - If any passed batch has no entry within its possible offsets, the entries of all passed
      batches are dropped. This rebuild then places those batches anew.

    Returns:
        The entries to keep, and the lowest offset of a kept passed batch, or None if there is none.
            The earlier attempt may have chosen that offset itself.
    """
    batches = {entry: batch_of(entry) for entry in attempted}
    # A batch's identity is its producer id, producer epoch and base sequence.
    by_identity = {
        _identity(batch): entry for entry, batch in batches.items() if batch.base_sequence >= 0
    }
    for batch in map(batch_of, mirrored):
        if duplicate := by_identity.pop(_identity(batch), None):
            del batches[duplicate]
    entries_of_passed, are_all_placed = set(), True
    for passed_batch in passed:
        if entry := by_identity.get(_identity(passed_batch.batch)):
            entries_of_passed.add(entry)
        if not (
            entry
            and passed_batch.start_offset <= batches[entry].base_offset < passed_batch.end_offset
        ):
            are_all_placed = False
    if are_all_placed:
        return list(batches), min(
            (batches[entry].base_offset for entry in entries_of_passed), default=None
        )
    return [entry for entry in batches if entry not in entries_of_passed], None


def _identity(batch: RecordBatch) -> tuple[int, int, int]:
    return batch.producer_id, batch.producer_epoch, batch.base_sequence
