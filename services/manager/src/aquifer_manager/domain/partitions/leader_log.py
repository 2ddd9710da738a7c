"""Describes a leader's log, and initializes the partition's state at the start of a leader epoch.

An `Assignment` names the leader and its epoch. Its `work` is the manager's in-memory state of the
partition, in which `copied_offset` is the highest remote offset (-1 for none, None until it is
looked up). The *recorded* log start is the one in metadata. The *lineage* is the leader's epochs
with their start offsets. A *summary* holds a partition's totals from metadata, and is None if the
plugin has no summaries.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import structlog
from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.errors import AquiferError, NotLeaderError, StaleLeaderEpochError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, bound_highest_remote_offset
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.remote_log.local_log import LogDescription, LogQuery
from aquifer_core.remote_log.replacement import FAN_IN
from aquifer_core.runtime.streams import closing
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.new_leaders import NewLeaders
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.segment_pages import listed_segments
from aquifer_manager.domain.partitions.summaries import SummaryLookup
from aquifer_manager.domain.ports import BrokerConnections, BrokerLogs, segment_log_fields
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType

logger = structlog.get_logger(__name__)

_NOTHING_REMOTE: Final = -1

DeclareStarts = Callable[[Sequence[tuple[TopicIdPartition, int]]], Awaitable[None]]


class LeaderLogs:
    """Describes the logs of leaders and makes metadata and broker agree at the start of a leader epoch.

    Attributes:
        activate: Set by the owner. It wakes an idle task, because another has found work for it.
    """

    def __init__(
        self,
        registry: Registry,
        brokers: BrokerConnections,
        metadata: RemoteLogMetadataManager,
        summaries: SummaryLookup,
        indexes: RemoteIndexes,
        *,
        declare_starts: DeclareStarts | None = None,
        new_leaders: NewLeaders | None = None,
    ) -> None:
        """Creates the access to the leaders' logs.

        Args:
            declare_starts: Tells the audit that retention is raising log starts.
            new_leaders: Starts the leader epochs of many partitions together.
        """
        self._registry = registry
        self._brokers = brokers
        self._metadata = metadata
        self._summaries = summaries
        self._indexes = indexes
        self._declare_starts = declare_starts
        self._new_leaders = new_leaders
        self.activate: Callable[[TaskKey], None] = lambda _: None

    def broker(self, assignment: Assignment) -> BrokerLogs:
        """The logs of an assignment's broker."""
        return self._brokers.logs_at(assignment.address)

    async def describe(
        self, assignment: Assignment, *, segments_from_offset: int = 0, max_segments: int = 0
    ) -> LogDescription:
        """State of the leader's log.

        Raises:
            NotLeaderError: the broker does not host the log, or does not lead it in the assignment's epoch.
        """
        query = LogQuery(
            topic_id_partition=assignment.topic_id_partition,
            segments_from_offset=segments_from_offset,
            max_segments=max_segments,
        )
        (log,) = await self.broker(assignment).describe_logs([query])
        if log is None or not log.leader or log.leader_epoch != assignment.leader_epoch:
            raise _not_leader(assignment, log)
        return log

    async def prepare(self, assignment: Assignment, *, max_segments: int = 0) -> LogDescription:
        """Describes the leader's log, after making metadata and the broker agree on the remote offsets.

        The first call in a leader epoch fences older leaders, agrees on the log start with metadata, and looks up the
        highest remote offset. The partition's local remote index is updated asynchronously. The description lists up to
        `max_segments` rolled segments, from the first that is not remote.

        Raises:
            NotLeaderError: the broker does not lead the partition in the assignment's epoch.
            StaleLeaderEpochError: metadata knows a higher epoch; the partition's tasks are stopped.
        """
        work = assignment.work
        log: LogDescription | None = None
        if self._new_leaders is not None and not work.announced:
            await self._new_leaders.begin_together(assignment, self._begin_ahead)
        async with work.beginning:
            is_first_in_epoch = not work.announced or work.copied_offset is None
            if is_first_in_epoch:
                log = await self._begin(assignment, max_segments)
        copied = -1 if work.copied_offset is None else work.copied_offset
        # The description from `_begin` starts at offset 0, so it serves only if nothing is remote.
        if log is None or copied >= 0:
            log = await self.describe(
                assignment, segments_from_offset=copied + 1, max_segments=max_segments
            )
        if log.highest_remote_offset < copied:  # The broker does not know of all copies.
            if (
                not is_first_in_epoch
                and await self._highest_remote_offset(assignment, log) < copied
            ):
                # The remote data was deleted meanwhile, so the broker must not be told `copied`.
                work.forget_remote_state()
                return await self.prepare(assignment, max_segments=max_segments)
            await self.report_highest_offset(assignment, copied)
            # The broker caps the offset at its last stable offset, so the report may have to be
            # repeated. No change of the log would prompt that, so the expiration task is woken.
            self._activate(assignment, TaskType.EXPIRATION)
        if work.copied_offset is not None and log.highest_remote_offset > work.copied_offset:
            log = await self._catch_up(assignment, log, max_segments)
        self.update_index(assignment, log)
        return log

    async def _begin_ahead(self, assignment: Assignment) -> None:
        """Starts a leader epoch in advance. Errors are ignored, since the tasks retry and report them."""
        work = assignment.work
        async with work.beginning:
            if not work.announced:
                with suppress(AquiferError):
                    await self._begin(assignment, 0, is_ahead=True)

    def update_index(self, assignment: Assignment, log: LogDescription) -> None:
        """Report the highest remote offset to the partition's local remote index."""
        if (copied := assignment.work.copied_offset) is not None:
            tip = assignment.topic_id_partition
            self._indexes.set_target(tip, log.leader_epochs, log.log_start_offset, copied)

    async def _catch_up(
        self, assignment: Assignment, log: LogDescription, max_segments: int
    ) -> LogDescription:
        """Raises `work.copied_offset` to metadata's value, because the broker reports a higher one.

        That happens after copies by another manager or a link. If the offset has risen, the rewrite
        and expiration tasks are woken. Returns the log's description from the first segment that is
        not remote.
        """
        work = assignment.work
        highest = await self._highest_remote_offset(assignment, log)
        if work.copied_offset is None or highest <= work.copied_offset:
            return log
        first_new_offset = work.copied_offset + 1
        work.copied_offset = highest
        if assignment.config.rewrite is not None:
            # The rewrite task waits for a number of new segments before it checks again.
            work.new_segments += await self._count_from(assignment, first_new_offset)
        self._activate(assignment, TaskType.REWRITE)
        self._activate(assignment, TaskType.EXPIRATION)
        return await self.describe(
            assignment, segments_from_offset=highest + 1, max_segments=max_segments
        )

    async def _count_from(self, assignment: Assignment, offset: int) -> int:
        """Counts the segments from `offset` on, for the rewrite task. The result is at least 1.

        Counting stops at `FAN_IN`, because that many segments are enough for a merge. If metadata
        fails, the result is `FAN_IN` too, so that the rewrite task checks the partition.
        """
        count = 0
        listing = listed_segments(self._metadata, assignment.topic_id_partition, offset)
        try:
            async with closing(listing):
                async for _ in listing:
                    count += 1
                    if count == FAN_IN:
                        break
        except AquiferError as error:
            logger.debug("new_segments_unknown", error=error)
            return FAN_IN
        return max(count, 1)

    async def _highest_remote_offset(self, assignment: Assignment, log: LogDescription) -> int:
        summary = await self._summaries.summary(assignment.topic_id_partition)
        highest = await find_highest_remote_offset(self._metadata, log, summary)
        _check_same_epoch(assignment)
        return highest

    async def report_highest_offset(
        self, assignment: Assignment, highest_remote_offset: int
    ) -> None:
        """Report the highest remote offset to the broker, which unblocks local retention. Idempotent."""
        await self.broker(assignment).update_remote_log_offsets(
            assignment.topic_id_partition,
            assignment.leader_epoch,
            highest_remote_offset=highest_remote_offset,
        )

    async def highest_remote_end(self, assignment: Assignment) -> int:
        """Highest end offset of all listed segments; -1 if there is none or summaries are unsupported."""
        summary = await self._summaries.summary(assignment.topic_id_partition)
        return -1 if summary is None else summary.highest_end_offset

    async def _begin(
        self, assignment: Assignment, max_segments: int, *, is_ahead: bool = False
    ) -> LogDescription | None:
        """Starts a leader epoch: announces it to metadata, and initializes the partition's `work`.

        The announcement fences older leaders. Metadata and the broker are then made to agree on the
        log start, abandoned copies are scheduled for rollback, and the highest remote offset is
        looked up. `is_ahead` means that the epoch is started in advance of the partition's tasks; a
        summary without segments is then kept for the first expiration run.

        Returns:
            The log's description from offset 0, or None if raising the log start has outdated it.
        """
        work, tip = assignment.work, assignment.topic_id_partition
        log = await self.describe(assignment, max_segments=max_segments)
        await self._summaries.announce(tip, assignment.leader_epoch)
        _check_same_epoch(assignment)
        work.announced = True
        summary = await self._summaries.summary(tip)

        log_start = await find_log_start_offset(self._metadata, log, summary)
        recorded = await _recorded_offset(self._metadata, tip, summary)
        if recorded is not None and recorded > log_start:
            # The recorded start belongs to a lineage that an unclean election gave up.
            await self._replace_log_start(assignment, recorded, log_start)
        raises_log_start = log_start > log.log_start_offset
        if raises_log_start:
            await self.raise_log_start(assignment, log_start)

        if summary is None or summary.unfinished_segments:
            await self._adopt_abandoned(assignment)
        highest = await find_highest_remote_offset(self._metadata, log, summary)
        _check_same_epoch(assignment)
        if work.copied_offset is None:
            work.copied_offset = highest
        if recorded is not None:
            start_in_metadata = min(recorded, log_start)  # It may have been lowered above.
            work.recorded_log_start = max(work.recorded_log_start, start_in_metadata)
        if is_ahead and summary is not None and not summary.segments:
            work.empty_summary = summary

        if highest >= 0:  # There are remote segments, which may need a rewrite.
            self._activate(assignment, TaskType.REWRITE)
        if work.failed:  # The copy task rolls back the abandoned copies.
            self._activate(assignment, TaskType.COPY)
        return None if raises_log_start else log

    def _activate(self, assignment: Assignment, kind: TaskType) -> None:
        self.activate(TaskKey(assignment.topic_id_partition, kind))

    async def _replace_log_start(self, assignment: Assignment, recorded: int, offset: int) -> None:
        """Lowers the log start in metadata from `recorded` to `offset`.

        `recorded` stems from a lineage that an unclean election gave up. If it stayed, a restored
        log or a rebuild would start there.
        """
        tip = assignment.topic_id_partition
        logger.warning(
            "recorded_log_start_abandoned",
            topic=tip.topic,
            partition=tip.partition,
            recorded=recorded,
            log_start_offset=offset,
        )
        await self._metadata.replace_log_start(tip, recorded, offset, assignment.leader_epoch)

    async def _adopt_abandoned(self, assignment: Assignment) -> None:
        """Schedules the rollback of unfinished copies that this manager did not start.

        A copy from an older leader epoch is fenced, and so can never be committed. A copy from this
        epoch belongs to a dead or misassigned manager. Rolling that copy back is safe too, because
        metadata rejects the commit of a segment that is marked for deletion. The other manager, if
        it is alive, then cleans up.
        """
        work = assignment.work
        async with closing(
            self._metadata.list_remote_log_segments(assignment.topic_id_partition)
        ) as listing:
            abandoned = [
                segment
                async for segment in listing
                if segment.state is RemoteLogSegmentState.COPY_SEGMENT_STARTED
                and segment.segment_id.id not in work.in_progress
            ]
        _check_same_epoch(assignment)
        for segment in abandoned:
            logger.info(
                "abandoned_copy_found",
                **segment_log_fields(segment),
                start_offset=segment.start_offset,
            )
            work.in_progress.add(segment.segment_id.id)
            work.begun[segment.segment_id.id] = segment
            work.failed[segment.segment_id.id] = segment

    async def expire_below(self, assignment: Assignment, log_start_offset: int) -> None:
        """Raises the log start for retention, after declaring it to the audit. Idempotent."""
        if self._declare_starts is not None:
            await self._declare_starts([(assignment.topic_id_partition, log_start_offset)])
            _check_same_epoch(assignment)
        await self.raise_log_start(assignment, log_start_offset)

    async def raise_log_start(self, assignment: Assignment, log_start_offset: int) -> None:
        """Raises the log start in metadata, where followers find it, then at the broker. Idempotent."""
        tip = assignment.topic_id_partition
        await self.record_log_start(assignment, log_start_offset)
        await self.broker(assignment).update_remote_log_offsets(
            tip, assignment.leader_epoch, log_start_offset=log_start_offset
        )

    async def record_log_start(self, assignment: Assignment, log_start_offset: int) -> None:
        """Raises the log start in metadata, where followers find it. Idempotent."""
        work = assignment.work
        if log_start_offset <= work.recorded_log_start:
            return
        if log_start_offset <= 0 and work.copied_offset == _NOTHING_REMOTE:
            # While nothing is remote, recording a log start of 0 is the same as recording none.
            return
        await self._metadata.update_earliest_log_offset(
            assignment.topic_id_partition, log_start_offset, assignment.leader_epoch
        )
        _check_same_epoch(assignment)
        work.recorded_log_start = log_start_offset
        self._activate(assignment, TaskType.REWRITE)

    def fence(self, assignment: Assignment, error: StaleLeaderEpochError) -> bool:
        """Stops the tasks of a leader that metadata has rejected, until it is announced again.

        Returns False if they were already stopped, or the leader has changed.
        """
        fenced = self._registry.fence(assignment)
        if fenced:
            logger.warning(
                "leader_fenced",
                topic=assignment.topic_id_partition.topic,
                partition=assignment.topic_id_partition.partition,
                broker_id=assignment.broker_id,
                leader_epoch=assignment.leader_epoch,
                error=str(error),
            )
        return fenced


