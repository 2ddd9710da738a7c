"""Argument and result types of a partition log.

Those made for each batch are named tuples, which are quicker to create than frozen dataclasses.
"""

# Producer state shares some of these with the batch coordinator.
# ruff: noqa: PLC0414

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.producers.values import AppendedBatch as AppendedBatch
from aquifer_core.producers.values import AppendOrigin as AppendOrigin

SYNCED_EPOCH_NAME: Final = "synced-epoch"


class FetchIsolation(IntEnum):
    """The upper bound of a read (Kafka's `FetchIsolation`)."""

    LOG_END = 0
    HIGH_WATERMARK = 1
    TXN_COMMITTED = 2


class AppendInfo(NamedTuple):
    """Result of an append.

    Attributes:
        first_offset: offset of the first record.
        last_offset: offset of the last record, inclusive.
        log_append_time_ms: -1 with `message.timestamp.type=CreateTime`.
        log_start_offset: of the log, after the append.
        size_bytes: bytes appended; 0 for a duplicate.
        duplicate: True when the batch was in the log already; offsets are then the original ones.
    """

    first_offset: int
    last_offset: int
    log_append_time_ms: int
    log_start_offset: int
    size_bytes: int
    duplicate: bool = False


class LogOffsets(NamedTuple):
    """All offsets of a log at one moment (KIP-405).

    `highest_offset_in_remote_storage` is -1 if nothing is known to be copied.
    """

    log_start_offset: int
    local_log_start_offset: int
    high_watermark: int
    last_stable_offset: int
    log_end_offset: int
    highest_offset_in_remote_storage: int

    def bound(self, isolation: FetchIsolation) -> int:
        """The exclusive upper offset bound of a read with this isolation."""
        if isolation is FetchIsolation.HIGH_WATERMARK:
            return self.high_watermark
        return (
            self.log_end_offset if isolation is FetchIsolation.LOG_END else self.last_stable_offset
        )


class LogRead(NamedTuple):
    """Result of a read.

    Attributes:
        records: file bytes from the batch that holds the fetch offset; may end with a partial batch. Empty when there
            is nothing to read below the bound.
        offsets: of the log when it was read.
        aborted_transactions: None unless the isolation was TXN_COMMITTED.
        available_bytes: what the segment has from the first batch up to the bound, whatever the size limit.
        in_older_segment: the bound lies in a later segment, which this read could not reach.
    """

    records: Buffer
    offsets: LogOffsets
    aborted_transactions: Sequence[AbortedTransaction] | None = None
    available_bytes: int = 0
    in_older_segment: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TimestampAndOffset:
    """A record found by time. `leader_epoch` is None when the cache does not know it."""

    timestamp_ms: int
    offset: int
    leader_epoch: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveProducer:
    """State of one producer, for DescribeProducers. Missing values are -1, as in Kafka."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_timestamp_ms: int
    coordinator_epoch: int
    current_txn_start_offset: int = field(default=-1)
