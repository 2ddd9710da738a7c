"""Builds the buffers of an append: patched batch headers and unmodified record bytes."""

import struct
from typing import Final, NamedTuple

from aquifer_core.errors import StaleLeaderEpochError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import (
    LOG_OVERHEAD_BYTES,
    RecordBatch,
    TimestampType,
    patch_header,
    patch_max_timestamp_and_type,
)
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry

from aquifer_broker.log.append.validation import AnalyzedRecords
from aquifer_broker.log.errors import OffsetsOutOfOrderError
from aquifer_broker.log.values import AppendedBatch

# Base offset, length and leader epoch: the part of a header that the leader sets, outside the CRC.
_LEADER_PART: Final = struct.Struct(">qii")


class AppendPlan(NamedTuple):
    """An append that is ready to be written.

    Attributes:
        pieces: Buffers to write, in order, totalling `size_bytes`.
        batches: Final metadata of each batch.
        epochs: Leader epochs that begin with this append.
        max_timestamp_ms: -1 when no record has one.
        log_append_time_ms: -1 when producers set the timestamps.
        leader_epoch: None when the batches keep their own.
    """

    pieces: list[Buffer]
    batches: list[AppendedBatch]
    epochs: list[LeaderEpochEntry]
    size_bytes: int
    max_timestamp_ms: int
    log_append_time_ms: int
    leader_epoch: int | None = None


def plan_leader_append(
    analyzed: AnalyzedRecords,
    *,
    next_offset: int,
    leader_epoch: int,
    leader_epochs: LeaderEpochCache,
    timestamp_type: TimestampType,
    now_ms: int,
) -> AppendPlan:
    """Plans a leader's append: gives the batches `leader_epoch` and offsets from `next_offset` on.

    The record bytes are not copied unless the topic uses LogAppendTime.

    Raises:
        StaleLeaderEpochError: The log has records of a higher leader epoch.
    """
    latest = leader_epochs.latest
    if latest is not None and leader_epoch < latest.epoch:
        raise StaleLeaderEpochError(
            f"append for leader epoch {leader_epoch}, the log is at {latest.epoch}",
            metadata={"given": str(leader_epoch), "current": str(latest.epoch)},
        )
    begins_epoch = latest is None or leader_epoch > latest.epoch
    epochs: list[LeaderEpochEntry] = []
    if begins_epoch and leader_epoch >= 0:
        epochs = [LeaderEpochEntry(leader_epoch, next_offset)]
    # -1 keeps the producers' timestamps.
    append_time_ms = now_ms if timestamp_type is TimestampType.LOG_APPEND_TIME else -1
    pieces: list[Buffer] = []
    batches: list[AppendedBatch] = []
    max_timestamp_ms = -1
    for batch in analyzed.batches:
        pieces += _patched(batch, next_offset, leader_epoch, append_time_ms)
        last_offset = next_offset + batch.last_offset_delta
        timestamp_ms = batch.max_timestamp_ms if append_time_ms < 0 else append_time_ms
        batches.append(AppendedBatch(next_offset, last_offset, batch.size_bytes, timestamp_ms))
        next_offset, max_timestamp_ms = last_offset + 1, max(max_timestamp_ms, timestamp_ms)
    return AppendPlan(
        pieces, batches, epochs, analyzed.size_bytes, max_timestamp_ms, append_time_ms, leader_epoch
    )


def plan_replica_append(
    analyzed: AnalyzedRecords, *, next_offset: int, leader_epochs: LeaderEpochCache
) -> AppendPlan:
    """Plans a follower's append, leaving the leader's bytes unchanged.

    Raises:
        OffsetsOutOfOrderError: An offset is below the end of the log or of the batch before.
    """
    pieces: list[Buffer] = []
    batches: list[AppendedBatch] = []
    epochs: list[LeaderEpochEntry] = []
    latest = leader_epochs.latest
    latest_epoch = -1 if latest is None else latest.epoch
    max_timestamp_ms = -1
    for batch in analyzed.batches:
        appended = AppendedBatch.of(batch)
        base_offset, last_offset, _, timestamp_ms = appended
        if base_offset < next_offset:
            raise OffsetsOutOfOrderError(
                f"{batch!r} from the leader starts below the next offset {next_offset}"
            )
        if batch.partition_leader_epoch > latest_epoch:
            latest_epoch = batch.partition_leader_epoch
            epochs.append(LeaderEpochEntry(latest_epoch, base_offset))
        pieces.append(batch.data)
        batches.append(appended)
        next_offset, max_timestamp_ms = last_offset + 1, max(max_timestamp_ms, timestamp_ms)
    return AppendPlan(pieces, batches, epochs, analyzed.size_bytes, max_timestamp_ms, -1)


def _patched(
    batch: RecordBatch, base_offset: int, leader_epoch: int, append_time_ms: int
) -> list[Buffer]:
    """Returns the buffers that make up a batch with its base offset and leader epoch set.

    An `append_time_ms` of -1 keeps the producer's timestamps. Any other value is written into a
    copy of the batch, because the CRC covers the timestamp.
    """
    data = batch.data
    if append_time_ms < 0:
        length = batch.size_bytes - LOG_OVERHEAD_BYTES
        return [_LEADER_PART.pack(base_offset, length, leader_epoch), data[_LEADER_PART.size :]]
    copy = bytearray(data)
    patch_header(copy, 0, base_offset, leader_epoch)
    patch_max_timestamp_and_type(copy, 0, append_time_ms)
    return [copy]
