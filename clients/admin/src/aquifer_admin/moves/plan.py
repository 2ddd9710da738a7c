"""Plans reassignments, without I/O. The same cluster and goal always give the same plan.

A move in progress counts as done, so planning again after an interruption adds nothing. A `Draft`
is one partition's planned replicas. It `is_forced` if the goal requires a change, and `is_balanced`
if it may change to even out the load. A usable broker is one that may get replicas.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    BrokerInfo,
    PartitionInfo,
    TopicInfo,
    TopicPartition,
)
from aquifer_core.config.topic import diskless_mode, is_coordinated
from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.text.escaping import shell_arguments, shell_word

from aquifer_admin.moves.aligned import place_aligned
from aquifer_admin.moves.classic import place_classic
from aquifer_admin.moves.draft import Draft

_MAX_NAMED_TOPICS: Final = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class Goal:
    """What a plan is for.

    Attributes:
        topics: the topics that may change; empty for all.
        drained: brokers that must lose their replicas, and get none.
        replication_factor: the new factor of `topics`; None keeps each partition's.
        min_insync_replicas: by topic; needed for each topic whose factor is set.
        balance: also moves replicas that could stay, to even out the load and spread them over racks.
    """

    topics: frozenset[str] = frozenset()
    drained: frozenset[int] = frozenset()
    replication_factor: int | None = None
    min_insync_replicas: Mapping[str, int] = field(default_factory=dict)
    balance: bool = False

    def covers(self, topic: str) -> bool:
        """Whether a topic may change."""
        return not self.topics or topic in self.topics


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """New replicas for a partition, the preferred leader first."""

    topic: str
    info: PartitionInfo
    target: tuple[int, ...]

    @property
    def name(self) -> TopicPartition:
        """The partition."""
        return TopicPartition(topic=self.topic, partition=self.info.partition)

    @property
    def copies(self) -> tuple[int, ...]:
        """The brokers that get a replica."""
        return tuple(broker_id for broker_id in self.target if broker_id not in self.info.replicas)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The moves, by topic and partition.

    Attributes:
        leaderless: partitions that would have to move, but have no leader to copy from.
        placement: the replicas of all classic and leader-based partitions once every move has ended.
    """

    moves: list[Move]
    leaderless: list[TopicPartition]
    placement: list[tuple[int, ...]]


def plan_moves(brokers: Sequence[BrokerInfo], topics: Sequence[TopicInfo], goal: Goal) -> Plan:
    """Plans the moves that reach a goal. Coordinated topics have no replicas and are left out.

    A partition that is moving, or has a replica on a stopped broker or a failed disk, changes only
    if it must. Leader-based partitions are placed first, and then count as load for classic ones.

    Raises:
        InvalidRequestError: There are too few brokers, or the replication factor is not allowed.
    """
    topics = list(topics)
    usable = _usable_brokers(brokers, topics, goal)
    usable_ids = {broker.broker_id for broker in usable}
    aligned: list[Draft] = []
    classic: list[Draft] = []
    leaderless = []
    lacking: dict[str, _Lack] = {}
    for topic in sorted(topics, key=lambda topic: topic.name):
        _check_factor(topic, goal)
        if is_coordinated(topic.configs):
            continue
        for info in topic.partitions:
            draft = _draft(topic.name, info, goal, usable_ids)
            if draft.is_forced and info.leader == NO_LEADER:
                # New replicas would have no leader to copy from, so the partition stays as it is.
                leaderless.append(TopicPartition(topic=topic.name, partition=info.partition))
                draft.is_forced = False
            elif draft.is_forced:
                draft.replicas = [kept for kept in draft.replicas if kept not in goal.drained]
                available_brokers = len({*usable_ids, *draft.replicas})
                if available_brokers < draft.factor:
                    lacking.setdefault(topic.name, _Lack(draft.factor, available_brokers))
            # The leader-based partitions of one leader share their followers, if brokers suffice.
            can_align = diskless_mode(topic.configs) is not None and draft.factor <= len(usable)
            (aligned if can_align else classic).append(draft)
    if lacking:
        raise _too_few_brokers(lacking, can_convert=any(broker.is_stateless for broker in brokers))
    place_aligned(aligned, usable)
    # After a rebuild, a replica may be on a broker that has not registered yet.
    racks = {broker_id: "" for draft in classic for broker_id in draft.replicas}
    racks |= {broker.broker_id: broker.rack for broker in brokers}
    place_classic(classic, aligned, racks=racks, usable=usable_ids)
    drafts = sorted(aligned + classic, key=lambda draft: (draft.topic, draft.info.partition))
    return Plan(
        moves=[
            Move(topic=draft.topic, info=draft.info, target=tuple(draft.replicas))
            for draft in drafts
            if tuple(draft.replicas) != draft.before
        ],
        leaderless=leaderless,
        placement=[tuple(draft.replicas) for draft in drafts],
    )


