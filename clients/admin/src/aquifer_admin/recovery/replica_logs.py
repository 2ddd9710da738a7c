"""Asks the brokers what their logs hold, before a recovery decides about remote segments."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import DescribeLog, LogDescription
from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.metadata.v1.cluster_metadata_service_pb2 import ClusterSnapshot, Topic
from aquifer_core.errors import AquiferError
from aquifer_core.leader_epoch import LeaderEpochEntry

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session

_LOGS_PER_REQUEST: Final = 200

Lineages = Mapping[tuple[str, int], Sequence[LeaderEpochEntry]]
"""The leader's epochs with their start offsets, by topic id and partition."""
ReadLineages = Callable[[Sequence[TopicIdPartition]], Awaitable[Lineages]]


async def read_lineages(session: Session, partitions: Sequence[TopicIdPartition]) -> Lineages:
    """The leader epochs of the partitions whose leaders answer."""
    snapshot = await session.metadata.snapshot()
    leaders = {
        (topic.topic_id, partition.partition): partition.leader
        for topic in snapshot.topics
        for partition in topic.partitions
    }
    asked = ((leaders.get((where.topic_id, where.partition), -1), where) for where in partitions)
    return {
        (log.topic_id_partition.topic_id, log.topic_id_partition.partition): [
            LeaderEpochEntry(entry.epoch, entry.start_offset) for entry in log.leader_epochs
        ]
        for _, log in await _describe(session, snapshot, asked)
    }


async def only_on_followers(
    session: Session,
    snapshot: ClusterSnapshot,
    topic: Topic,
    partitions: Sequence[TopicIdPartition],
) -> list[tuple[int, int, range]]:
    """Partition, broker id and offsets of the records that a follower has on its disk, and its leader no longer has."""
    followed = [where for where in partitions if topic.partitions[where.partition].replicas[1:]]
    asked = (
        (replica, where)
        for where in followed
        for replica in topic.partitions[where.partition].replicas
    )
    logs = await _describe(session, snapshot, asked)
    leaders = {log.topic_id_partition.partition: log for _, log in logs if log.leader}
    held = []
    for broker_id, log in logs:
        if (leader := leaders.get(number := log.topic_id_partition.partition)) is not None:
            start = max(log.local_log_start_offset, leader.log_start_offset)
            if offsets := range(start, min(log.high_watermark, leader.local_log_start_offset)):
                held.append((number, broker_id, offsets))
    return held


async def _describe(
    session: Session, snapshot: ClusterSnapshot, asked: Iterable[tuple[int, TopicIdPartition]]
) -> list[tuple[int, LogDescription]]:
    """Describes each log on the broker that it is paired with. A broker that is down or fails is left out."""
    addresses = {
        broker.broker_id: broker.broker_log_address for broker in snapshot.brokers if broker.alive
    }
    queries: defaultdict[int, list[DescribeLog]] = defaultdict(list)
    for broker_id, where in asked:
        if addresses.get(broker_id):
            queries[broker_id].append(DescribeLog(topic_id_partition=where))

    async def ask(broker_id: int) -> list[tuple[int, LogDescription]]:
        broker, logs = session.broker(addresses[broker_id]), list[LogDescription]()
        with suppress(AquiferError):
            for start in range(0, len(queries[broker_id]), _LOGS_PER_REQUEST):
                page = queries[broker_id][start : start + _LOGS_PER_REQUEST]
                logs += (await broker.describe_logs(logs=page)).logs
        return [(broker_id, log) for log in logs if not log.missing]

    return [log for logs in await in_parallel(map(ask, queries)) for log in logs]
