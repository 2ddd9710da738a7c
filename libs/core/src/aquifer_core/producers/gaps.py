"""Keeps a producer's order when its batches travel through different brokers."""

from collections.abc import Hashable
from typing import Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.producers.entry import ProducerEntry, is_next_sequence

_REMEMBERED: Final = 10_000


def has_sequence_gap(entry: ProducerEntry | None, batch: RecordBatch) -> bool:
    """Whether earlier batches of an idempotent producer are missing."""
    if entry is None or entry.epoch < batch.producer_epoch:
        # A new producer, or a new epoch of a producer, begins at sequence 0.
        return batch.base_sequence != 0
    # Sequences wrap at 2^31, so a batch is ahead if it leads by less than half of that range.
    is_ahead = 0 < (batch.base_sequence - entry.last_sequence) % 2**31 < 2**30
    is_next = is_next_sequence(entry.last_sequence, batch.base_sequence)
    return entry.epoch == batch.producer_epoch and is_ahead and not is_next


class UnknownProducers:
    """Distinguishes an expired producer, which may continue at any sequence, from a new one whose
    first batch is late.
    """

    def __init__(self) -> None:
        # (partition, producer id, epoch) -> the lowest sequence refused, and where it was stored.
        self._lowest_refused: dict[Hashable, tuple[int, Hashable]] = {}

    def is_oldest(self, partition: Hashable, batch: RecordBatch, stored: Hashable) -> bool:
        """Records a batch of an unknown producer, and returns whether the batch may be accepted.

        Only the producer's oldest outstanding batch may be accepted, and its sequence need not be
        0. So every batch is refused at first, and the lowest sequence is remembered. Producers
        retry in order. If a retry brings that sequence again, no older batch is outstanding.

        `stored` identifies where this attempt's copy of the batch is stored. A producer's retry is
        stored in another place, which distinguishes it from a repeat of the same attempt.

        A batch whose predecessor failed at the sending broker must not be passed to this method.
        """
        refused, attempt = self._lowest_refused, (batch.base_sequence, stored)
        key = (partition, batch.producer_id, batch.producer_epoch)
        lowest_sequence, refused_place = refused.setdefault(key, attempt)
        if batch.base_sequence < lowest_sequence:
            refused[key] = attempt
        elif batch.base_sequence == lowest_sequence and stored != refused_place:
            del refused[key]
            return True
        if len(refused) > _REMEMBERED:
            # Limit the memory: forget the producer that was added first.
            del refused[next(iter(refused))]
        return False
