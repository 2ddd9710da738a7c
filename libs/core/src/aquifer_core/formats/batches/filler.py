"""The batch that stands for lost records."""

from typing import Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.records import Record, encode_batch

MAX_FILLED: Final = 2**30
"""Offsets in one filler. Indexes hold offsets relative to their segment in 31 bits."""

# Version 0 of an abort marker. It has no producer, so it ends no transaction.
_KEY, _VALUE = bytes(4), bytes(6)


def filler(offsets: range, leader_epoch: int) -> RecordBatch:
    """Returns a control batch that stands for the lost `offsets`, or their first `MAX_FILLED`.

    Its only record has the last of those offsets. Unlike an empty batch, it makes every client
    advance past them.
    """
    record = Record(offset=offsets[:MAX_FILLED][-1], timestamp_ms=-1, key=_KEY, value=_VALUE)
    return RecordBatch(
        encode_batch(
            [record],
            base_offset=offsets.start,
            partition_leader_epoch=leader_epoch,
            is_transactional=True,
            is_control=True,
        )
    )


def is_filler(batch: RecordBatch) -> bool:
    """Whether a batch stands for lost records. Every real marker has a producer."""
    return batch.is_control and batch.producer_id < 0
