"""Reassignments in progress, whichever tool started them."""

from dataclasses import dataclass

from aquifer_core.cluster_metadata.moves import THROTTLE_CONFIG
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicPartition

from aquifer_admin.cluster.lookup import hosted_topics
from aquifer_admin.moves.log_sizes import read_log_sizes, total_size
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import IN_TRASH, Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveInProgress:
    """A partition on its way from one list of replicas to another.

    Attributes:
        waiting_for: the target replicas that are not in sync yet.
        remaining_bytes: what they have yet to copy; None if unknown.
        blocked_by: why it cannot finish until an operator acts; None if it can.
    """

    topic: str
    partition: int
    original_replicas: list[int]
    target_replicas: list[int]
    waiting_for: list[int]
    remaining_bytes: int | None
    blocked_by: str | None

    @property
    def name(self) -> TopicPartition:
        """The partition."""
        return TopicPartition(topic=self.topic, partition=self.partition)


async def read_moves(session: Session, snapshot: Snapshot) -> list[MoveInProgress]:
    """Returns the moves in progress, ordered by topic and partition.

    Only the brokers that take part are asked for their log sizes.
    """
    moving = [
        (name, partition, _out_of_sync(partition))
        for name, topic in sorted(hosted_topics(snapshot).items())
        for partition in topic.partitions
        if partition.target_replicas
    ]
    replicas = (
        (name, partition.partition, broker_id)
        for name, partition, behind in moving
        for broker_id in (partition.leader, *behind)
    )
    sizes = await read_log_sizes(session, snapshot, replicas)
    live = {broker.broker_id for broker in snapshot.brokers if broker.alive}

    def remaining(name: str, partition: PartitionInfo, follower: int) -> int | None:
        leader_bytes = sizes.get((name, partition.partition, partition.leader))
        copied_bytes = sizes.get((name, partition.partition, follower), 0)
        return None if leader_bytes is None else max(0, leader_bytes - copied_bytes)

    return [
        MoveInProgress(
            topic=name,
            partition=partition.partition,
            original_replicas=list(partition.original_replicas),
            target_replicas=list(partition.target_replicas),
            waiting_for=behind,
            remaining_bytes=total_size(remaining(name, partition, follower) for follower in behind),
            blocked_by=_obstacle(name, partition, behind, live),
        )
        for name, partition, behind in moving
    ]


def throttle_of(snapshot: Snapshot) -> int | None:
    """The cluster's limit for moves, in bytes per second and broker; None if there is none."""
    text = snapshot.broker_configs.get("", {}).get(THROTTLE_CONFIG, "").strip()
    return int(text) if text.isdecimal() else None


def _out_of_sync(partition: PartitionInfo) -> list[int]:
    return [replica for replica in partition.target_replicas if replica not in partition.isr]


def _obstacle(name: str, partition: PartitionInfo, behind: list[int], live: set[int]) -> str | None:
    """Returns why a move cannot finish, or None if it can.

    `behind` holds the target replicas that are out of sync, and `live` the running brokers. A new
    replica that is down or offline always blocks the move. An original replica that is down or
    offline blocks the move only if too few other target replicas can be in sync.
    """
    if partition.leader < 0:
        return "the partition has no leader"
    usable = live.difference(partition.offline_replicas)
    stuck = [broker_id for broker_id in behind if broker_id not in usable]
    in_sync_before = sum(broker_id in partition.isr for broker_id in partition.original_replicas)
    # The move must not shrink the ISR, unless the target has fewer replicas than are in sync.
    required_in_sync = max(1, min(len(partition.target_replicas), in_sync_before))
    possible_in_sync = len(partition.target_replicas) - len(stuck)
    for broker_id in stuck:
        is_new_replica = broker_id not in partition.original_replicas
        if is_new_replica or possible_in_sync < required_in_sync:
            # A stuck replica on a running broker is offline.
            if broker_id in live and IN_TRASH in name:
                return (
                    f"broker {broker_id} has no room for a deleted topic; free its disk, or see "
                    "`aquifer trash empty`"
                )
            if broker_id in live:
                return f"a disk of broker {broker_id} has failed"
            return f"broker {broker_id} is down"
    return None
