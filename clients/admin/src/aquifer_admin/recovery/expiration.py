"""Previews and resumes the expiration of topics that a recovery has paused."""

from aquifer.broker.v1 import broker_log_service_pb2 as broker_pb2
from aquifer.broker.v1.broker_log_service_pb2_grpc import BrokerLogServiceStub
from aquifer.common.v1 import partition_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.errors import AquiferError, UnavailableError

from aquifer_admin.cluster.managed import find_manager
from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Role, Session


def is_paused(topic: cluster_pb2.Topic) -> bool:
    """Whether the topic's expiration awaits confirmation."""
    return _is_true(topic, EXPIRATION_PAUSED)


async def preview(
    session: Session,
    snapshot: cluster_pb2.ClusterSnapshot,
    topic: cluster_pb2.Topic,
    partition: cluster_pb2.Partition,
) -> Document:
    """Asks the leader and its manager what they would delete now. A failure is returned as `error`."""
    tip = partition_pb2.TopicIdPartition(
        topic_id=topic.topic_id, topic=topic.name, partition=partition.partition
    )
    row: Document = {"topic": topic.name, "partition": partition.partition, "error": None}
    row |= dict.fromkeys(("retention_ms", "retention_bytes", "segments", "bytes", "end_offset"))
    addresses = {each.broker_id: each.broker_log_address for each in snapshot.brokers}
    try:
        local = await _local_preview(session, addresses.get(partition.leader), tip)
        remote = []
        if _is_true(topic, "remote.storage.enable"):
            manager, _ = await find_manager(session, tip)
            request = manager_pb2.RunTaskRequest(
                topic_id_partition=tip, type=manager_pb2.TASK_TYPE_EXPIRATION, dry_run=True
            )
            run = await manager.ask(RemoteLogManagerServiceStub(manager.channel).RunTask, request)
            remote = [each.segment for each in run.actions]
    except AquiferError as error:
        return row | {"error": error.message}
    ends = [each.end_offset for each in remote] + ([local.end_offset] if local.segments else [])
    return row | {
        "retention_ms": local.retention_ms,
        "retention_bytes": local.retention_bytes,
        "segments": local.segments + len(remote),
        "bytes": local.size_bytes + sum(each.segment_size_bytes for each in remote),
        "end_offset": max(ends, default=None),
    }


async def resume(session: Session, topic: str) -> None:
    """Resumes a topic's expiration. Idempotent."""
    peer = session.peer(Role.METADATA)
    change = cluster_pb2.ConfigChange(
        key=EXPIRATION_PAUSED, operation=cluster_pb2.CONFIG_OPERATION_DELETE
    )
    request = cluster_pb2.AlterConfigsRequest(
        resource_type=cluster_pb2.CONFIG_RESOURCE_TYPE_TOPIC, resource_name=topic, changes=[change]
    )
    await peer.ask(ClusterMetadataServiceStub(peer.channel).AlterConfigs, request)


async def _local_preview(
    session: Session, address: str | None, tip: partition_pb2.TopicIdPartition
) -> broker_pb2.RetentionPreview:
    if not address:
        raise UnavailableError("no leader with remote storage enabled; see `aquifer status`")
    broker = session.broker(address)
    request = broker_pb2.DescribeLogsRequest(
        logs=[broker_pb2.DescribeLog(topic_id_partition=tip, preview_retention=True)]
    )
    response = await broker.ask(BrokerLogServiceStub(broker.channel).DescribeLogs, request)
    if not response.logs[0].HasField("retention_preview"):
        raise UnavailableError("the leader has not loaded the log yet; retry")
    return response.logs[0].retention_preview


def _is_true(topic: cluster_pb2.Topic, key: str) -> bool:
    return topic.configs.get(key, "").strip().lower() == "true"
