"""The sizes of replicas, as their brokers report them."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from aquifer.broker.v1 import broker_log_service_pb2 as broker_pb2
from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.config.topic import diskless_mode
from aquifer_core.errors import AquiferError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session

Replica: TypeAlias = tuple[str, int, int]
"""Topic, partition and broker id."""

# Each description lists the log's leader epochs, and a response is limited to 4 MiB.
_LOGS_PER_CALL = 500


async def read_log_sizes(
    session: Session, snapshot: pb.ClusterSnapshot, replicas: Iterable[Replica]
) -> dict[Replica, int]:
    """Bytes of the local logs. Those of diskless topics count as 0, since they hold only coordinates.

    A replica is left out if its size is unknown: its broker does not answer, or runs without remote
    storage and so has no log service.
    """
    topics = {topic.name: topic for topic in snapshot.topics}
    sizes: dict[Replica, int] = {}
    asked: defaultdict[int, list[TopicIdPartition]] = defaultdict(list)
    for name, number, broker_id in replicas:
        if diskless_mode(topics[name].configs):
            sizes[name, number, broker_id] = 0
        else:
            topic_id = topics[name].topic_id
            asked[broker_id].append(
                TopicIdPartition(topic_id=topic_id, topic=name, partition=number)
            )
    for found in await in_parallel(
        _sizes_on(session, broker, asked[broker.broker_id])
        for broker in snapshot.brokers
        if broker.alive and broker.broker_log_address
    ):
        sizes |= found
    return sizes


async def _sizes_on(
    session: Session, broker: pb.Broker, partitions: Sequence[TopicIdPartition]
) -> dict[Replica, int]:
    sizes = {}
    for start in range(0, len(partitions), _LOGS_PER_CALL):
        peer, batch = session.broker(broker.broker_log_address), partitions[start:][:_LOGS_PER_CALL]
        logs = [broker_pb2.DescribeLog(topic_id_partition=log) for log in batch]
        try:
            answer = await peer.describe_logs.without_retry()(logs=logs)
        except AquiferError:
            break
        for where, log in zip(batch, answer.logs, strict=True):
            if not log.missing:
                sizes[where.topic, where.partition, broker.broker_id] = log.local_bytes
    return sizes


def total_size(sizes: Iterable[int | None]) -> int | None:
    """The sum; None if one of them is unknown."""
    total = 0
    for size in sizes:
        if size is None:
            return None
        total += size
    return total
