"""JSON output of the commands. Field names are stable and include units; null means none or unknown."""

from functools import cache
from typing import Any

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb2
from aquifer_core.capabilities.task_pauses import TaskPause
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo, TopicResult
from aquifer_core.config.declared import declared_factor, operator_configs
from aquifer_core.config.linked import link_of
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, diskless_mode
from aquifer_core.metadata_manager import SegmentEvent
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment
from aquifer_rpc.convert import segment_metadata_from_pb, task_pause_from_pb

from aquifer_admin.output.kinds import kind_of

Document = dict[str, Any]


def segment(metadata: RemoteLogSegmentMetadata) -> Document:
    """One copy of a segment, as metadata knows it."""
    where = metadata.topic_id_partition
    return {
        "segment_id": str(metadata.segment_id.id),
        "topic": where.topic,
        "topic_id": str(where.topic_id),
        "partition": where.partition,
        "state": metadata.state.name,
        "start_offset": metadata.start_offset,
        "end_offset": metadata.end_offset,
        "size_bytes": metadata.segment_size_bytes,
        "max_timestamp_ms": _or_none(metadata.max_timestamp_ms),
        "event_timestamp_ms": metadata.event_timestamp_ms,
        "broker_id": metadata.broker_id,
        "leader_epochs": [
            {"epoch": epoch, "start_offset": start}
            for epoch, start in sorted(metadata.segment_leader_epochs.items())
        ],
        "txn_index_empty": metadata.txn_index_empty,
        "generation": metadata.generation,
        "compacted": metadata.is_compacted,
    }


def stored_segment(stored: StoredSegment) -> Document:
    """One copy of a segment, as the store's manifest describes it."""
    return {
        "object_keys": list(stored.object_keys),
        "stored_bytes": stored.stored_bytes,
        "original_bytes": stored.original_bytes,
        "chunk_count": stored.chunk_count,
        "codec": stored.codec,
        "key_id": stored.key_id,
        "sha256": dict(sorted(stored.sha256.items())),
        "writer_version": stored.writer_version,
    }


def segment_event(event: SegmentEvent) -> Document:
    """One line of a segment's history."""
    return {
        "sequence": event.sequence,
        "timestamp_ms": event.timestamp_ms,
        "from_state": None if event.from_state is None else event.from_state.name,
        "to_state": event.to_state.name,
        "broker_id": event.broker_id,
        "leader_epoch": event.leader_epoch,
        "reason": event.reason or None,
        "trace_id": event.trace_id or None,
    }


def store_check(result: storage_pb2.CheckStoreResponse) -> Document:
    """One check of the object store."""
    outcome = enum_name(storage_pb2.CheckOutcome, result.outcome, "CHECK_OUTCOME_").lower()
    return {
        "check": result.name,
        "outcome": "unverified" if result.is_unverified else outcome,
        "message": result.message,
        "duration_ms": result.duration_ms,
    }


def topic(described: TopicInfo) -> Document:
    """Returns a topic's summary row.

    Only a diskless topic has `diskless_mode`, and only a link's read-only copy has `link`. The
    remote totals are left unknown.
    """
    mode = diskless_mode(described.configs)
    replicas = max((len(info.replicas) for info in described.partitions), default=0)
    # A coordinated topic has no replicas, so it shows the factor that its configs declare.
    declared = declared_factor(described.configs) if mode == "coordinator" else None
    linked = link_of(described.configs)
    return {
        "topic": described.name,
        "topic_id": str(described.topic_id),
        "partition_count": len(described.partitions),
        "replication_factor": declared or replicas,
        "leaderless_partitions": sum(partition.leader < 0 for partition in described.partitions),
        "topic_kind": kind_of(described.configs).value,
        "tiered": described.configs.get(REMOTE_STORAGE_ENABLE, "false").lower() == "true",
        **({"diskless_mode": mode} if mode else {}),
        **({"link": linked.link} if linked else {}),
        "configs": dict(sorted(operator_configs(described.configs).items())),
        "remote_segments": None,
        "remote_bytes": None,
    }


