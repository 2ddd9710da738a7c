"""The RemoteLogMetadataManager on PostgreSQL."""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence

from aquifer_core import ports
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.capabilities.segment_replacement import Replacement
from aquifer_core.capabilities.segment_run import SegmentRun
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_core.state import RemotePartitionDeleteState

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.watch_poll import WatchPoll
from aquifer_metadata.adapters.postgres.remote_log.deletions import RemoteLogDeletions
from aquifer_metadata.adapters.postgres.remote_log.history import RemoteLogHistoryReader
from aquifer_metadata.adapters.postgres.remote_log.lookups import RemoteLogLookups
from aquifer_metadata.adapters.postgres.remote_log.pruning import RemoteLogPruning
from aquifer_metadata.adapters.postgres.remote_log.purging import RemoteLogPurging
from aquifer_metadata.adapters.postgres.remote_log.reads import RemoteLogReads
from aquifer_metadata.adapters.postgres.remote_log.replacements import SqlReplacements
from aquifer_metadata.adapters.postgres.remote_log.retention import RemoteLogRetention
from aquifer_metadata.adapters.postgres.remote_log.runs import RemoteLogRuns
from aquifer_metadata.adapters.postgres.remote_log.summaries import RemoteLogSummaries
from aquifer_metadata.adapters.postgres.remote_log.task_pauses import SqlTaskPauses
from aquifer_metadata.adapters.postgres.remote_log.watching.segment_watch import SqlSegmentWatches
from aquifer_metadata.adapters.postgres.remote_log.watching.watch import RemoteLogWatch
from aquifer_metadata.adapters.postgres.remote_log.watching.watch_pages import WatchPages
from aquifer_metadata.adapters.postgres.remote_log.writes import OnLogStart, RemoteLogWrites

_DAY_MS = 24 * 3600 * 1000


