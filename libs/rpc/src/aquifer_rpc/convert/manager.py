"""Converts the values that brokers and the manager share to and from `aquifer.manager.v1` messages."""

from dataclasses import asdict

from aquifer.common.v1 import partition_pb2 as common
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.remote_log.partition_role import PartitionRole, RewriteConfig, TopicConfig

from aquifer_rpc.convert.field import required
from aquifer_rpc.convert.partition import tip_from_pb, tip_to_pb
from aquifer_rpc.convert.segment import segment_metadata_from_pb, segment_metadata_to_pb


def topic_config_to_pb(config: TopicConfig) -> common.TopicConfig:
    return common.TopicConfig(
        remote_storage_enable=config.remote_storage_enable,
        retention_ms=config.retention_ms,
        retention_bytes=config.retention_bytes,
        local_retention_ms=config.local_retention_ms,
        local_retention_bytes=config.local_retention_bytes,
        remote_log_copy_disable=config.remote_log_copy_disable,
        remote_log_retention_minutes=config.remote_log_retention_minutes,
        remote_log_retention_bytes=config.remote_log_retention_bytes,
        expiration_paused=config.expiration_paused,
        rewrite=None if config.rewrite is None else common.RewriteConfig(**asdict(config.rewrite)),
        is_linked=config.is_linked,
    )


def topic_config_from_pb(config: common.TopicConfig) -> TopicConfig:
    has_minutes = config.HasField("remote_log_retention_minutes")
    has_bytes = config.HasField("remote_log_retention_bytes")
    return TopicConfig(
        remote_storage_enable=config.remote_storage_enable,
        retention_ms=config.retention_ms,
        retention_bytes=config.retention_bytes,
        local_retention_ms=config.local_retention_ms,
        local_retention_bytes=config.local_retention_bytes,
        remote_log_copy_disable=config.remote_log_copy_disable,
        expiration_paused=config.expiration_paused,
        is_linked=config.is_linked,
        remote_log_retention_minutes=config.remote_log_retention_minutes if has_minutes else None,
        remote_log_retention_bytes=config.remote_log_retention_bytes if has_bytes else None,
        rewrite=_rewrite_config_from_pb(config.rewrite) if config.HasField("rewrite") else None,
    )


def _rewrite_config_from_pb(config: common.RewriteConfig) -> RewriteConfig:
    return RewriteConfig(
        segment_bytes=config.segment_bytes,
        index_interval_bytes=config.index_interval_bytes,
        file_delete_delay_ms=config.file_delete_delay_ms,
        compact=config.compact,
        delete_retention_ms=config.delete_retention_ms,
        min_cleanable_dirty_ratio=config.min_cleanable_dirty_ratio,
        min_compaction_lag_ms=config.min_compaction_lag_ms,
        max_compaction_lag_ms=config.max_compaction_lag_ms,
    )


def role_to_pb(role: PartitionRole) -> pb.LeaderPartition:
    """Converts a broker's role for a partition.

    The message has no `is_leader`, because requests list leaders and followers separately.
    """
    return pb.LeaderPartition(
        topic_id_partition=tip_to_pb(role.topic_id_partition),
        leader_epoch=role.leader_epoch,
        config=topic_config_to_pb(role.config),
    )


def role_from_pb(message: pb.LeaderPartition, field: str, *, is_leader: bool) -> PartitionRole:
    tip = required(message, "topic_id_partition", message.topic_id_partition, field)
    config = required(message, "config", message.config, field)
    return PartitionRole(
        topic_id_partition=tip_from_pb(tip, f"{field}.topic_id_partition"),
        leader_epoch=message.leader_epoch,
        config=topic_config_from_pb(config),
        is_leader=is_leader,
    )


def fetch_plan_to_pb(plan: FetchPlan) -> pb.FetchPlan:
    message = pb.FetchPlan(
        fetch_offset=plan.fetch_offset,
        max_bytes=plan.max_bytes,
        aborted_transactions=[
            common.AbortedTransaction(
                producer_id=entry.producer_id,
                first_offset=entry.first_offset,
                last_offset=entry.last_offset,
            )
            for entry in plan.aborted
        ],
        reusable=plan.reusable,
        following=map(segment_metadata_to_pb, plan.following),
    )
    if plan.segment is not None:
        message.segment.CopyFrom(segment_metadata_to_pb(plan.segment))
    if plan.next_segment is not None:
        message.next_segment.CopyFrom(segment_metadata_to_pb(plan.next_segment))
    return message


def fetch_plan_from_pb(plan: pb.FetchPlan) -> FetchPlan:
    return FetchPlan(
        segment=segment_metadata_from_pb(plan.segment) if plan.HasField("segment") else None,
        fetch_offset=plan.fetch_offset,
        max_bytes=plan.max_bytes,
        aborted=tuple(
            AbortedTransaction(
                producer_id=aborted.producer_id,
                first_offset=aborted.first_offset,
                last_offset=aborted.last_offset,
                last_stable_offset=-1,  # The message does not carry it.
            )
            for aborted in plan.aborted_transactions
        ),
        next_segment=(
            segment_metadata_from_pb(plan.next_segment, "next_segment")
            if plan.HasField("next_segment")
            else None
        ),
        reusable=plan.reusable,
        following=tuple(map(segment_metadata_from_pb, plan.following)),
    )
