"""Apache Kafka's partitions in the form in which a manager describes those of the broker nodes."""

from collections.abc import Iterator
from typing import Final

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb2

from aquifer_admin.apache.view import Apache, ApacheLog, ApacheTopic
from aquifer_admin.cluster.managed import ManagedPartition

_TASKS: Final = {
    kafka_pb2.KAFKA_TASK_COPY: manager_pb2.TASK_TYPE_COPY,
    kafka_pb2.KAFKA_TASK_EXPIRATION: manager_pb2.TASK_TYPE_EXPIRATION,
}


def tiered_logs(view: Apache) -> Iterator[tuple[ApacheTopic, ApacheLog]]:
    """Those of all tiered topics that a broker has."""
    for topic in view.topics:
        if topic.is_tiered and topic.cluster_id and not topic.is_gone:
            yield from ((topic, log) for log in topic.logs)


def state_of(topic: ApacheTopic, log: ApacheLog) -> ManagedPartition:
    """Its tasks are only the failing ones: Kafka does not tell when it runs them."""
    offsets = log.offsets or kafka_pb2.ReportedLog(highest_remote_offset=-1)
    tasks = [
        manager_pb2.TaskState(
            type=_TASKS[failure.task],
            since_success_ms=failure.for_ms,
            consecutive_failures=failure.count,
            last_error_reason=failure.reason,
            last_error=failure.error or failure.reason,
        )
        for failure in (log.reported.state.failures if log.reported else ())
        if failure.task in _TASKS
    ]
    state = manager_pb2.PartitionState(
        topic_id_partition=log.where,
        leader_broker_id=log.leader,
        leader_epoch=offsets.leader_epoch,
        leader=log.leader >= 0,
        tasks=sorted(tasks, key=lambda task: task.type),
        paused=topic.is_copy_disabled,
        log_start_offset=offsets.log_start_offset,
        local_log_start_offset=offsets.local_log_start_offset,
        highest_remote_offset=offsets.highest_remote_offset,
        last_stable_offset=offsets.last_stable_offset,
        log_end_offset=log.end_offset,
        copy_lag_bytes=offsets.copy_lag_bytes,
        copy_lag_segments=offsets.copy_lag_segments,
        copy_lag_ms=offsets.copy_lag_ms,
    )
    return ManagedPartition(state, "")
