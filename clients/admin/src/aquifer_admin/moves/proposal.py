"""Builds a proposal: a plan of reassignments with its cost in bytes and its warnings.

A deleted topic in the trash is hidden, and brokers still host it. In a plan, its name contains
`IN_TRASH`. A crowded broker is one whose disk is nearly full.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    PartitionInfo,
    TopicInfo,
    TopicPartition,
)
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated, is_true
from aquifer_core.errors import InvalidRequestError

from aquifer_admin.cluster.logs import crowded_brokers
from aquifer_admin.cluster.lookup import hosted_topics, topic_in
from aquifer_admin.moves.execution import named
from aquifer_admin.moves.load import drained_brokers
from aquifer_admin.moves.log_sizes import read_log_sizes, total_size
from aquifer_admin.moves.min_insync import read_min_insync_replicas
from aquifer_admin.moves.plan import Goal, Move, Plan, plan_moves
from aquifer_admin.moves.progress import throttle_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import IN_TRASH, Metadata, Snapshot

DEFAULT_THROTTLE: Final = 50 << 20
"""Bytes per second and broker."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SizedMove:
    """A planned move, and what it copies; None if that is unknown."""

    topic: str
    partition: int
    original_replicas: list[int]
    target_replicas: list[int]
    copy_bytes: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerChange:
    """What a broker holds now, and once every move has ended."""

    broker_id: int
    rack: str | None
    replicas: int
    replicas_after: int
    preferred_leaders: int
    preferred_leaders_after: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """What `--apply` would do.

    Attributes:
        targets: the target replicas of the planned moves, and of the moves in progress that serve
            the same goal.
        elections: the partitions that are then handed to their preferred leader.
        throttle: bytes per second and broker; `LONG_MAX` for none.
    """

    plan: Plan
    moves: list[SizedMove]
    brokers: list[BrokerChange]
    targets: dict[TopicPartition, tuple[int, ...]]
    elections: list[TopicPartition]
    throttle: int
    warnings: list[str]

    @property
    def copy_bytes(self) -> int | None:
        """What the planned moves copy; None if unknown."""
        return total_size(move.copy_bytes for move in self.moves)


async def rebalancing_goal(
    metadata: Metadata, snapshot: Snapshot, topics: Sequence[str], replication_factor: int | None
) -> Goal:
    """Returns the goal of balancing the named topics, or all topics if none is named.

    With a `replication_factor`, the goal is only to change the factor, and not to balance.

    Raises:
        RemoteResourceNotFoundError: A topic does not exist.
    """
    chosen = [topic_in(snapshot, topic) for topic in topics]
    return Goal(
        topics=frozenset(topics),
        drained=drained_brokers(snapshot),
        replication_factor=replication_factor,
        min_insync_replicas={
            topic.name: await read_min_insync_replicas(
                metadata, snapshot, topic, replication_factor
            )
            for topic in chosen
            if replication_factor and not is_coordinated(topic.configs)
        },
        balance=replication_factor is None,
    )


async def propose(
    session: Session, snapshot: Snapshot, goal: Goal, throttle: int | None
) -> Proposal:
    """Plans the moves that reach a goal, with their sizes and warnings, and changes nothing.

    Without a `throttle`, the proposal keeps the throttle of moves in progress, or else uses the
    default.

    Raises:
        InvalidRequestError: The goal cannot be reached.
    """
    brokers = [broker for broker in snapshot.brokers if not broker.is_stateless]
    topics = _topics_to_plan(snapshot, goal)
    plan = plan_moves(snapshot.brokers, topics, goal)
    crowded = (
        await crowded_brokers(session, brokers, IN_TRASH) if _brokers_getting_trash(plan) else []
    )
    if _brokers_getting_trash(plan).intersection(crowded):
        # If the other brokers are too few, the first plan stands, and `_warnings` reports the risk.
        with suppress(InvalidRequestError):
            plan = _plan_sparing_crowded(crowded, brokers, topics, goal)
    _check_remote_storage(brokers, topics, plan)
    partitions = _replicated_partitions(topics)
    # The targets are those of the moves in progress that serve the goal, and of the new moves.
    targets = {
        name: info.target_replicas
        for name, info in partitions.items()
        if info.target_replicas and goal.covers(name.topic) and _serves(info, goal)
    }
    targets |= {move.name: move.target for move in plan.moves}
    to_reelect = [
        name
        for name, info in partitions.items()
        if goal.balance and goal.covers(name.topic) and _needs_preferred_election(info)
    ]
    is_moving = any(partition.target_replicas for partition in partitions.values())
    if not throttle and is_moving:
        throttle = throttle_of(snapshot)
    return Proposal(
        plan=plan,
        moves=await _sized(session, snapshot, plan.moves),
        brokers=_broker_changes(brokers, [info.replicas for info in partitions.values()], plan),
        targets=targets,
        elections=list(dict.fromkeys([*targets, *to_reelect])),
        throttle=throttle or DEFAULT_THROTTLE,
        warnings=list(_warnings(brokers, goal, plan, crowded)),
    )


