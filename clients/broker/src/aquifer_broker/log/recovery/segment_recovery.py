"""Recovery of a segment after a crash: keep the valid batches, rebuild everything else from them."""

import structlog
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.control_records import EndTxnMarker, marker_of
from aquifer_core.formats.batches.record_batch import RecordBatch, validate_crc
from aquifer_core.formats.indexes.entry_index import MAX_RELATIVE
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.producers.state import ProducerState

from aquifer_broker.log.segments.batch_scan import next_batch, read_batch
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.values import AppendedBatch

logger = structlog.get_logger(__name__)


def recover_segment(
    segment: LogSegment,
    producers: ProducerState,
    leader_epochs: LeaderEpochCache,
    following_offset: int | None = None,
) -> int:
    """Truncates a segment after its last valid batch, and returns the bytes removed. Blocks.

    The segment's indexes, the producer state and the leader epochs are rebuilt from the valid
    batches.

    Args:
        segment: The segment, which is left open for appends.
        producers: The state before the segment's base offset, which is updated.
        leader_epochs: Gets the epochs of the batches.
        following_offset: Where the next segment begins, or None if this is the last.

    Raises:
        OSError: The file could not be read or truncated.
    """
    segment.reset_indexes()
    # The checksum does not cover a batch's base offset, so each batch must also end by `bound`:
    # the next segment's start, or else the end of the offsets that this segment's indexes can hold.
    bound = segment.base_offset + MAX_RELATIVE + 1 if following_offset is None else following_offset
    file, position, next_offset = segment.log_file, 0, segment.base_offset
    while True:
        try:
            location = next_batch(file, position)
            if location is None:
                break
            batch = read_batch(file, location)
            marker = _checked(batch, next_offset, bound)
        except CorruptRecordError as error:
            logger.warning(
                "invalid_batch_found", path=str(file.path), position=position, error=str(error)
            )
            break
        appended = AppendedBatch.of(batch)
        segment.index_batch(appended, position)
        if batch.partition_leader_epoch > (
            leader_epochs.latest.epoch if leader_epochs.latest else -1
        ):
            leader_epochs.assign(batch.partition_leader_epoch, batch.base_offset)
        completed_transaction = producers.apply(batch, appended, marker)
        if completed_transaction is not None and completed_transaction.is_aborted:
            segment.transaction_index.append(producers.aborted_transaction(completed_transaction))
        position, next_offset = location.end_position, batch.next_offset
    cut_bytes = file.size_bytes - position
    if cut_bytes:
        file.truncate(position)
        logger.warning(
            "segment_truncated", path=str(file.path), size_bytes=position, cut_bytes=cut_bytes
        )
    return cut_bytes


def _checked(batch: RecordBatch, next_offset: int, bound: int) -> EndTxnMarker | None:
    """Checks a batch's CRC and offsets, and returns its transaction marker if it is one."""
    validate_crc(batch)
    if batch.base_offset < next_offset or batch.next_offset > bound:
        raise CorruptRecordError(f"{batch!r} is outside {next_offset}..{bound - 1}")
    return marker_of(batch)
