"""The description of an append that producer state needs."""

from enum import IntEnum
from typing import NamedTuple

from aquifer_core.formats.batches.batch_layout import Field
from aquifer_core.formats.batches.record_batch import LOG_OVERHEAD_BYTES, RecordBatch


class AppendOrigin(IntEnum):
    """Origin of an append, which determines how strictly it is validated (Kafka's `AppendOrigin`)."""

    REPLICATION = 0
    COORDINATOR = 1
    CLIENT = 2


class AppendedBatch(NamedTuple):
    """Batch metadata with final offsets, for indexes and producer state."""

    base_offset: int
    last_offset: int
    size_bytes: int
    max_timestamp_ms: int

    @classmethod
    def of(cls, batch: RecordBatch) -> AppendedBatch:
        """Describe a batch that has its final offsets."""
        header = batch.header
        return cls(
            header[Field.BASE_OFFSET],
            header[Field.BASE_OFFSET] + header[Field.LAST_OFFSET_DELTA],
            LOG_OVERHEAD_BYTES + header[Field.LENGTH],
            header[Field.MAX_TIMESTAMP],
        )
