"""Converts `aquifer_core.cluster_metadata.topology` values to and from ClusterMetadataService messages."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from sys import intern

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.offset_expiry import DueOffsets
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    ClusterUpdate,
    ConfigChange,
    ConfigOperation,
    Coordination,
    Endpoint,
    GroupOffset,
    IsrChange,
    LogEnd,
    NewPartitions,
    NewTopic,
    PartitionInfo,
    PartitionResult,
    ReplicaReport,
    TopicInfo,
    TopicPartition,
    TopicResult,
)
from aquifer_core.cluster_metadata.trash import TrashRules
from aquifer_core.errors import AquiferError, ErrorReason, InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.escaping import shortened
from aquifer_core.upgrade import previous_release

from aquifer_rpc.convert import uuid_from_pb
from aquifer_rpc.convert.health import gap_from_pb, gap_to_pb

_OPERATIONS = {
    ConfigOperation.SET: pb.CONFIG_OPERATION_SET,
    ConfigOperation.DELETE: pb.CONFIG_OPERATION_DELETE,
    ConfigOperation.APPEND: pb.CONFIG_OPERATION_APPEND,
    ConfigOperation.SUBTRACT: pb.CONFIG_OPERATION_SUBTRACT,
}
_OPERATIONS_FROM_PB = {number: operation for operation, number in _OPERATIONS.items()}


def broker_to_pb(broker: BrokerInfo) -> pb.Broker:
    return pb.Broker(
        broker_id=broker.broker_id,
        incarnation=broker.incarnation,
        broker_epoch=broker.broker_epoch,
        endpoints=[
            pb.Endpoint(listener=endpoint.listener, host=endpoint.host, port=endpoint.port)
            for endpoint in broker.endpoints
        ],
        rack=broker.rack,
        broker_log_address=broker.broker_log_address,
        alive=broker.alive,
        log_dirs=broker.log_dirs,
        # The level travels among the features, because the previous release would drop a new field.
        features=previous_release.with_level(broker.features, broker.level),
        previous_broker_epoch=None
        if broker.previous_broker_epoch < 0
        else broker.previous_broker_epoch,
    )


def broker_from_pb(message: pb.Broker) -> BrokerInfo:
    features, level = previous_release.split_level(message.features)
    return BrokerInfo(
        broker_id=message.broker_id,
        incarnation=message.incarnation,
        broker_epoch=message.broker_epoch,
        endpoints=tuple(
            Endpoint(listener=endpoint.listener, host=endpoint.host, port=endpoint.port)
            for endpoint in message.endpoints
        ),
        rack=message.rack,
        broker_log_address=message.broker_log_address,
        alive=message.alive,
        log_dirs=tuple(message.log_dirs),
        features=features,
        level=level,
        previous_broker_epoch=message.previous_broker_epoch or -1,  # An absent field reads as 0.
    )


def partition_to_pb(value: PartitionInfo) -> pb.Partition:
    return pb.Partition(
        partition=value.partition,
        replicas=value.replicas,
        isr=value.isr,
        leader=value.leader,
        leader_epoch=value.leader_epoch,
        partition_epoch=value.partition_epoch,
        target_replicas=value.target_replicas,
        original_replicas=value.original_replicas,
        offline_replicas=value.offline_replicas,
        last_known_isr=value.last_known_isr,
        log_ends={broker_id: pb.LogEnd(**asdict(end)) for broker_id, end in value.log_ends.items()},
        leader_recovering=value.leader_recovering,
        shard=value.shard,
        directories=value.directories or None,
        missing_replicas=value.missing_replicas or None,
        min_resume_offset=value.min_resume_offset,
    )


def partition_from_pb(message: pb.Partition) -> PartitionInfo:
    """Converts a partition, in a way that is tuned for speed.

    Repeated fields are sliced, which is much quicker than their iterator, and empty maps are not
    iterated. The ids of log directories are interned, because many partitions share each one.
    """
    log_ends, directories, missing = message.log_ends, message.directories, message.missing_replicas
    return PartitionInfo(
        partition=message.partition,
        replicas=tuple(message.replicas[:]),
        isr=tuple(message.isr[:]),
        leader=message.leader,
        leader_epoch=message.leader_epoch,
        partition_epoch=message.partition_epoch,
        target_replicas=tuple(message.target_replicas[:]),
        original_replicas=tuple(message.original_replicas[:]),
        offline_replicas=tuple(message.offline_replicas[:]),
        last_known_isr=tuple(message.last_known_isr[:]),
        log_ends={broker_id: _log_end(end) for broker_id, end in log_ends.items()}
        if log_ends
        else {},
        leader_recovering=message.leader_recovering,
        shard=message.shard,
        directories={broker_id: intern(directories[broker_id]) for broker_id in directories}
        if directories
        else {},
        missing_replicas=dict(missing) if missing else {},
        min_resume_offset=message.min_resume_offset,
    )


def partition_result_to_pb(value: PartitionResult) -> pb.PartitionResult:
    return pb.PartitionResult(
        partition=None if value.partition is None else partition_to_pb(value.partition),
        error_reason="" if value.error is None else value.error.reason,
        error_message="" if value.error is None else value.error.message,
        changed=value.changed,
    )


def partition_result_from_pb(message: pb.PartitionResult) -> PartitionResult:
    """Converts the result for one partition. Its error is a plain `AquiferError` with the reason."""
    reason = _reason(message.error_reason)
    return PartitionResult(
        partition=partition_from_pb(message.partition) if message.HasField("partition") else None,
        error=None if reason is None else AquiferError(message.error_message, reason=reason),
        changed=message.changed,
    )


def replica_report_to_pb(value: ReplicaReport) -> pb.ReplicaReport:
    return pb.ReplicaReport(
        topic_id=str(value.topic_id),
        partition=value.partition,
        leader_epoch=value.leader_epoch,
        partition_epoch=value.partition_epoch,
        offline=value.offline,
        log_end=None if value.log_end is None else pb.LogEnd(**asdict(value.log_end)),
        committed_without_last_known_isr=value.committed_without_last_known_isr,
        resume_offset=value.resume_offset,
        skipped_offsets=value.skipped_offsets,
        directory=value.directory,
        is_missing=value.is_missing,
        is_flushed=value.is_flushed,
        is_erased=value.is_erased,
        high_watermark=value.high_watermark,
    )


def replica_report_from_pb(message: pb.ReplicaReport) -> ReplicaReport:
    return ReplicaReport(
        topic_id=uuid_from_pb(message.topic_id, "topic_id"),
        partition=message.partition,
        leader_epoch=message.leader_epoch,
        partition_epoch=message.partition_epoch,
        offline=message.offline,
        log_end=_log_end(message.log_end) if message.HasField("log_end") else None,
        committed_without_last_known_isr=message.committed_without_last_known_isr,
        resume_offset=message.resume_offset if message.HasField("resume_offset") else None,
        # The directory's id is parsed only to validate it. An empty one stays empty.
        directory=message.directory and str(uuid_from_pb(message.directory, "directory")),
        skipped_offsets=message.skipped_offsets,
        is_missing=message.is_missing,
        is_flushed=message.is_flushed,
        is_erased=message.is_erased,
        high_watermark=message.high_watermark,
    )


def topic_to_pb(value: TopicInfo) -> pb.Topic:
    return pb.Topic(
        topic_id=_id_to_pb(value.topic_id),
        name=value.name,
        partitions=[partition_to_pb(partition) for partition in value.partitions],
        configs=value.configs,
        gaps=map(gap_to_pb, value.gaps),
        is_hidden=value.is_hidden,
    )


def topic_from_pb(message: pb.Topic) -> TopicInfo:
    """Converts a topic, and sorts its partitions by number."""
    return TopicInfo(
        # A topic that was only validated has no id.
        topic_id=KafkaUuid.parse(message.topic_id) if message.topic_id else KafkaUuid.ZERO,
        name=message.name,
        partitions=tuple(
            partition_from_pb(partition)
            for partition in sorted(message.partitions, key=lambda partition: partition.partition)
        ),
        configs=dict(message.configs),
        gaps=tuple(map(gap_from_pb, message.gaps)),
        is_hidden=message.is_hidden,
    )


def update_from_pb(
    message: pb.WatchClusterMetadataResponse, topics: Sequence[TopicInfo] | None = None
) -> ClusterUpdate:
    """Converts one change of the cluster metadata watch. A heartbeat is an empty delta.

    `topics` are the message's topics, if the caller has converted them already. A partial topic
    lists only the partitions that changed, so it goes into `changed_partitions`.
    """
    is_snapshot = message.HasField("snapshot")
    content = message.snapshot if is_snapshot else message.delta
    converted = map(topic_from_pb, content.topics) if topics is None else topics
    whole_topics: list[TopicInfo] = []
    changed_partitions, trash_rules = {}, message.trash_rules
    for topic_message, topic in zip(content.topics, converted, strict=True):
        if topic_message.is_partial:
            changed_partitions[topic.topic_id] = topic.partitions
        else:
            whole_topics.append(topic)
    update = ClusterUpdate(
        version=message.version,
        is_snapshot=is_snapshot,
        cluster_id=message.snapshot.cluster_id if is_snapshot else None,
        brokers=tuple(map(broker_from_pb, content.brokers)),
        trash=TrashRules(grace_ms=trash_rules.grace_ms, final_topics=trash_rules.final_topics)
        if message.HasField("trash_rules")
        else None,
        changed_partitions=changed_partitions,
        removed_broker_ids=tuple(message.delta.removed_broker_ids),
        deleted_topic_ids=tuple(map(KafkaUuid.parse, message.delta.deleted_topic_ids)),
        broker_configs={
            key: dict(overrides.configs) for key, overrides in content.broker_configs.items()
        },
        wal_epoch=message.wal_epoch,
        wal_floor=message.wal_floor if message.HasField("wal_floor") else -1,
        removed_broker_epoch=content.removed_broker_epoch,
        defaults=tuple(map(default_from_pb, content.defaults)),
    )
    # This divides the topics into the visible ones and those in the trash.
    return update.with_hosted(whole_topics)


def default_from_pb(message: pb.ClusterDefault) -> ClusterDefault:
    return ClusterDefault(
        key=message.key,
        value=message.value,
        dispute=message.dispute,
        is_changing=message.is_changing,
    )


def new_topic_to_pb(topic: NewTopic) -> pb.NewTopic:
    return pb.NewTopic(
        name=topic.name,
        num_partitions=topic.num_partitions,
        replication_factor=topic.replication_factor,
        assignments=_assignments_to_pb(topic.assignments),
        configs=topic.configs,
        topic_id=_id_to_pb(topic.topic_id) or None,
        from_trash=topic.from_trash,
    )


def new_topic_from_pb(message: pb.NewTopic) -> NewTopic:
    """Converts a topic to create. An absent partition count or replication factor means the default."""
    return NewTopic(
        name=message.name,
        num_partitions=message.num_partitions,
        replication_factor=message.replication_factor,
        assignments=_assignments_from_pb(message.assignments),
        configs=dict(message.configs),
        topic_id=(
            uuid_from_pb(message.topic_id, "topic_id") if message.HasField("topic_id") else None
        ),
        from_trash=message.from_trash,
    )


def new_partitions_to_pb(topic: NewPartitions) -> pb.NewPartitions:
    return pb.NewPartitions(
        name=topic.name,
        total_count=topic.total_count,
        assignments=_assignments_to_pb(topic.assignments),
    )


def new_partitions_from_pb(message: pb.NewPartitions) -> NewPartitions:
    return NewPartitions(
        name=message.name,
        total_count=message.total_count,
        assignments=_assignments_from_pb(message.assignments),
    )


def topic_result_to_pb(value: TopicResult) -> pb.TopicResult:
    return pb.TopicResult(
        name=value.name,
        topic_id=_id_to_pb(value.topic_id),
        error_reason=value.reason or "",
        error_message=value.message or "",
        topic=None if value.topic is None else topic_to_pb(value.topic),
    )


def topic_result_from_pb(message: pb.TopicResult) -> TopicResult:
    """Converts the result for one topic. A reason that this version does not know becomes INTERNAL."""
    return TopicResult(
        name=message.name,
        topic_id=KafkaUuid.parse(message.topic_id) if message.topic_id else None,
        reason=_reason(message.error_reason),
        message=message.error_message or None,
        topic=topic_from_pb(message.topic) if message.HasField("topic") else None,
    )


def config_change_to_pb(change: ConfigChange) -> pb.ConfigChange:
    return pb.ConfigChange(
        key=change.key, value=change.value, operation=_OPERATIONS[change.operation]
    )


def config_change_from_pb(message: pb.ConfigChange) -> ConfigChange:
    operation = _OPERATIONS_FROM_PB.get(message.operation)
    if operation is None:
        raise InvalidRequestError(f"operation of {shortened(message.key)!r} is missing")
    value = message.value if message.HasField("value") else None
    return ConfigChange(key=message.key, value=value, operation=operation)


def isr_change_to_pb(value: IsrChange) -> pb.AlterPartitionRequest:
    return pb.AlterPartitionRequest(
        topic_id=str(value.topic_id),
        partition=value.partition,
        broker_id=value.broker_id,
        leader_epoch=value.leader_epoch,
        partition_epoch=value.partition_epoch,
        isr=value.isr,
        broker_epochs=value.broker_epochs,
    )


def isr_change_from_pb(message: pb.AlterPartitionRequest) -> IsrChange:
    return IsrChange(
        topic_id=uuid_from_pb(message.topic_id, "topic_id"),
        partition=message.partition,
        broker_id=message.broker_id,
        leader_epoch=message.leader_epoch,
        partition_epoch=message.partition_epoch,
        isr=tuple(message.isr),
        broker_epochs=dict(message.broker_epochs),
    )


def topic_partitions_from_pb(messages: Iterable[pb.TopicPartition]) -> tuple[TopicPartition, ...]:
    return tuple(
        TopicPartition(topic=message.topic, partition=message.partition) for message in messages
    )


def group_offset_to_pb(offset: GroupOffset) -> pb.GroupOffset:
    return pb.GroupOffset(
        topic=offset.topic,
        partition=offset.partition,
        offset=offset.offset,
        leader_epoch=offset.leader_epoch,
        metadata=offset.metadata,
        commit_timestamp_ms=offset.commit_timestamp_ms,
        retention_ms=offset.retention_ms,
        topic_id=offset.topic_id.raw if offset.topic_id else b"",
    )


def group_offset_from_pb(message: pb.GroupOffset) -> GroupOffset:
    return GroupOffset(
        topic=message.topic,
        partition=message.partition,
        offset=message.offset,
        leader_epoch=message.leader_epoch,
        metadata=message.metadata,
        commit_timestamp_ms=message.commit_timestamp_ms,
        retention_ms=message.retention_ms if message.HasField("retention_ms") else None,
        topic_id=KafkaUuid(message.topic_id) if message.topic_id else None,
    )


def due_offsets_to_pb(due: DueOffsets) -> pb.DueOffsets:
    return pb.DueOffsets(
        group_id=due.group_id,
        topic=due.topic,
        by_default_retention=due.by_default_retention,
        by_own_retention=due.by_own_retention,
        needs_upkeep=due.needs_upkeep,
    )


def due_offsets_from_pb(message: pb.DueOffsets) -> DueOffsets:
    return DueOffsets(
        group_id=message.group_id,
        topic=message.topic,
        by_default_retention=message.by_default_retention,
        by_own_retention=message.by_own_retention,
        needs_upkeep=message.needs_upkeep,
    )


def coordination_to_pb(coordination: Coordination) -> pb.GroupCoordinator:
    return pb.GroupCoordinator(
        broker_id=coordination.broker_id,
        broker_epoch=coordination.broker_epoch,
        cluster_version=coordination.cluster_version,
    )


def coordination_from_pb(
    request: pb.CommitOffsetsRequest | pb.DeleteOffsetsRequest | pb.ExpireOffsetsRequest,
) -> Coordination | None:
    """Returns the group coordinator that sends a write of offsets, or None if the write is unfenced."""
    return coordination_of(request.coordinator) if request.HasField("coordinator") else None


def coordination_of(message: pb.GroupCoordinator) -> Coordination:
    """Converts the identity by which a group or transaction coordinator's write is fenced."""
    return Coordination(
        broker_id=message.broker_id,
        broker_epoch=message.broker_epoch,
        cluster_version=message.cluster_version,
    )


def _assignments_from_pb(messages: Iterable[pb.ReplicaAssignment]) -> dict[int, tuple[int, ...]]:
    return {message.partition: tuple(message.replicas) for message in messages}


def _id_to_pb(topic_id: KafkaUuid | None) -> str:
    return "" if topic_id is None or topic_id == KafkaUuid.ZERO else str(topic_id)


def _assignments_to_pb(assignments: Mapping[int, tuple[int, ...]]) -> list[pb.ReplicaAssignment]:
    return [
        pb.ReplicaAssignment(partition=partition, replicas=replicas)
        for partition, replicas in sorted(assignments.items())
    ]


def _log_end(message: pb.LogEnd) -> LogEnd:
    return LogEnd(
        leader_epoch=message.leader_epoch, offset=message.offset, synced_epoch=message.synced_epoch
    )


def _reason(name: str) -> ErrorReason | None:
    return ErrorReason.__members__.get(name, ErrorReason.INTERNAL) if name else None
