"""Decides when a partition stops needing a WAL file (rule W6 of docs/internals/wal.md).

To *release* offsets is to note that their records are deleted or are in remote segments, so that
their batches in WAL files are not needed. The *recorded* log start is the one that the metadata
service has. Deleted records at or above the *kept start* are still in the trash.
"""

import asyncio
from typing import Final

from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_core.ports import RemoteLogMetadataManager

from aquifer_broker.cluster.topic_kind import kind_of_log
from aquifer_broker.log.base import Log

_TIMEOUT_S: Final = 10.0


def is_release_due(log: Log) -> bool:
    """Whether local hints suggest that `refresh_release` would make progress."""
    hint = max(log.kept_start_offset, log.highest_offset_in_remote_storage + 1)
    return bool(log.diskless.segments) and hint > log.diskless.released_offset


async def refresh_release(log: Log, metadata: RemoteLogMetadataManager) -> None:
    """Advances a log's released offset as far as the metadata service allows.

    First the log adopts the recorded log start, and releases the deleted records that the trash
    does not keep. Then it releases the offsets that finished remote segments with matching leader
    epochs cover without a gap.

    Raises:
        AquiferError: The metadata is unavailable; progress so far is kept.
    """
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            kind, start = kind_of_log(log), log.diskless.recorded_start
            # Some kinds of log ignore a higher recorded start: a coordinated log takes its start
            # from the journal. So the service is asked only if the log would adopt `start + 1`.
            if kind.adopted_start(log, start + 1) > start:
                start = await metadata.earliest_log_offset(log.topic_id_partition) or 0
            start = kind.adopted_start(log, start)
            if start > log.log_start_offset:
                # The new start would delete records. It must spare the records of leader epochs
                # that began after it was recorded, so `within` lowers it to the first of those.
                recorded = await metadata.recorded_log_start(log.topic_id_partition)
                valid_start = (
                    recorded.within(log.leader_epochs.entries, log.log_end_offset)
                    if recorded
                    else 0
                )
                start = max(valid_start, log.log_start_offset)
            log.diskless.recorded_start = start
            await log.increase_log_start_offset(
                min(start, log.high_watermark), reason="recorded log start"
            )
            log.diskless.release(min(start, log.kept_start_offset))
            log.waiters.note_change()
            while await _release_next_segment(log, metadata):
                pass
    except TimeoutError as error:
        raise RemoteStorageUnavailableError(
            f"listing the remote segments of {log.topic_id_partition} timed out"
        ) from error


async def _release_next_segment(log: Log, metadata: RemoteLogMetadataManager) -> bool:
    """Releases the offsets of the remote segment that holds the first unreleased offset.

    Only committed offsets within one leader epoch are released. Returns whether there was progress.
    """
    offset = max(log.diskless.released_offset, log.diskless.history_start)
    epoch = log.leader_epochs.epoch_for_offset(offset)
    if epoch is None or offset >= log.high_watermark:
        return False
    segment = await metadata.remote_log_segment_metadata(log.topic_id_partition, epoch, offset)
    # The epoch is looked up again, because the log may have been truncated during the call.
    if segment is None or log.leader_epochs.epoch_for_offset(offset) != epoch:
        return False
    # The segment and this log hold the same records only as long as both are in `epoch`.
    end = min(
        segment.end_offset + 1,
        log.high_watermark,
        log.end_offset_for_epoch(epoch)[1],  # Where the epoch ends in this log.
        # Where later epochs begin in the segment.
        *(start for later, start in segment.segment_leader_epochs.items() if later > epoch),
    )
    log.diskless.release(end)
    log.waiters.note_change()
    log.update_highest_offset_in_remote_storage(end - 1)
    return end > offset