class PostgresRemoteLogMetadataManager(ports.RemoteLogMetadataManager):
    """Segment metadata in PostgreSQL; the process keeps no state.

    Any number of processes may share a database. The caller closes the database and the signal.
    """

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        *,
        clock: ports.Clock,
        trace_id: Callable[[], str],
        page_size: int = 500,
        watch_poll_s: float = 1.0,
        forget_batch: int = 1000,
        history_ms: int = 90 * _DAY_MS,
        diskless_history_ms: int = 3 * _DAY_MS,
        prune_batch: int = 1000,
        undelete_grace_ms: int = 0,
        on_log_start: OnLogStart | None = None,
    ) -> None:
        """Creates the readers and writers to which the methods delegate. It does no I/O.

        Args:
            signal: Wakes watches, in this process and in others.
            trace_id: Returns the current trace id, for the history; empty for none.
            page_size: The number of segments that are read at once.
            watch_poll_s: The interval at which watches poll for missed notifications.
            forget_batch: The number of segments that one transaction purges.
            history_ms: The retention of the history of changes.
            diskless_history_ms: That retention for the deleted segments of diskless topics, if it
                is shorter.
            prune_batch: The number of history entries that one pruning transaction examines.
            undelete_grace_ms: How long a partition stays marked before its deletion is due.
            on_log_start: Called in each transaction that moves a recorded log start.
        """
        self._database = database
        self._lookups = RemoteLogLookups(database)
        self._reads = RemoteLogReads(database, page_size=page_size)
        self._runs = RemoteLogRuns(database)
        self._retention = RemoteLogRetention(database)
        self._summaries = RemoteLogSummaries(database)
        self._writes = RemoteLogWrites(database, signal, clock, trace_id, on_log_start)
        self._replacements = SqlReplacements(database, signal, clock, trace_id)
        self._deletions = RemoteLogDeletions(
            database, clock, page_size=page_size, undelete_grace_ms=undelete_grace_ms
        )
        poll = WatchPoll(database, signal, poll_s=watch_poll_s)
        self._watch = RemoteLogWatch(database, poll, page_size=page_size)
        self.watches = SqlSegmentWatches(WatchPages(database, page_size=page_size), poll)
        self.forgetting = RemoteLogPurging(database, clock, batch_size=forget_batch)
        self.pruning = RemoteLogPruning(
            database,
            clock,
            kept_ms=history_ms,
            diskless_kept_ms=diskless_history_ms,
            batch_size=prune_batch,
        )
        self.past = RemoteLogHistoryReader(database)
        self._pauses = SqlTaskPauses(database, clock, page_size=page_size)

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Needs no properties: the database is given."""

    async def add_remote_log_segment_metadata(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        await self._writes.add(metadata, leader_epoch)

    async def update_remote_log_segment_metadata(
        self, update: RemoteLogSegmentMetadataUpdate, *, leader_epoch: int | None = None
    ) -> None:
        await self._writes.update(update, leader_epoch)

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        return await self._writes.record_deletions(topic_id_partition, ids, step)

    async def remote_log_segment_metadata(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        return await self._lookups.find(topic_id_partition, leader_epoch, offset)

    async def highest_offset_for_epoch(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int
    ) -> int | None:
        return await self._reads.highest_offset(topic_id_partition, leader_epoch)

    async def put_remote_partition_delete_metadata(
        self, metadata: RemotePartitionDeleteMetadata
    ) -> None:
        """Records the next state of a partition's deletion.

        For DELETE_PARTITION_FINISHED, it returns only once the partition's segments and task pause
        are removed. A repeated call resumes that removal.
        """
        if await self._writes.try_move_deletion(metadata):
            return
        await self._writes.move_deletion(metadata)
        if metadata.state is RemotePartitionDeleteState.DELETE_PARTITION_FINISHED:
            await self.forgetting.forget(metadata.topic_id_partition)
            await self._pauses.resume([metadata.topic_id_partition])

    def list_partition_deletions(self) -> AsyncIterator[RemotePartitionDeleteMetadata]:
        return self._deletions.unfinished()

    def list_remote_log_segments(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int | None = None
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        return self._reads.segments(topic_id_partition, leader_epoch)

    def list_remote_log_segments_from(
        self, topic_id_partition: TopicIdPartition, start_offset: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        return self._reads.segments(topic_id_partition, from_offset=start_offset)

    async def remote_log_size(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        return await self._reads.size(topic_id_partition, leader_epoch)

    async def next_segment_with_txn_index(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        return await self._reads.next_with_txn_index(topic_id_partition, leader_epoch, offset)

    async def segment_run(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        return await self._runs.find(topic_id_partition, leader_epoch, offset, max_bytes)

    async def find_segment_for_timestamp(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        min_end_offset: int = 0,
    ) -> RemoteLogSegmentMetadata | None:
        return await self._reads.by_timestamp(
            topic_id_partition, lineage, timestamp_ms, min_end_offset
        )

    async def list_retention_candidates(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        policy: ports.RetentionPolicy,
        now_ms: int,
    ) -> ports.RetentionPlan:
        return await self._retention.plan(topic_id_partition, lineage, policy, now_ms)

    async def partition_summaries(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        return await self._summaries.of(partitions)

    async def replacement_obstacle(
        self, topic_id_partition: TopicIdPartition, *, compacts: bool
    ) -> str:
        return await self._replacements.replacement_obstacle(topic_id_partition, compacts=compacts)

    async def begin_replacement(self, replacement: Replacement) -> int:
        return await self._replacements.begin_replacement(replacement)

    async def commit_replacement(self, replacement: Replacement, *, keep_inputs_ms: int) -> None:
        await self._replacements.commit_replacement(replacement, keep_inputs_ms=keep_inputs_ms)

    async def pause_tasks(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> None:
        await self._pauses.pause(targets, paused_by, reason)

    async def resume_tasks(self, targets: Collection[PauseTarget]) -> None:
        await self._pauses.resume(targets)

    def list_task_pauses(self) -> AsyncIterator[TaskPause]:
        return self._pauses.listed()

    async def earliest_log_offset(self, topic_id_partition: TopicIdPartition) -> int | None:
        return await self._reads.earliest_log_offset(topic_id_partition)

    async def recorded_log_start(
        self, topic_id_partition: TopicIdPartition
    ) -> RecordedLogStart | None:
        return await self._reads.recorded_log_start(topic_id_partition)

    async def replace_log_start(
        self, topic_id_partition: TopicIdPartition, recorded: int, offset: int, leader_epoch: int
    ) -> None:
        await self._writes.raise_log_start(
            topic_id_partition, offset, leader_epoch, replaces=recorded
        )

    async def update_earliest_log_offset(
        self, topic_id_partition: TopicIdPartition, offset: int, leader_epoch: int
    ) -> None:
        await self._writes.raise_log_start(topic_id_partition, offset, leader_epoch)

    async def on_partition_leadership_changes(
        self, leaders: Mapping[TopicIdPartition, int], followers: Collection[TopicIdPartition]
    ) -> None:
        """Fences older leaders. Followers need nothing here."""
        await self._writes.fence_older_leaders(leaders)

    async def on_stop_partitions(self, partitions: Collection[TopicIdPartition]) -> None:
        """Does nothing: the metadata is kept."""

    async def is_ready(self, topic_id_partition: TopicIdPartition) -> bool:
        """Whether PostgreSQL responds: one round trip, whatever the number of segments."""
        try:
            await self._database.ping()
        except UnavailableError:
            return False
        return True

    def watch_partition(
        self, topic_id_partition: TopicIdPartition, from_version: int = 0
    ) -> AsyncIterator[ports.PartitionChange]:
        return self._watch.changes(topic_id_partition, from_version)

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[ports.SegmentEvent]:
        return await self._reads.history(segment_id)

    async def close(self) -> None:
        """No-op: the caller owns the resources."""
