"""Restores a log's end offset, leader epochs and producer state from remote storage (Kafka's TierStateMachine).

A partition's *remote part* is its remote segments and its recorded log start. To *restart* a log is
to empty it and continue it at a given offset. The `admit` callbacks run just before a log is
changed, and raise to prevent the change.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
from aquifer_core.errors import (
    CorruptDataError,
    CorruptIndexError,
    ErrorReason,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_broker.cluster.topic_kind import kind_of_log
from aquifer_broker.hosting.awaited_logs import AwaitedLog
from aquifer_broker.log.base import Log
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.tiering.restore.remote_part import (
    RemotePart,
    epochs_named_by,
    fetch_leader_epochs,
    fetch_lineage,
    fetch_producer_snapshot,
    find_remote_part,
)
from aquifer_broker.tiering.restore.segment_prefix import SegmentPrefix

logger = structlog.get_logger(__name__)

_LOOKUP_TIMEOUT_S: Final = 15.0
_LOST: Final = (RemoteResourceNotFoundError, CorruptDataError)


class LogRestoration:
    """Continues a log after its remote part: a leader's that lost records, or a follower's that is
    behind the leader's local log.
    """

    def __init__(self, metadata: RemoteLogMetadataManager, storage: RemoteStorageManager) -> None:
        self._metadata = metadata
        self._storage = storage

    async def final_remote_part(self, awaited: AwaitedLog) -> RemotePart:
        """Fences older leaders and returns the remote part, to which nothing can then be added.

        Needs only metadata. Idempotent.

        Raises:
            RemoteStorageUnavailableError: Metadata does not respond, or this broker has yet to get
                a leader epoch above all that are remote.
        """
        tip = awaited.topic_id_partition
        await self._metadata.on_partition_leadership_changes({tip: awaited.leader_epoch}, [])
        remote = await find_remote_part(self._metadata, tip)
        if remote.newest_epoch >= awaited.leader_epoch:
            raise RemoteStorageUnavailableError(
                f"{tip} has remote segments of leader epoch {remote.newest_epoch}: this broker cannot lead it in "
                f"epoch {awaited.leader_epoch}",
                reason=ErrorReason.NOT_READY,
            )
        return await self._without_abandoned_start(remote, awaited.log)

    async def resume_after(
        self, remote: RemotePart, log: PartitionLog, admit: Callable[[], None]
    ) -> None:
        """Restarts a log after its last remote record, unless it already extends further. Idempotent.

        `remote` is the result of `final_remote_part`. If the last segment is lost, the loss is
        recorded and the log restarts without producer state.

        Raises:
            AquiferError: Remote storage failed; the log may be empty and must not be used.
        """
        if continues(log, remote):
            return
        tip = log.topic_id_partition
        previous_end_offset = log.log_end_offset
        try:
            await self._restart(log, remote, admit)
        except _LOST as error:
            assert remote.last is not None
            log.losses.note_unreadable(remote.last.end_offset, error.message)
            await _restart_after_loss(
                log, remote, remote.end_offset, _last_record_epoch(remote.last), admit
            )
        logger.warning(
            "log_restored_from_remote",
            partition=str(tip),
            local_end_offset=previous_end_offset,
            restored_to=remote.end_offset,
            log_start_offset=log.log_start_offset,
            lost="an unknown number of records after the restored offset that were never copied",
        )

    async def bootstrap_follower(
        self, log: Log, *, offset: int, epoch: int, log_start_offset: int, admit: Callable[[], None]
    ) -> None:
        """Restarts a follower's log after `offset`, with the state that remote storage has there.

        `epoch` is the leader epoch of that offset. Normally the remote segment that holds `offset`
        ends there, and its stored state is used. If the segment ends later, the state at `offset`
        is rebuilt from batches. If the segment is lost, the log restarts without producer state.
        Implements `replication.follower.RemoteBootstrap`.

        Raises:
            RemoteStorageUnavailableError: The segment is not listed, or remote storage is
                unavailable; nothing was changed.
        """
        tip = log.topic_id_partition
        async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
            segment = await self._metadata.remote_log_segment_metadata(tip, epoch, offset)
        if segment is None and not self._is_lost(log, offset):
            raise RemoteStorageUnavailableError(
                f"no remote segment of {tip} holds offset {offset} in leader epoch {epoch}",
                reason=ErrorReason.NOT_READY,
            )
        try:
            if segment is not None and segment.end_offset > offset:
                await SegmentPrefix(self._metadata, self._storage).restart(
                    log, segment, last_offset=offset, log_start_offset=log_start_offset, admit=admit
                )
            elif segment is not None:
                remote = RemotePart(
                    finished=[segment], newest_epoch=epoch, recorded_start=log_start_offset
                )
                await self._restart(log, remote, admit)
        except _LOST as error:
            # The segment is not lost if another one has replaced it since the lookup above.
            async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
                current = await self._metadata.remote_log_segment_metadata(tip, epoch, offset)
            if current not in (None, segment):
                raise RemoteStorageUnavailableError(
                    f"the remote segment of {tip} with offset {offset} has just been replaced",
                    reason=ErrorReason.NOT_READY,
                ) from error
            log.losses.note_unreadable(offset, error.message)
            segment = None
        if segment is None:  # The segment is lost: it is not listed, or it could not be read.
            remote = replace(
                await find_remote_part(self._metadata, tip), recorded_start=log_start_offset
            )
            await _restart_after_loss(log, remote, offset + 1, epoch, admit)
        logger.info(
            "follower_bootstrapped_from_remote",
            partition=str(tip),
            log_start_offset=log.log_start_offset,
            local_log_start_offset=offset + 1,
        )

    async def complete_leader_epochs(self, log: PartitionLog) -> None:
        """Finds the leader epochs of the remote part of a log whose checkpoint was lost. Idempotent.

        Raises:
            RemoteStorageUnavailableError: Remote storage does not respond; nothing was changed.
        """
        remote = await find_remote_part(self._metadata, log.topic_id_partition)
        older = [
            segment
            for segment in remote.finished
            if segment.start_offset < log.local_log_start_offset
        ]
        below = RemotePart(
            finished=older, newest_epoch=remote.newest_epoch, recorded_start=remote.recorded_start
        )
        epochs: Sequence[LeaderEpochEntry] = ()
        if below.last is not None:
            try:
                epochs = await fetch_leader_epochs(self._storage, below.last, older)
            except _LOST:
                # The last segment's objects are lost, so only the segments' metadata is used.
                epochs = LeaderEpochCache(epochs_named_by(older)).entries
        await log.complete_leader_epochs(epochs)
        logger.info(
            "leader_epochs_completed_from_remote",
            partition=str(log.topic_id_partition),
            epochs={str(epoch): start for epoch, start in log.leader_epochs.as_map().items()},
        )

    def _is_lost(self, log: Log, offset: int) -> bool:
        """Returns whether to treat an offset without a listed segment as lost, instead of waiting.

        A replicated log waits unless the offset lies in a recorded gap, and so does any log while
        the metadata topic is in use. Otherwise the log is a coordinated partition's. It never
        waits, because the partition takes writes whether or not this log is up to date.
        """
        may_wait = kind_of_log(log).is_replicated or self._metadata.uses_metadata_topic
        return not may_wait or log.losses.gap_at(offset) is not None

    async def _without_abandoned_start(self, remote: RemotePart, log: PartitionLog) -> RemotePart:
        """Returns `remote`, with the log's own start in place of a recorded start that is obsolete.

        The recorded start is the log start offset that a leader has written to metadata. It is
        obsolete if it lies above this log's end although this log has records of a later leader:
        that later leader has then given up the offsets that the recorded start refers to.
        """
        last_epoch = log.last_record_epoch
        if last_epoch is None or (remote.recorded_start or 0) <= log.log_end_offset:
            return remote
        async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
            recorded = await self._metadata.recorded_log_start(log.topic_id_partition)
        if recorded is None or recorded.leader_epoch is None or recorded.leader_epoch >= last_epoch:
            return remote
        return replace(remote, recorded_start=log.log_start_offset)

    async def _restart(self, log: Log, remote: RemotePart, admit: Callable[[], None]) -> None:
        """Restarts a log at the end of `remote`, with the last segment's leader epochs and producers.

        If that segment's producer snapshot is missing or corrupt, the producers are rebuilt from
        the batches.
        """
        last = remote.last
        epochs: Sequence[LeaderEpochEntry] = ()
        snapshot: bytes | None = None
        if last is not None:
            epochs = await fetch_lineage(self._metadata, self._storage, last, remote.start_offset)
            snapshot = await fetch_producer_snapshot(self._storage, last)
        start = min(remote.start_offset, remote.end_offset)
        restart = partial(
            log.restart_from_remote,
            remote.end_offset,
            log_start_offset=start,
            epochs=epochs,
            admit=admit,
        )
        if snapshot is not None or last is None:  # Without a segment, there are no producers.
            try:
                await restart(producer_snapshot=snapshot)
            except CorruptIndexError as error:
                logger.error(
                    "remote_producer_snapshot_corrupt",
                    partition=str(log.topic_id_partition),
                    error=error.message,
                )
                snapshot = None
        if snapshot is None and last is not None:
            # The snapshot is missing or corrupt. Starting with no producers would forget the open
            # transactions, and their records would then count as committed.
            producers = await SegmentPrefix(self._metadata, self._storage).producers(
                last, last.end_offset, LeaderEpochCache(epochs), start
            )
            await restart(producer_snapshot=producers.to_snapshot())
        if last is not None:
            log.update_highest_offset_in_remote_storage(last.end_offset)


async def _restart_after_loss(
    log: Log, remote: RemotePart, end_offset: int, epoch: int, admit: Callable[[], None]
) -> None:
    """Restarts a log at `end_offset`, after a lost segment whose last record was of `epoch`.

    The leader epochs come from the metadata of the segments. The producer state starts empty. That
    reveals no aborted record, because each earlier segment has the outcomes of its transactions.
    """
    start = min(remote.start_offset, end_offset)
    earlier = [segment for segment in remote.finished if segment.start_offset < end_offset]
    epochs = [
        entry
        for entry in epochs_named_by(earlier)
        if entry.epoch <= epoch and entry.start_offset < end_offset
    ]
    if not epochs or epochs[-1].epoch < epoch:
        # No segment names `epoch`, so its start is a guess: the last offset, which is known to be
        # of that epoch, or the log start if no earlier epoch is known.
        epochs.append(LeaderEpochEntry(epoch, end_offset - 1 if epochs else start))
    await log.restart_from_remote(
        end_offset,
        log_start_offset=start,
        epochs=LeaderEpochCache(epochs).entries,
        producer_snapshot=None,
        admit=admit,
    )
    log.update_highest_offset_in_remote_storage(end_offset - 1)
    logger.error(
        "log_continued_after_lost_segment", partition=str(log.topic_id_partition), offset=end_offset
    )


def continues(log: PartitionLog, remote: RemotePart) -> bool:
    """Returns whether the local log is at least as far as the remote part, and so needs no restart.

    The log's end must have reached the recorded log start. Its last record must also be no older
    than the last remote record, comparing leader epochs first and then offsets.
    """
    if log.log_end_offset < (remote.recorded_start or 0):
        return False
    last, local_epoch = remote.last, log.last_record_epoch
    if last is None:
        return True
    remote_epoch = _last_record_epoch(last)
    if local_epoch is None or local_epoch == remote_epoch:
        return log.log_end_offset > last.end_offset
    # Offsets do not matter here, because an election has given up the tail of the older epoch.
    return local_epoch > remote_epoch


def _last_record_epoch(segment: RemoteLogSegmentMetadata) -> int:
    starts = segment.segment_leader_epochs
    return max(
        (epoch for epoch in starts if starts[epoch] <= segment.end_offset), default=min(starts)
    )