async def find_log_start_offset(
    metadata: RemoteLogMetadataManager, log: LogDescription, summary: PartitionSummary | None = None
) -> int:
    """Returns the offset at which a leader's log should start, which is never below the broker's.

    It is the recorded log start, or else the lineage's first remote offset, or else the local log
    start. Source: `RLMCopyTask.findLogStartOffset`.
    """
    tip = log.topic_id_partition
    if (recorded := await find_recorded_log_start(metadata, log, summary)) is not None:
        return recorded
    first = None
    if summary is None or summary.segments:
        first = await _first_remote_offset(metadata, tip, log.lineage())
    return max(log.local_log_start_offset if first is None else first, log.log_start_offset)


async def find_recorded_log_start(
    metadata: RemoteLogMetadataManager, log: LogDescription, summary: PartitionSummary | None
) -> int | None:
    """Returns a log's start offset after applying the recorded one, or None if none is recorded.

    The recorded start may stem from a lineage that an unclean election gave up. It is therefore
    capped at the offset where this log differs from that lineage. The result is never below the
    log's own start.
    """
    tip = log.topic_id_partition
    offset = await _recorded_offset(metadata, tip, summary)
    if offset is None:
        return None
    if offset <= log.log_start_offset:
        return log.log_start_offset
    start = await metadata.recorded_log_start(tip)  # Unlike `offset`, this includes the lineage.
    if start is None:
        return None
    return max(start.within(log.leader_epochs, log.log_end_offset), log.log_start_offset)


