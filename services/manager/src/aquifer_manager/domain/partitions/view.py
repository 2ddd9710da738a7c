"""Partition status for operators: offsets, lag and tasks."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from aquifer_core.capabilities.task_pauses import TaskPause
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import RolledSegment
from aquifer_core.remote_log.partition_role import TopicConfig

from aquifer_manager.domain.partitions.assignment import RegisteredPartition
from aquifer_manager.domain.scheduling.tasks import TaskState


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyLag:
    """Rolled segments that are not remote.

    Attributes:
        age_ms: age of the oldest one's newest record, or its observed wait if longer; 0 without
            lag.
    """

    segments: int = 0
    size_bytes: int = 0
    age_ms: int = 0

    def __add__(self, other: CopyLag) -> CopyLag:
        return CopyLag(
            segments=self.segments + other.segments,
            size_bytes=self.size_bytes + other.size_bytes,
            age_ms=max(self.age_ms, other.age_ms),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionView:
    """State of one partition; offsets are -1 while unknown."""

    topic_id_partition: TopicIdPartition
    leader_broker_id: int
    leader_epoch: int
    leader: bool
    tasks: tuple[TaskState, ...]
    pauses: tuple[TaskPause, ...]
    log_start_offset: int
    local_log_start_offset: int
    highest_remote_offset: int
    last_stable_offset: int
    log_end_offset: int
    lag: CopyLag
    copied_segments: int
    copied_bytes: int
    deleted_segments: int
    config: TopicConfig

    def timeless(self) -> PartitionView:
        """Returns the view with the fields zeroed that change with time alone, for comparing views."""
        tasks = tuple(
            replace(
                task,
                next_run_in_ms=0,
                # A negative value means that there was no success, and is kept.
                since_success_ms=min(task.since_success_ms, 0),
                without_success_ms=0,
            )
            for task in self.tasks
        )
        return replace(self, tasks=tasks, lag=replace(self.lag, age_ms=0))


def copy_lag(
    segments: Sequence[RolledSegment],
    highest_remote_offset: int,
    now_ms: int,
    lagging: tuple[int, int] | None = None,
) -> CopyLag:
    """Computes a log's copy lag from its rolled segments, oldest first, even while copies fail.

    The lag's age counts from the newest record of the oldest uncopied segment, or from when that
    segment was first seen waiting, whichever is earlier. `lagging` has the segment's base offset
    and the latter time. It is needed because producers' timestamps may be missing or in the future.
    """
    waiting = [segment for segment in segments if segment.end_offset > highest_remote_offset]
    if not waiting:
        return CopyLag()
    oldest = waiting[0]
    times_ms = [now_ms]
    if oldest.max_timestamp_ms >= 0:
        times_ms.append(oldest.max_timestamp_ms)
    if lagging is not None:
        lagging_base_offset, first_seen_ms = lagging
        if lagging_base_offset == oldest.base_offset:
            times_ms.append(first_seen_ms)
    return CopyLag(
        segments=len(waiting),
        size_bytes=sum(segment.size_bytes for segment in waiting),
        age_ms=now_ms - min(times_ms),
    )


def lag_of(partition: RegisteredPartition, now_ms: int) -> CopyLag:
    """A partition's lag as last observed; none if copying is disabled (KIP-950)."""
    work, config = partition.work, partition.config
    copies = config.remote_storage_enable and not config.remote_log_copy_disable
    if work.observed is None or not copies:
        return CopyLag()
    return copy_lag(work.observed.segments, work.highest_remote_offset, now_ms, work.lagging)


def view_of(
    partition: RegisteredPartition,
    tasks: Sequence[TaskState],
    *,
    pauses: tuple[TaskPause, ...],
    now_ms: int,
) -> PartitionView:
    """The view of a registered partition, as last observed."""
    work, log = partition.work, partition.work.observed
    return PartitionView(
        topic_id_partition=partition.topic_id_partition,
        leader_broker_id=-1 if partition.leader_broker_id is None else partition.leader_broker_id,
        leader_epoch=partition.leader_epoch,
        leader=partition.leader_broker_id is not None,
        tasks=tuple(tasks),
        pauses=pauses,
        log_start_offset=log.log_start_offset if log else -1,
        local_log_start_offset=log.local_log_start_offset if log else -1,
        highest_remote_offset=work.highest_remote_offset,
        last_stable_offset=log.last_stable_offset if log else -1,
        log_end_offset=log.log_end_offset if log else -1,
        lag=lag_of(partition, now_ms),
        copied_segments=work.copied_segments,
        copied_bytes=work.copied_bytes,
        deleted_segments=work.deleted_segments,
        config=partition.config,
    )