def _topics_to_plan(snapshot: Snapshot, goal: Goal) -> list[TopicInfo]:
    """Returns all live topics, and the topics in the trash that have a replica on a drained broker.

    A topic in the trash is returned under its name in a plan, which contains `IN_TRASH`.
    """
    topics = []
    for name, topic in hosted_topics(snapshot).items():
        if not topic.is_hidden:
            topics.append(topic)
        elif any(goal.drained.intersection(info.replicas) for info in topic.partitions):
            topics.append(replace(topic, name=name))
    return topics


def _needs_preferred_election(info: PartitionInfo) -> bool:
    """Whether a partition's preferred replica is in sync, but is not the leader."""
    preferred = info.replicas[0]
    return info.leader != preferred and preferred in info.isr


def _brokers_getting_trash(plan: Plan) -> set[int]:
    """Returns the brokers that get replicas of deleted topics."""
    return {number for move in plan.moves if IN_TRASH in move.topic for number in move.copies}


def _plan_sparing_crowded(
    crowded: list[int], brokers: list[BrokerInfo], topics: list[TopicInfo], goal: Goal
) -> Plan:
    """Returns a plan that copies no deleted topic to a crowded broker, which might erase it.

    Live and deleted topics are planned separately, and the two plans are concatenated.
    """
    roomy = [broker for broker in brokers if broker.broker_id not in crowded]
    live = plan_moves(brokers, [each for each in topics if not each.is_hidden], goal)
    deleted = plan_moves(roomy, [each for each in topics if each.is_hidden], goal)
    return Plan(
        moves=live.moves + deleted.moves,
        leaderless=live.leaderless + deleted.leaderless,
        placement=live.placement + deleted.placement,
    )


def _check_remote_storage(brokers: list[BrokerInfo], topics: list[TopicInfo], plan: Plan) -> None:
    """Raises if the plan moves a tiered topic to a broker without remote storage.

    Remote storage is off by default, and such a broker could not serve the records in the bucket as
    a leader. The move is allowed if none of the partition's replicas has remote storage either.
    """
    # Only a broker with remote storage has a log service, and therefore this address.
    with_remote_storage = {broker.broker_id for broker in brokers if broker.broker_log_address}
    tiered = {topic.name for topic in topics if is_true(topic.configs, REMOTE_STORAGE_ENABLE)}
    for move in plan.moves:
        if move.topic not in tiered or with_remote_storage.isdisjoint(move.info.replicas):
            continue
        # `move.copies` are the brokers that get a new replica.
        if unable := sorted(set(move.copies) - with_remote_storage):
            raise InvalidRequestError(
                f"topic {move.topic!r} has records in the bucket, which brokers {unable} cannot"
                " read; restart them with remote.log.storage.enable=true, or drain them"
            )


def _replicated_partitions(topics: list[TopicInfo]) -> dict[TopicPartition, PartitionInfo]:
    return {
        TopicPartition(topic=topic.name, partition=partition.partition): partition
        for topic in topics
        if not is_coordinated(topic.configs)
        for partition in topic.partitions
    }


