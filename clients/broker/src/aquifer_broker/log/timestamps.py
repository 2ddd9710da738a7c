"""Finds a record in a batch by its timestamp."""

import structlog
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import RecordBatch, TimestampType
from aquifer_core.formats.batches.record_search import first_record_since

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.values import TimestampAndOffset

logger = structlog.get_logger(__name__)


def in_batch(batch: RecordBatch, start_offset: int, timestamp_ms: int) -> tuple[int, int] | None:
    """Returns the timestamp and offset of a batch's first record at or after `timestamp_ms`.

    Records below `start_offset` are ignored. Returns None if no record matches. The caller has
    checked that the batch's max timestamp reaches `timestamp_ms`.
    """
    if batch.timestamp_type is TimestampType.LOG_APPEND_TIME:
        # All its records have the batch's timestamp.
        return batch.max_timestamp_ms, max(batch.base_offset, start_offset)
    try:
        return first_record_since(batch, timestamp_ms, start_offset)
    except CorruptRecordError as error:
        # The records cannot be decoded, so answer with the batch's start. A consumer that begins
        # there misses no record that it asked for.
        logger.warning("batch_not_opened", base_offset=batch.base_offset, error=error.message)
        return batch.max_timestamp_ms, max(batch.base_offset, start_offset)


def with_epoch(state: BaseState, match: tuple[int, int]) -> TimestampAndOffset:
    """Adds the leader epoch to a result of `in_batch`."""
    timestamp_ms, offset = match
    return TimestampAndOffset(
        timestamp_ms=timestamp_ms,
        offset=offset,
        leader_epoch=state.leader_epochs.epoch_for_offset(offset),
    )
