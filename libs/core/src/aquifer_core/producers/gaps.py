"""Keeps a producer's order when its batches travel through different brokers."""

from collections.abc import Hashable
from typing import Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.producers.entry import ProducerEntry, is_next_sequence

_REMEMBERED: Final = 10_000


def has_sequence_gap(entry: ProducerEntry | None, batch: RecordBatch) -> bool:
    """Whether earlier batches of an idempotent producer are missing."""
    if entry is None or entry.epoch < batch.producer_epoch:
        return batch.base_sequence != 0
    is_ahead = 0 < (batch.base_sequence - entry.last_sequence) % 2**31 < 2**30
    is_next = is_next_sequence(entry.last_sequence, batch.base_sequence)
    return entry.epoch == batch.producer_epoch and is_ahead and not is_next


class UnknownProducers:
    """Distinguishes an expired producer, which may continue at any sequence, from a new one whose
    first batch is late.
    """

    def __init__(self) -> None:
        self._lowest_refused: dict[Hashable, tuple[int, Hashable]] = {}

    def is_oldest(self, partition: Hashable, batch: RecordBatch, stored: Hashable) -> bool:
        """Whether a batch is an unknown producer's oldest outstanding one, and may be accepted
        although its sequence is not 0.

        Producers retry in order, so the lowest sequence is accepted when it comes from a second
        place in storage. A batch whose predecessor failed at the sending broker must not get here.
        """
        refused, seen = self._lowest_refused, (batch.base_sequence, stored)
        key = (partition, batch.producer_id, batch.producer_epoch)
        sequence, earlier = refused.setdefault(key, seen)
        if batch.base_sequence < sequence:
            refused[key] = seen
        elif batch.base_sequence == sequence and stored != earlier:
            del refused[key]
            return True
        if len(refused) > _REMEMBERED:
            del refused[next(iter(refused))]
        return False