async def _recorded_offset(
    metadata: RemoteLogMetadataManager, tip: TopicIdPartition, summary: PartitionSummary | None
) -> int | None:
    if summary is None:
        return await metadata.earliest_log_offset(tip)
    return summary.earliest_log_offset


async def find_highest_remote_offset(
    metadata: RemoteLogMetadataManager, log: LogDescription, summary: PartitionSummary | None = None
) -> int:
    """The highest finished offset that the leader's lineage still holds; -1 for none.

    Uses the latest epoch that has a copy, capped at the epoch's end, which an unclean election may
    have truncated. Source: `RLMCopyTask.findHighestRemoteOffset`.
    """
    cache = LeaderEpochCache(log.leader_epochs)
    for entry in reversed(cache.entries):
        if summary is None:
            highest = await metadata.highest_offset_for_epoch(log.topic_id_partition, entry.epoch)
        else:
            highest = summary.highest_offsets.get(entry.epoch)
        if highest is not None:
            return bound_highest_remote_offset(cache, entry.epoch, highest, log.log_end_offset)
    return -1


async def _first_remote_offset(
    metadata: RemoteLogMetadataManager, tip: TopicIdPartition, lineage: dict[int, int]
) -> int | None:
    """Returns the start of the first finished segment with an epoch of `lineage`, or None."""
    async with closing(metadata.list_remote_log_segments(tip)) as listing:
        async for segment in listing:
            if (
                segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                and segment.segment_leader_epochs.keys() & lineage.keys()
            ):
                return segment.start_offset
    return None


def _check_same_epoch(assignment: Assignment) -> None:
    """Raises `NotLeaderError` if the leader epoch has changed, so that results from one epoch are
    not cached for the next.
    """
    if assignment.work.leader_epoch != assignment.leader_epoch:
        raise NotLeaderError(
            f"{assignment.topic_id_partition}: the leader epoch changed from"
            f" {assignment.leader_epoch} to {assignment.work.leader_epoch} during the run"
        )


def _not_leader(assignment: Assignment, log: LogDescription | None) -> NotLeaderError:
    tip = assignment.topic_id_partition
    if log is None:
        actual = "does not host it"
    else:
        role = "leads" if log.leader else "follows"
        actual = f"{role} it in epoch {log.leader_epoch}"
    return NotLeaderError(
        f"{tip}: broker {assignment.broker_id} was announced as leader in epoch "
        f"{assignment.leader_epoch}, but {actual}",
        metadata={"topicIdPartition": str(tip)},
    )