def _serves(moving: PartitionInfo, goal: Goal) -> bool:
    """Whether a move in progress serves the goal. A drain does not wait for the moves of other brokers."""
    is_drain = not goal.balance and goal.replication_factor is None
    return not is_drain or not goal.drained.isdisjoint(moving.replicas)


async def _sized(session: Session, snapshot: Snapshot, moves: list[Move]) -> list[SizedMove]:
    """Returns the moves with the bytes that each copies: the leader's log size per new replica."""
    leader_replicas = {
        move.name: (move.topic, move.info.partition, move.info.leader) for move in moves
    }
    sizes = await read_log_sizes(
        session, snapshot, (leader_replicas[move.name] for move in moves if move.copies)
    )
    return [
        SizedMove(
            topic=move.topic,
            partition=move.info.partition,
            original_replicas=list(move.info.original_replicas or move.info.replicas),
            target_replicas=list(move.target),
            copy_bytes=total_size(sizes.get(leader_replicas[move.name]) for _ in move.copies),
        )
        for move in moves
    ]


def _broker_changes(
    brokers: list[BrokerInfo], placement: list[tuple[int, ...]], plan: Plan
) -> list[BrokerChange]:
    """Counts each broker's replicas and preferred leaderships now and after the plan.

    `placement` holds the current replicas of each partition.
    """
    replicas = Counter(broker_id for replicas in placement for broker_id in replicas)
    replicas_after = Counter(broker_id for replicas in plan.placement for broker_id in replicas)
    leaders = Counter(replicas[0] for replicas in placement)
    leaders_after = Counter(replicas[0] for replicas in plan.placement)
    return [
        BrokerChange(
            broker_id=broker.broker_id,
            rack=broker.rack or None,
            replicas=replicas[broker.broker_id],
            replicas_after=replicas_after[broker.broker_id],
            preferred_leaders=leaders[broker.broker_id],
            preferred_leaders_after=leaders_after[broker.broker_id],
        )
        for broker in sorted(brokers, key=lambda broker: (broker.rack, broker.broker_id))
    ]


def _warnings(
    brokers: list[BrokerInfo], goal: Goal, plan: Plan, crowded: list[int]
) -> Iterator[str]:
    """Yields the risks of a plan that an operator should know before applying it."""
    if full := sorted(_brokers_getting_trash(plan).intersection(crowded)):
        yield (
            f"brokers {full} have a nearly full disk, and may erase the deleted topics that they "
            "get; to keep those, first make room."
        )
    staying = [broker for broker in brokers if broker.broker_id not in goal.drained]
    if down := [broker.broker_id for broker in staying if not broker.alive]:
        yield f"brokers {down} are down. They get no replicas, and their partitions move only if they must."
    rackless = [broker.broker_id for broker in staying if not broker.rack]
    if 0 < len(rackless) < len(staying):
        yield f"brokers {rackless} have no broker.rack, and count as one more rack."
    if narrowed := _in_fewer_racks(brokers, plan):
        yield (
            f"{named(narrowed)} will be in fewer racks than now; to avoid that, first add a "
            "broker to each rack that loses its last one."
        )
    for topic, least in goal.min_insync_replicas.items():
        if least > 1 and goal.replication_factor == least:
            yield f"with min.insync.replicas={least}, {topic} refuses acks=all while any of its brokers is down."


def _in_fewer_racks(brokers: list[BrokerInfo], plan: Plan) -> list[TopicPartition]:
    """Returns the partitions that the plan spreads over fewer racks.

    A lower replication factor alone does not count.
    """
    racks = {broker.broker_id: broker.rack for broker in brokers}

    def spread(replicas: tuple[int, ...]) -> int:
        return len({racks.get(broker_id, "") for broker_id in replicas})

    narrowed = []
    for move in plan.moves:
        racks_before = spread(move.info.original_replicas or move.info.replicas)
        # A target with two replicas, for example, cannot be in more than two racks.
        if spread(move.target) < min(len(move.target), racks_before):
            narrowed.append(move.name)
    return narrowed
