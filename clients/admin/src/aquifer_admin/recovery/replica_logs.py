"""Asks the brokers what their logs hold, before a recovery decides about remote segments."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.local_log import LogDescription, LogQuery

from aquifer_admin.cluster.logs import describe_logs
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

_LOGS_PER_REQUEST: Final = 200

Lineages = Mapping[tuple[str, int], Sequence[LeaderEpochEntry]]
"""The leader's epochs with their start offsets, by topic id and partition."""
ReadLineages = Callable[[Sequence[TopicIdPartition]], Awaitable[Lineages]]


async def read_lineages(session: Session, partitions: Sequence[TopicIdPartition]) -> Lineages:
    """Returns each partition's leader epochs with their start offsets, as its leader reports them.

    A partition is omitted if it has no leader, or if the leader does not answer.
    """
    snapshot = await session.metadata.snapshot()
    leaders = {
        (topic.topic_id, partition.partition): partition.leader
        for topic in snapshot.topics
        for partition in topic.partitions
    }
    # Each partition is paired with the broker to ask. No broker has the id -1.
    asked = ((leaders.get((where.topic_id, where.partition), -1), where) for where in partitions)
    return {
        (str(log.topic_id_partition.topic_id), log.topic_id_partition.partition): log.leader_epochs
        for _, log in await _describe(session, snapshot, asked)
    }


async def only_on_followers(
    session: Session, snapshot: Snapshot, topic: TopicInfo, partitions: Sequence[TopicIdPartition]
) -> list[tuple[int, int, range]]:
    """Finds committed records that are on a follower's disk, but have left the leader's disk.

    Returns the partition number, the follower's id and the offsets for each such follower.
    """
    with_followers = [
        where for where in partitions if topic.partitions[where.partition].replicas[1:]
    ]
    asked = (
        (replica, where)
        for where in with_followers
        for replica in topic.partitions[where.partition].replicas
    )
    logs = await _describe(session, snapshot, asked)
    leaders = {log.topic_id_partition.partition: log for _, log in logs if log.leader}
    found = []
    for broker_id, log in logs:
        if (leader := leaders.get(number := log.topic_id_partition.partition)) is not None:
            # The offsets are on this replica's disk, not deleted, committed, and below the leader's
            # local log. For the leader itself, the range is empty.
            start = max(log.local_log_start_offset, leader.log_start_offset)
            if offsets := range(start, min(log.high_watermark, leader.local_log_start_offset)):
                found.append((number, broker_id, offsets))
    return found


async def _describe(
    session: Session, snapshot: Snapshot, asked: Iterable[tuple[int, TopicIdPartition]]
) -> list[tuple[int, LogDescription]]:
    queries = ((broker_id, LogQuery(topic_id_partition=where)) for broker_id, where in asked)
    return await describe_logs(session, snapshot, queries, logs_per_request=_LOGS_PER_REQUEST)
