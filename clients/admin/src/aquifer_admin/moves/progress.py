"""Reassignments in progress, whichever tool started them."""

from dataclasses import dataclass

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.moves import THROTTLE_CONFIG
from aquifer_core.cluster_metadata.topology import TopicPartition

from aquifer_admin.moves.log_sizes import read_log_sizes, total_size
from aquifer_admin.services.connection import Session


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


async def read_moves(session: Session, snapshot: pb.ClusterSnapshot) -> list[MoveInProgress]:
    """The moves, by topic and partition. Only the brokers that take part are called."""
    moving = [
        (topic.name, each, [one for one in each.target_replicas if one not in each.isr])
        for topic in sorted(snapshot.topics, key=lambda each: each.name)
        for each in topic.partitions
        if each.target_replicas
    ]
    replicas = (
        (name, each.partition, broker_id)
        for name, each, behind in moving
        for broker_id in (each.leader, *behind)
    )
    sizes = await read_log_sizes(session, snapshot, replicas)
    live = {each.broker_id for each in snapshot.brokers if each.alive}

    def remaining(name: str, partition: pb.Partition, follower: int) -> int | None:
        whole = sizes.get((name, partition.partition, partition.leader))
        copied = sizes.get((name, partition.partition, follower), 0)
        return None if whole is None else max(0, whole - copied)

    return [
        MoveInProgress(
            topic=name,
            partition=each.partition,
            original_replicas=list(each.original_replicas),
            target_replicas=list(each.target_replicas),
            waiting_for=behind,
            remaining_bytes=total_size(remaining(name, each, follower) for follower in behind),
            blocked_by=_obstacle(each, behind, live),
        )
        for name, each, behind in moving
    ]


def throttle_of(snapshot: pb.ClusterSnapshot) -> int | None:
    """The cluster's limit for moves, in bytes per second and broker; None if there is none."""
    shared = snapshot.broker_configs.get("")
    text = "" if shared is None else shared.configs.get(THROTTLE_CONFIG, "").strip()
    return int(text) if text.isdecimal() else None


def _obstacle(partition: pb.Partition, behind: list[int], live: set[int]) -> str | None:
    """A replica that stays need not be in sync, unless the move would otherwise leave fewer that are."""
    if partition.leader < 0:
        return "the partition has no leader"
    stuck = [each for each in behind if each not in live or each in partition.offline_replicas]
    in_sync_before = sum(each in partition.isr for each in partition.original_replicas)
    required = min(len(partition.target_replicas), in_sync_before)
    possible = len(partition.target_replicas) - len(stuck)
    for each in stuck:
        if each not in partition.original_replicas or possible < max(1, required):
            return (
                f"a disk of broker {each} has failed" if each in live else f"broker {each} is down"
            )
    return None
