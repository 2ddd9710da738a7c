"""The batch that stands for lost records."""

from typing import Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.records import Record, encode_batch

MAX_FILLED: Final = 2**30
"""Offsets in one filler. Indexes hold offsets relative to their segment in 31 bits."""

# Version 0 of an abort marker. It has no producer, so it ends no transaction.
_KEY, _VALUE = bytes(4), bytes(6)


def filler(offsets: range, leader_epoch: int) -> RecordBatch:
    """Returns a control batch that spans the lost `offsets`, so that consumers skip them.

    The batch spans at most the first `MAX_FILLED` offsets. It has one record, at its last offset,
    because an empty batch would not make every client advance.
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
