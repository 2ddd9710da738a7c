"""Finds the stored batches that belong in a hole of the mirror.

A later batch of an idempotent producer proves that its earlier ones were committed. They cannot be appended after it, so they take the lost offsets.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Kind, batch_of

from aquifer_admin.recovery.journal.spool import Undecided

_SEQUENCES: Final = 1 << 31


@dataclass(slots=True)
class Passed:
    """A batch that the mirror lacks. It was at `start_offset` or later, and before `end_offset`."""

    stored: Undecided
    batch: RecordBatch
    start_offset: int = 0
    end_offset: int = 0


def follows(sequence: int, other: int) -> bool:
    """Whether a producer's sequence number comes after another. They wrap around."""
    return 0 < (sequence - other) % _SEQUENCES < _SEQUENCES // 2


def find_passed(undecided: Iterable[Undecided], entries: Iterable[bytes]) -> list[Passed]:
    """Returns the batches that a mirrored one of their producer follows, in order. It omits transactions, whose markers may be lost too."""
    found = []
    waiting: defaultdict[tuple[int, int], list[Passed]] = defaultdict(list)
    for stored in undecided:
        batch = RecordBatch(stored.placeholder)
        if batch.producer_id >= 0 and not (batch.is_transactional or stored.was_accepted):
            found.append(passed := Passed(stored, batch))
            waiting[batch.producer_id, batch.producer_epoch].append(passed)
    reached: dict[tuple[int, int], int] = {}
    for mirrored in (batch_of(entry) for entry in entries if entry[0] == Kind.BATCH):
        if not (queue := waiting.get(producer := (mirrored.producer_id, mirrored.producer_epoch))):
            continue
        while queue and not follows(queue[0].batch.base_sequence, mirrored.last_sequence):
            passed = queue.pop(0)
            if follows(mirrored.base_sequence, passed.batch.last_sequence):  # Or it is a retry.
                passed.start_offset = reached.get(producer, 0)
                passed.end_offset = mirrored.base_offset
        reached[producer] = mirrored.next_offset
    return [passed for passed in found if passed.end_offset]