def kafka_fields(kafka_cluster_id: str | None) -> Document:
    """The fields that mark a row as Apache Kafka's. A row of the broker nodes has none."""
    if kafka_cluster_id is None:
        return {}
    return {"apache_kafka": True, "cluster_id": kafka_cluster_id or None}


def topic_partition(described: PartitionInfo) -> Document:
    """Replicas and leadership of a partition."""
    return {
        "partition": described.partition,
        "leader": _or_none(described.leader),
        "leader_epoch": described.leader_epoch,
        "replicas": list(described.replicas),
        "isr": list(described.isr),
        "remote_segments": None,
        "remote_bytes": None,
    }


def topic_outcome(result: TopicResult) -> Document:
    """The result for one topic of a request."""
    return {
        "topic": result.name,
        "topic_id": result.topic_id and str(result.topic_id),
        "error_reason": result.reason and result.reason.value,
        "error": result.message,
    }


def partition_state(state: manager_pb2.PartitionState, manager: str) -> Document:
    """A partition's state in its manager, including its offsets."""
    where = state.topic_id_partition
    tasks = [task_state(task) for task in state.tasks]
    failing = [task for task in tasks if task["last_error_reason"] is not None]
    return {
        "topic": where.topic,
        "topic_id": where.topic_id,
        "partition": where.partition,
        "manager": manager,
        "leader": state.leader,
        "leader_broker_id": state.leader_broker_id,
        "leader_epoch": state.leader_epoch,
        "paused": state.paused,
        "pauses": [task_pause(task_pause_from_pb(pause)) for pause in state.pauses],
        "log_start_offset": state.log_start_offset,
        "local_log_start_offset": state.local_log_start_offset,
        "highest_remote_offset": _or_none(state.highest_remote_offset),
        "last_stable_offset": state.last_stable_offset,
        "log_end_offset": state.log_end_offset,
        "copy_lag_bytes": state.copy_lag_bytes,
        "copy_lag_segments": state.copy_lag_segments,
        "copy_lag_ms": state.copy_lag_ms,
        "copied_segments": state.copied_segments,
        "copied_bytes": state.copied_bytes,
        "deleted_segments": state.deleted_segments,
        "next_run_in_ms": min((task["next_run_in_ms"] for task in tasks), default=None),
        "last_error_reason": failing[0]["last_error_reason"] if failing else None,
        "last_error": failing[0]["last_error"] if failing else None,
        "tasks": tasks,
    }


def task_pause(pause: TaskPause) -> Document:
    """Returns the row of a pause of the manager's tasks. Without a partition, it covers the topic."""
    where = None if isinstance(pause.target, str) else pause.target  # A string is a topic name.
    return {
        "topic": pause.topic,
        "partition": where and where.partition,
        "topic_id": where and str(where.topic_id),
        "since_ms": pause.since_ms,
        "paused_by": pause.paused_by or None,
        "reason": pause.reason or None,
    }


def task_state(task: manager_pb2.TaskState) -> Document:
    """One task of a partition."""
    return {
        "task": task_name(task.type),
        "running": task.running,
        "next_run_in_ms": task.next_run_in_ms,
        "since_success_ms": _or_none(task.since_success_ms),
        "runs": task.runs,
        "consecutive_failures": task.consecutive_failures,
        "last_error_reason": task.last_error_reason or None,
        "last_error": task.last_error or None,
    }


def task_action(action: manager_pb2.TaskAction) -> Document:
    """Returns the row of an action that a manager's task took on a segment, or of its finding."""
    return {
        "action": action.action,
        "reason": action.reason,
        "remedy": action.remedy or None,
        "healed": action.healed,
        "detail": action.detail or None,
        **segment(segment_metadata_from_pb(action.segment)),
    }


def task_name(task_type: int) -> str:
    """Returns `copy` for TASK_TYPE_COPY and so on, or the number of a type that this version does not know."""
    return enum_name(manager_pb2.TaskType, task_type, "TASK_TYPE_").lower()


@cache
def enum_name(enum: Any, number: int, prefix: str) -> str:
    """Name of a protobuf enum value without its prefix, or its number if unknown."""
    known = dict(zip(enum.values(), enum.keys(), strict=True))
    return str(known.get(number, number)).removeprefix(prefix)


def _or_none(value: int) -> int | None:
    return None if value < 0 else value