def _usable_brokers(
    brokers: Sequence[BrokerInfo], topics: Sequence[TopicInfo], goal: Goal
) -> list[BrokerInfo]:
    """Returns the brokers that may get replicas: running ones with a disk that are not drained.

    A broker is held back if it has withdrawn because clients may be unable to use it. Such brokers
    are included only if the other brokers are too few for the highest replication factor.
    """
    usable = [
        broker for broker in brokers if _can_host(broker) and broker.broker_id not in goal.drained
    ]
    not_held_back = [broker for broker in usable if not broker.is_held_back]
    if len(not_held_back) == len(usable):
        return usable
    factors = [goal.replication_factor or 1]
    for topic in topics:
        if not is_coordinated(topic.configs):
            factors.extend(info.replication_factor for info in topic.partitions)
    return not_held_back if len(not_held_back) >= max(factors) else usable


def _can_host(broker: BrokerInfo) -> bool:
    return broker.alive and not broker.is_stateless


def _draft(topic: str, info: PartitionInfo, goal: Goal, usable: Collection[int]) -> Draft:
    """Returns a partition's initial draft, with its replicas and whether they must or may change."""
    replicas = info.target_replicas or info.replicas
    is_covered = goal.covers(topic)
    factor = goal.replication_factor if is_covered and goal.replication_factor else len(replicas)
    must_change = factor != len(replicas) or not goal.drained.isdisjoint(replicas)
    is_healthy_and_idle = (
        info.leader != NO_LEADER
        and not info.target_replicas
        and not info.offline_replicas
        and all(broker_id in usable or broker_id in goal.drained for broker_id in replicas)
    )
    return Draft(
        topic=topic,
        info=info,
        replicas=list(replicas),
        factor=factor,
        is_forced=is_covered and must_change,
        is_balanced=is_covered and goal.balance and is_healthy_and_idle,
    )


def _check_factor(topic: TopicInfo, goal: Goal) -> None:
    """Raises if the goal sets a topic's replication factor below its `min.insync.replicas`."""
    factor = goal.replication_factor
    if factor is None or not goal.covers(topic.name) or is_coordinated(topic.configs):
        return
    if factor < (least := goal.min_insync_replicas[topic.name]):
        raise _refusal(
            f"replication factor {factor} is below min.insync.replicas={least} of topic"
            f" {topic.name!r}; use {least} or more, or first run"
            f" `aquifer topics alter {shell_arguments(topic.name, options=f'--set min.insync.replicas={factor}')}`"
        )


class _Lack(NamedTuple):
    """How many brokers a topic needs, and how many it could have."""

    needed: int
    possible: int


def _too_few_brokers(lacking: Mapping[str, _Lack], *, can_convert: bool) -> InvalidRequestError:
    """Returns the error for topics that have too few brokers, with every remedy that applies.

    `can_convert` says that the cluster has stateless brokers, which could serve coordinated topics.
    """
    names = list(lacking)[:_MAX_NAMED_TOPICS]
    first, *others = names
    needed, possible = lacking[first]
    text = (
        f"topic {first!r} needs {needed} {'broker' if needed == 1 else 'brokers'} for its replicas, but only"
        f" {possible} would be available (stopped, drained and stateless ones get none)"
    )
    if others:
        more = f" and {len(lacking) - len(names)} more" if len(lacking) > len(names) else ""
        text += f"; too few also for {', '.join(map(repr, others))}{more}"
    remedies = ["add or start a broker with a disk"]
    if possible:
        remedies.append(
            f"use `aquifer rebalance --topic {shell_word(first)} --replication-factor {possible}`"
        )
    if can_convert or not possible:
        options = "--set diskless.enable=true --set diskless.mode=coordinator"
        remedies += (
            f"convert with `aquifer topics alter {shell_arguments(*names, options=options)}`",
            "delete the topics that are no longer needed",
        )
    return _refusal(f"{text}; {', or '.join(remedies)}")


def _refusal(text: str) -> InvalidRequestError:
    return InvalidRequestError(text, reason=ErrorReason.INVALID_REPLICATION_FACTOR)
