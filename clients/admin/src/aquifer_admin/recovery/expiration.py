"""Previews and resumes the expiration of topics that a recovery has paused."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from aquifer.broker.v1 import broker_log_service_pb2 as broker_pb2
from aquifer.common.v1 import partition_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID

from aquifer_admin.cluster.lookup import in_parallel, is_expiration_paused, topic_in
from aquifer_admin.cluster.managed import find_manager
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Expiring:
    """What retention would delete from a partition now, through `end_offset`. With an `error`, nothing is known."""

    topic: str
    partition: int
    error: str | None = None
    retention_ms: int | None = None
    retention_bytes: int | None = None
    segments: int | None = None
    bytes: int | None = None
    end_offset: int | None = None
    records: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmation:
    """The result of `confirm`. `partitions` previews the paused topics, and `frees_wal_files` says that one of them is coordinated."""

    paused: Sequence[str]
    resumed: Sequence[str]
    partitions: Sequence[Expiring]
    frees_wal_files: bool = False


async def confirm(
    session: Session, topic: str | None, *, write: bool, ask: Callable[[str], None] | None = None
) -> Confirmation:
    """Previews the paused topics, or one. With `write`, resumes those whose partitions could all be previewed.

    Args:
        ask: Is called with a warning before records are deleted, and raises to prevent the deletion.
    """
    snapshot = await session.metadata.snapshot()
    named = snapshot.topics if topic is None else [topic_in(snapshot, topic)]
    paused = [candidate for candidate in named if is_expiration_paused(candidate)]
    partitions = await in_parallel(
        _preview(session, snapshot, paused_topic, partition)
        for paused_topic in paused
        for partition in paused_topic.partitions
    )
    failed = {partition.topic for partition in partitions if partition.error}
    resumed = [info.name for info in paused if write and info.name not in failed]
    losing = [
        partition for partition in partitions if partition.topic in resumed and partition.records
    ]
    if ask and losing:
        records, topics = (
            sum(partition.records or 0 for partition in losing),
            {partition.topic for partition in losing},
        )
        ask(
            f"Retention deletes {counted(records, 'record')} of {counted(len(topics), 'topic')} now, such as {min(topics)}."
        )
    for name in resumed:
        await resume(session, name)
    return Confirmation(
        paused=[info.name for info in paused],
        resumed=resumed,
        partitions=partitions,
        frees_wal_files=any(is_coordinated(info.configs) for info in paused),
    )


async def _preview(
    session: Session,
    snapshot: cluster_pb2.ClusterSnapshot,
    topic: cluster_pb2.Topic,
    partition: cluster_pb2.Partition,
) -> Expiring:
    """Asks the leader and its manager what they would delete now. A failure is returned as `error`."""
    tip = partition_pb2.TopicIdPartition(
        topic_id=topic.topic_id, topic=topic.name, partition=partition.partition
    )
    addresses = {broker.broker_id: broker.broker_log_address for broker in snapshot.brokers}
    try:
        log = await _local_preview(session, addresses.get(partition.leader), tip)
        remote = []
        if topic.configs.get("remote.storage.enable", "").strip().lower() == "true":
            manager, _ = await find_manager(session, tip)
            run = await manager.preview_task(
                topic_id_partition=tip, type=manager_pb2.TASK_TYPE_EXPIRATION
            )
            # A replaced segment goes only once its records are seen in others, so retention takes nothing with it.
            remote = [
                action.segment
                for action in run.actions
                if action.segment.broker_id != REPLACED_BROKER_ID
            ]
    except AquiferError as error:
        return Expiring(topic=topic.name, partition=partition.partition, error=error.message)
    local = log.retention_preview
    ends = [segment.end_offset for segment in remote] + (
        [local.end_offset] if local.segments else []
    )
    return Expiring(
        topic=topic.name,
        partition=partition.partition,
        retention_ms=local.retention_ms,
        retention_bytes=local.retention_bytes,
        segments=local.segments + len(remote),
        bytes=local.size_bytes + sum(segment.segment_size_bytes for segment in remote),
        end_offset=max(ends, default=None),
        records=max(0, max(ends, default=-1) + 1 - log.log_start_offset),
    )


async def resume(session: Session, topic: str) -> None:
    """Resumes a topic's expiration. Idempotent."""
    change = cluster_pb2.ConfigChange(
        key=EXPIRATION_PAUSED, operation=cluster_pb2.CONFIG_OPERATION_DELETE
    )
    await session.metadata.alter_configs(
        resource_type=cluster_pb2.CONFIG_RESOURCE_TYPE_TOPIC, resource_name=topic, changes=[change]
    )


async def _local_preview(
    session: Session, address: str | None, tip: partition_pb2.TopicIdPartition
) -> broker_pb2.LogDescription:
    if not address:
        raise UnavailableError("no leader with remote storage enabled; see `aquifer status`")
    response = await session.broker(address).describe_logs(
        logs=[broker_pb2.DescribeLog(topic_id_partition=tip, preview_retention=True)]
    )
    if not response.logs[0].HasField("retention_preview"):
        raise UnavailableError("the leader has not loaded the log yet; retry")
    return response.logs[0]
