"""Converts pauses of the manager's tasks. A pause's target is a partition, or a topic by its name."""

from collections.abc import Collection, Iterable

from aquifer.common.v1 import partition_pb2 as pb
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause
from aquifer_core.ids import TopicIdPartition

from aquifer_rpc.convert.partition import tip_from_pb, tip_to_pb


def task_pause_to_pb(pause: TaskPause) -> pb.TaskPause:
    target = pause.target
    return pb.TaskPause(
        topic=pause.topic,
        partition=None if isinstance(target, str) else tip_to_pb(target),
        since_ms=pause.since_ms,
        paused_by=pause.paused_by,
        reason=pause.reason,
    )


def task_pause_from_pb(message: pb.TaskPause) -> TaskPause:
    targets_partition = message.HasField("partition")
    return TaskPause(
        target=tip_from_pb(message.partition, "partition") if targets_partition else message.topic,
        since_ms=message.since_ms,
        paused_by=message.paused_by,
        reason=message.reason,
    )


def pause_targets_from_pb(
    partitions: Iterable[pb.TopicIdPartition], topics: Iterable[str]
) -> list[PauseTarget]:
    return [*(tip_from_pb(tip, "partitions") for tip in partitions), *topics]


def pause_targets_to_pb(
    targets: Collection[PauseTarget],
) -> tuple[list[pb.TopicIdPartition], list[str]]:
    """Splits pause targets into partitions and topics."""
    return (
        [tip_to_pb(target) for target in targets if isinstance(target, TopicIdPartition)],
        [target for target in targets if isinstance(target, str)],
    )
