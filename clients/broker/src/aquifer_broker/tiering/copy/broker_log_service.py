"""Log operations that the broker offers to the manager, fenced by leader epoch."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from typing import Final

import structlog
from aquifer_core.cluster_metadata.wal import WalReport
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    NotLeaderError,
    RemoteResourceNotFoundError,
    StaleLeaderEpochError,
)
from aquifer_core.health.findings import Finding
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.remote_log.local_log import LogDescription, LogQuery, RolledSegment
from aquifer_core.segment import CopyResult, RemoteLogSegmentMetadata

from aquifer_broker.diskless.windows import ProducerBehind
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.tiering.copy.log_changes import LogChangeFeed, layout_of
from aquifer_broker.tiering.copy.segment_upload import upload_segment

logger = structlog.get_logger(__name__)

_SETTLING_S: Final = 1.0
WalReports = Callable[[Sequence[TopicIdPartition]], Awaitable[list[WalReport]]]


async def _no_reports(_: Sequence[TopicIdPartition]) -> list[WalReport]:
    """Reports nothing, so that the manager keeps the WAL files. A broker without access to them uses this."""
    return []


async def _no_findings() -> list[Finding]:
    return []


class BrokerLogs:
    """The logs of this broker. Every method with a leader epoch refuses one that is not the current one."""

    def __init__(
        self,
        hosted: Callable[[TopicIdPartition], Partition | None],
        storage: RemoteStorageManager,
        diskless_segment_ms: int | None = None,
    ) -> None:
        """`hosted` returns the partition with exactly this topic id, if it is hosted here.

        The public callables below are hooks that do nothing until the broker's start-up replaces
        them. `wait_settled` waits, up to a timeout, for changes to the hosted partitions to be
        applied. Each of the others supplies the response of one BrokerLogService call.
        """
        self._hosted = hosted
        self._diskless_segment_ms = diskless_segment_ms
        self._storage = storage
        self.wait_settled: Callable[[float], Awaitable[object]] = lambda _: asyncio.sleep(0)
        self.changes = LogChangeFeed(hosted)
        self.wal_reports: WalReports = _no_reports
        self.producers_behind: Callable[[], Sequence[ProducerBehind]] = tuple
        self.sign_in_findings: Callable[[], Awaitable[Sequence[Finding]]] = _no_findings
        self.read_findings: Callable[[], Awaitable[Sequence[Finding]]] = _no_findings

    async def catch_up(self, topic_id_partition: TopicIdPartition) -> bool:
        """Waits until the log of a partition that this broker leads has every acknowledged record.

        Returns False if that fails, or if the partition is not led here.
        """
        if not ((hosted := self._hosted(topic_id_partition)) and hosted.is_leader):
            # It may be briefly without a leader, for example while its topic moves to the trash.
            await self.wait_settled(_SETTLING_S)
        hosted = self._hosted(topic_id_partition)
        if hosted is None or not hosted.is_leader:
            return False
        try:
            await hosted.log.catch_up()
        except AquiferError:
            return False
        return True

    def describe(self, query: LogQuery) -> LogDescription | None:
        """State of a log; None when it is not hosted here, or cannot be served now."""
        hosted = self._hosted(query.topic_id_partition)
        if hosted is None or hosted.log.lacks_leader_epochs:
            return None
        try:
            return _describe(hosted, query, self._diskless_segment_ms)
        except AquiferError as error:
            logger.warning(
                "log_not_described", partition=str(query.topic_id_partition), error=error.message
            )
            return None

    async def copy_segment(
        self, metadata: RemoteLogSegmentMetadata, leader_epoch: int
    ) -> AsyncGenerator[int | CopyResult]:
        """Uploads a rolled segment. Yields the bytes sent so far, and finally the result.

        A change of leader does not stop the upload.

        Raises:
            NotLeaderError, StaleLeaderEpochError: Not the leader, or not in this epoch.
            RemoteResourceNotFoundError: Not hosted, or no such rolled segment.
            InvalidRequestError: The metadata does not describe the local segment.
        """
        log = self._leader(metadata.topic_id_partition, leader_epoch).log
        for segment in log.rolled_segments(metadata.start_offset, limit=1):
            _check_same(segment, metadata)
        async with (
            log.segment_data(metadata.start_offset) as data,
            aclosing(upload_segment(self._storage, metadata, data)) as steps,
        ):
            async for step in steps:
                yield step

    async def update_remote_offsets(
        self,
        topic_id_partition: TopicIdPartition,
        leader_epoch: int,
        *,
        log_start_offset: int | None,
        highest_remote_offset: int | None,
        latest_epoch: int | None = None,
    ) -> int:
        """Raises a log's start and highest remote offset, and returns the resulting log start offset.

        Local retention is then applied. Offsets below the current ones are ignored. `latest_epoch`
        is the log's last epoch as the manager saw it; if the log's differs, nothing is changed,
        because a follower may have replaced its records since it was described.

        Raises:
            StaleLeaderEpochError: Another epoch is current.
            RemoteResourceNotFoundError: Not hosted.
            OffsetOutOfRangeError: The leader's log start would pass the high watermark.
        """
        hosted = self._current(topic_id_partition, leader_epoch)
        log = hosted.log
        if latest_epoch is not None and latest_epoch != log.latest_epoch:
            return log.log_start_offset
        if log_start_offset is not None:
            if not hosted.is_leader:
                # A lagging follower catches up with the rest through its fetches.
                log_start_offset = min(log_start_offset, log.high_watermark)
            await log.increase_log_start_offset(log_start_offset, reason="remote retention")
        if highest_remote_offset is not None and log.tiering_enabled:
            # Remote data is below the last stable offset, so a higher value belongs to another
            # lineage.
            bounded = min(highest_remote_offset, log.last_stable_offset - 1)
            log.update_highest_offset_in_remote_storage(bounded)
        await log.apply_local_retention()
        return log.log_start_offset

    async def roll_segment(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        """Rolls the active segment unless it is empty; returns the base offset of the active one. Idempotent.

        Raises:
            NotLeaderError, StaleLeaderEpochError: Not the leader, or not in this epoch.
            RemoteResourceNotFoundError: Not hosted.
        """
        return await self._leader(topic_id_partition, leader_epoch).log.roll_active()

    def _current(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> Partition:
        """Returns a hosted partition. Raises if it is not hosted, or has another leader epoch."""
        hosted = self._hosted(topic_id_partition)
        if hosted is None:
            raise RemoteResourceNotFoundError(
                f"{topic_id_partition} is not on this broker",
                reason=ErrorReason.PARTITION_NOT_FOUND,
            )
        if hosted.leader_epoch != leader_epoch:
            raise StaleLeaderEpochError(
                f"leader epoch {leader_epoch} of {topic_id_partition} is not the current one, {hosted.leader_epoch}",
                metadata={"given": str(leader_epoch), "current": str(hosted.leader_epoch)},
            )
        return hosted

    def _leader(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> Partition:
        hosted = self._current(topic_id_partition, leader_epoch)
        if not hosted.is_leader:
            raise NotLeaderError(f"this broker is a follower of {topic_id_partition}")
        return hosted


def _describe(
    hosted: Partition, query: LogQuery, diskless_segment_ms: int | None
) -> LogDescription:
    """Describes a log for the manager, with the segments that may be copied if the query asks.

    If an open transaction begins among the deleted records, which the trash keeps, only the
    segments that end before the transaction's first offset are listed.
    """
    log, offsets = hosted.log, hosted.log.offsets
    segments: Sequence[RolledSegment] = ()
    active = None
    if query.max_segments > 0:
        active = log.usage.active_segment(diskless_segment_ms)
        segments = log.copyable_segments(query.segments_from_offset, limit=query.max_segments)
        if (undecided_offset := log.undecided_deleted_offset) is not None:
            segments = [segment for segment in segments if segment.end_offset < undecided_offset]
    kept_start = log.kept_start_offset
    return LogDescription(
        topic_id_partition=query.topic_id_partition,
        leader=hosted.is_leader,
        leader_epoch=hosted.leader_epoch,
        log_start_offset=offsets.log_start_offset,
        local_log_start_offset=offsets.local_log_start_offset,
        last_stable_offset=offsets.last_stable_offset,
        high_watermark=offsets.high_watermark,
        log_end_offset=offsets.log_end_offset,
        highest_remote_offset=offsets.highest_offset_in_remote_storage,
        leader_epochs=log.leader_epochs.entries,
        segments=tuple(segments),
        local_only_bytes=log.local_only_bytes,
        local_bytes=log.logical_bytes,
        local_segments=log.segment_count,
        retention_preview=log.preview_retention() if query.preview_retention else None,
        active_segment=active,
        released_offset=log.rewritable_below,
        layout=layout_of(hosted),
        deleted_from_offset=kept_start if kept_start < offsets.log_start_offset else None,
    )


def _check_same(segment: RolledSegment, metadata: RemoteLogSegmentMetadata) -> None:
    wanted = (metadata.start_offset, metadata.end_offset, metadata.segment_size_bytes)
    local = (segment.base_offset, segment.end_offset, segment.size_bytes)
    if segment.base_offset == metadata.start_offset and local != wanted:
        raise InvalidRequestError(
            f"segment {metadata.segment_id.id} is described as (start, end, bytes) {wanted}, the local one is {local}",
            reason=ErrorReason.INVALID_SEGMENT,
        )
