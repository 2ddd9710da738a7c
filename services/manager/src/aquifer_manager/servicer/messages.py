"""Converts between the manager's domain values and the messages of `aquifer.manager.v1`."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final, Protocol

from aquifer.common.v1 import partition_pb2 as common
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_rpc import convert
from aquifer_rpc.convert.manager import topic_config_to_pb
from aquifer_rpc.server.replica_limits import serves_read_replica

from aquifer_manager.domain.fetch.offset_for_timestamp import FoundOffset, TimestampQuery
from aquifer_manager.domain.fetch.plan import FetchRequest
from aquifer_manager.domain.partitions.assignment import RegisteredPartition
from aquifer_manager.domain.partitions.view import PartitionView
from aquifer_manager.domain.scheduling.tasks import TaskAction, TaskState, TaskType

_PARTITIONS_PER_MESSAGE: Final = 500
_UP_TO_DATE_PER_MESSAGE: Final = 10_000


class _OfPartition(Protocol):
    @property
    def topic_id_partition(self) -> common.TopicIdPartition: ...


def tip_of(request: _OfPartition) -> TopicIdPartition:
    """The partition of a request; refuses one without topic id."""
    return convert.tip_from_pb(request.topic_id_partition)


def fetch_request_from_pb(message: pb.FetchRequest | pb.PlanFetchRequest) -> FetchRequest:
    """Converts a fetch request from its message."""
    return FetchRequest(
        topic_id_partition=convert.tip_from_pb(message.topic_id_partition),
        leader_epoch=message.leader_epoch,
        fetch_offset=message.fetch_offset,
        max_bytes=message.max_bytes,
        min_one_batch=message.min_one_batch,
        isolation_level=convert.isolation_from_pb(message.isolation_level),
        lineage=tuple(
            LeaderEpochEntry(entry.epoch, entry.start_offset) for entry in message.lineage
        ),
        local_log_start_offset=(
            message.local_log_start_offset if message.HasField("local_log_start_offset") else None
        ),
        of_read_replica=serves_read_replica(),
    )


def plan_request_from_pb(message: pb.PlanFetchRequest) -> FetchRequest:
    """Convert a plan request."""
    return replace(
        fetch_request_from_pb(message), reach_bytes=message.reach_bytes, fresh=message.fresh
    )


def timestamp_query_from_pb(message: pb.FindOffsetForTimestampRequest) -> TimestampQuery:
    """Converts a search by timestamp from its message."""
    return TimestampQuery(
        topic_id_partition=convert.tip_from_pb(message.topic_id_partition),
        lineage=convert.lineage_from_pb(message.lineage),
        timestamp_ms=message.timestamp_ms,
        log_start_offset=message.log_start_offset,
        local_log_start_offset=message.local_log_start_offset,
    )


def found_offset_to_pb(found: FoundOffset | None) -> pb.FindOffsetForTimestampResponse:
    """Converts the result of a search by timestamp to its message."""
    if found is None:
        return pb.FindOffsetForTimestampResponse(timestamp_ms=-1, leader_epoch=-1)
    return pb.FindOffsetForTimestampResponse(
        offset=found.offset, timestamp_ms=found.timestamp_ms, leader_epoch=found.leader_epoch
    )


def task_type_from_pb(number: int) -> TaskType:
    """Converts a task type from its enum value.

    Raises:
        InvalidRequestError: unspecified or unknown.
    """
    try:
        return TaskType(number)
    except ValueError as error:
        raise InvalidRequestError(
            f"type has the unknown value {number}", metadata={"field": "type"}
        ) from error


def scrub_options_from_pb(request: pb.RunTaskRequest) -> tuple[bool, bool]:
    """Returns whether a scrub reads every byte, and whether it heals.

    Raises:
        InvalidRequestError: `heal` is combined with `dry_run`, or `discard_lost` lacks `heal`.
    """
    if request.heal and request.dry_run:
        raise InvalidRequestError("heal and dry_run are mutually exclusive")
    if request.discard_lost and not request.heal:
        raise InvalidRequestError("discard_lost needs heal")
    return not (request.dry_run or request.shallow), request.heal


def action_to_pb(action: TaskAction) -> pb.TaskAction:
    """Converts a task action to its message."""
    return pb.TaskAction(
        segment=convert.segment_metadata_to_pb(action.segment),
        action=action.action.value,
        reason=action.reason,
        remedy=action.remedy.value,
        healed=action.healed,
        detail=action.detail,
    )


def view_to_pb(view: PartitionView) -> pb.PartitionState:
    """Converts a partition's state to its message."""
    return pb.PartitionState(
        topic_id_partition=convert.tip_to_pb(view.topic_id_partition),
        leader_broker_id=view.leader_broker_id,
        leader_epoch=view.leader_epoch,
        leader=view.leader,
        tasks=[_task_to_pb(task) for task in view.tasks],
        paused=bool(view.pauses),
        log_start_offset=view.log_start_offset,
        local_log_start_offset=view.local_log_start_offset,
        highest_remote_offset=view.highest_remote_offset,
        last_stable_offset=view.last_stable_offset,
        log_end_offset=view.log_end_offset,
        copy_lag_bytes=view.lag.size_bytes,
        copy_lag_segments=view.lag.segments,
        copy_lag_ms=view.lag.age_ms,
        copied_segments=view.copied_segments,
        copied_bytes=view.copied_bytes,
        deleted_segments=view.deleted_segments,
        config=topic_config_to_pb(view.config),
        pauses=map(convert.task_pause_to_pb, view.pauses),
    )


def view_pages(views: Iterable[PartitionView]) -> Iterator[list[pb.PartitionState]]:
    """Lazily yields messages of at most 500 views."""
    left = map(view_to_pb, views)
    while page := list(islice(left, _PARTITIONS_PER_MESSAGE)):
        yield page


def up_to_date_pages(
    partitions: Sequence[RegisteredPartition],
) -> Iterator[pb.ListPartitionsResponse]:
    """Yields the partitions without a pause, copy lag or failing task, in short form.

    The messages are large, because on a busy manager each one waits for a turn of the event loop.
    """
    for start in range(0, len(partitions), _UP_TO_DATE_PER_MESSAGE):
        page = pb.ListPartitionsResponse()
        for partition in partitions[start : start + _UP_TO_DATE_PER_MESSAGE]:
            page.up_to_date.add(
                topic_id=str(partition.topic_id_partition.topic_id),
                partition=partition.topic_id_partition.partition,
                leader_epoch=partition.leader_epoch,
                leader=partition.leader_broker_id is not None,
            )
        yield page


def _task_to_pb(task: TaskState) -> pb.TaskState:
    return pb.TaskState(
        type=pb.TaskType.ValueType(task.key.type.value),
        running=task.running,
        next_run_in_ms=max(task.next_run_in_ms, 0),  # -1 (running or paused) is sent as 0
        since_success_ms=task.since_success_ms,
        consecutive_failures=task.consecutive_failures,
        last_error_reason=task.last_error_reason,
        last_error=task.last_error,
        runs=task.runs,
    )
