"""Restores a log's end offset, leader epochs and producer state from remote storage (Kafka's TierStateMachine)."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import structlog
from aquifer_core.errors import (
    CorruptIndexError,
    ErrorReason,
    RemoteStorageUnavailableError,
)
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager

from aquifer_broker.cluster.awaited_logs import AwaitedLog
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.tiering.restore.remote_part import (
    RemotePart,
    fetch_leader_epochs,
    fetch_producer_snapshot,
    find_remote_part,
)

logger = structlog.get_logger(__name__)

_LOOKUP_TIMEOUT_S: Final = 15.0


class LogRestoration:
    """Continues a log after its remote part: a leader's whose disk was lost, or a follower's that is behind the leader's local log."""

    def __init__(self, metadata: RemoteLogMetadataManager, storage: RemoteStorageManager) -> None:
        self._metadata = metadata
        self._storage = storage

    async def restore(self, awaited: AwaitedLog, admit: Callable[[], None]) -> None:
        """Continue the log after the last remote record, unless it already extends further. Idempotent.

        Raises:
            RemoteStorageUnavailableError: Remote storage does not respond, or this broker has yet to get a
                leader epoch above all that are remote; nothing was changed.
            AquiferError: Remote storage failed; the log may be empty and must not be used.
        """
        tip, log = awaited.topic_id_partition, awaited.log
        # Older leaders are now fenced, so the following listing is final.
        await self._metadata.on_partition_leadership_changes({tip: awaited.leader_epoch}, [])
        remote = await find_remote_part(self._metadata, tip)
        if remote.newest_epoch >= awaited.leader_epoch:
            raise RemoteStorageUnavailableError(
                f"{tip} has remote segments of leader epoch {remote.newest_epoch}: this broker cannot lead it in "
                f"epoch {awaited.leader_epoch}",
                reason=ErrorReason.NOT_READY,
            )
        if not _reaches_further(remote, log):
            return
        before = log.log_end_offset
        await self._restart(log, remote, admit)
        logger.warning(
            "log_restored_from_remote",
            partition=str(tip),
            local_end_offset=before,
            restored_to=remote.end_offset,
            log_start_offset=log.log_start_offset,
            lost="an unknown number of records after the restored offset that were never copied",
        )

    async def bootstrap_follower(
        self,
        log: PartitionLog,
        *,
        offset: int,
        epoch: int,
        log_start_offset: int,
        admit: Callable[[], None],
    ) -> None:
        """Implements `replication.follower.RemoteBootstrap`.

        Raises:
            RemoteStorageUnavailableError: The segment is not listed, or remote storage is unavailable; nothing was changed.
        """
        tip = log.topic_id_partition
        async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
            segment = await self._metadata.remote_log_segment_metadata(tip, epoch, offset)
        if segment is None:
            raise RemoteStorageUnavailableError(
                f"no remote segment of {tip} holds offset {offset} in leader epoch {epoch}",
                reason=ErrorReason.NOT_READY,
            )
        remote = RemotePart(finished=[segment], newest_epoch=epoch, recorded_start=log_start_offset)
        await self._restart(log, remote, admit)
        logger.info(
            "follower_bootstrapped_from_remote",
            partition=str(tip),
            log_start_offset=log.log_start_offset,
            local_log_start_offset=remote.end_offset,
        )

    async def complete_leader_epochs(self, log: PartitionLog) -> None:
        """Finds the leader epochs of the remote part of a log whose checkpoint was lost. Idempotent.

        Raises:
            RemoteStorageUnavailableError: Remote storage does not respond; nothing was changed.
        """
        remote = await find_remote_part(self._metadata, log.topic_id_partition)
        older = [each for each in remote.finished if each.start_offset < log.local_log_start_offset]
        below = RemotePart(
            finished=older,
            newest_epoch=remote.newest_epoch,
            recorded_start=remote.recorded_start,
        )
        epochs: Sequence[LeaderEpochEntry] = ()
        if below.last is not None:
            epochs = await fetch_leader_epochs(self._storage, below.last, older)
        await log.complete_leader_epochs(epochs)
        logger.info(
            "leader_epochs_completed_from_remote",
            partition=str(log.topic_id_partition),
            epochs={str(epoch): start for epoch, start in log.leader_epochs.as_map().items()},
        )

    async def _restart(
        self, log: PartitionLog, remote: RemotePart, admit: Callable[[], None]
    ) -> None:
        last = remote.last
        epochs: Sequence[LeaderEpochEntry] = ()
        snapshot: bytes | None = None
        if last is not None:
            epochs = await fetch_leader_epochs(self._storage, last, remote.finished)
            snapshot = await fetch_producer_snapshot(self._storage, last)
        start = min(remote.start_offset, remote.end_offset)
        restart = partial(
            log.restart_from_remote,
            remote.end_offset,
            log_start_offset=start,
            epochs=epochs,
            admit=admit,
        )
        try:
            await restart(producer_snapshot=snapshot)
        except CorruptIndexError as error:
            # Without the snapshot a retried batch may be duplicated, but without the log nothing is
            # served.
            logger.error(
                "remote_producer_snapshot_corrupt",
                partition=str(log.topic_id_partition),
                error=error.message,
            )
            await restart(producer_snapshot=None)
        if last is not None:
            log.update_highest_offset_in_remote_storage(last.end_offset)


def _reaches_further(remote: RemotePart, log: PartitionLog) -> bool:
    """Whether remote storage has, or had, records that the local log lacks at its end."""
    if remote.end_offset <= log.log_end_offset:
        return False
    has_records = log.size_bytes > 0
    # A local tail in a newer epoch supersedes a longer remote one.
    return not (
        has_records and log.latest_epoch is not None and log.latest_epoch > remote.newest_epoch
    )
