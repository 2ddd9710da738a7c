"""Finds offline and under-replicated partitions, and the brokers that each is waiting for.

A *missing log* is a replica's log that its running broker cannot find, as after the loss of a disk.
A partition is *recovering* while its leader's log may have lost committed records and takes no
writes.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.config.topic import is_coordinated
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.moves.progress import MoveInProgress
from aquifer_admin.output.values import counted
from aquifer_admin.services.metadata import Snapshot


class PartitionCondition(StrEnum):
    """What is wrong with a partition."""

    OFFLINE = "offline"
    RECOVERING = "recovering"
    UNDER_REPLICATED = "under-replicated"


@dataclass(frozen=True, slots=True, kw_only=True)
class UnhealthyPartition:
    """A partition that is offline, recovering or under-replicated.

    Attributes:
        waiting_for: the brokers that must return or catch up. A coordinated partition waits for no
            particular broker, since any can serve it.
        failed_disks: the brokers whose replica is offline.
        missing_logs: the brokers whose missing logs keep the partition offline.
    """

    topic: str
    partition: int
    state: PartitionCondition
    coordinated: bool = False
    replicas: Sequence[int] = ()
    isr: Sequence[int] = ()
    waiting_for: Sequence[int] = ()
    failed_disks: Sequence[int] = ()
    missing_logs: Sequence[int] = ()


def is_under_replicated(partition: PartitionInfo) -> bool:
    """Whether a replica is out of sync. Those that a reassignment is still adding do not count, as in Kafka."""
    return len(partition.isr) < partition.replication_factor


def unhealthy_partitions(snapshot: Snapshot) -> list[UnhealthyPartition]:
    """Lists the offline, recovering and under-replicated partitions, with the under-replicated last."""
    rows = [
        _unhealthy_partition(topic, partition)
        for topic in snapshot.topics
        for partition in topic.partitions
        if partition.leader < 0 or _is_recovering(partition) or is_under_replicated(partition)
    ]
    return sorted(rows, key=lambda row: row.state is PartitionCondition.UNDER_REPLICATED)


def _unhealthy_partition(topic: TopicInfo, partition: PartitionInfo) -> UnhealthyPartition:
    """Describes an unhealthy partition. A recovering one waits only for its own leader."""
    awaited = [partition.leader] if _is_recovering(partition) else _waiting_for(topic, partition)
    return UnhealthyPartition(
        topic=topic.name,
        partition=partition.partition,
        state=_state(partition),
        coordinated=is_coordinated(topic.configs),
        replicas=list(partition.replicas),
        isr=list(partition.isr),
        waiting_for=awaited,
        failed_disks=list(partition.offline_replicas),
        missing_logs=_lacking_brokers(partition),
    )


def count_leaderless(snapshot: Snapshot) -> int:
    """Partitions without a leader, or whose leader serves nothing because it is recovering."""
    partitions = (partition for topic in snapshot.topics for partition in topic.partitions)
    return sum(partition.leader < 0 or _is_recovering(partition) for partition in partitions)


def replica_findings(unhealthy: Sequence[UnhealthyPartition]) -> Iterator[Finding]:
    """Yields one finding for the partitions in each state, separately for coordinated partitions.

    Partitions that wait for a missing log are left to `missing_log_findings`.
    """
    by_state = defaultdict(list)
    for row in unhealthy:
        if not row.missing_logs:
            by_state[row.state, row.coordinated].append(row)
    leaderless = sum(row.state is not PartitionCondition.UNDER_REPLICATED for row in unhealthy)
    for (state, coordinated), rows in by_state.items():
        awaited = sorted({broker_id for row in rows for broker_id in row.waiting_for})
        brokers = _brokers(awaited)
        if coordinated and not awaited:
            brokers = "a broker; any new one will do"
        cause = f"{counted(len(rows), 'partition')} {'is' if len(rows) == 1 else 'are'} {state}"
        named = ((row.topic, row.partition) for row in rows)
        if state is PartitionCondition.UNDER_REPLICATED:
            remedy = f"start {brokers}, or wait while the replicas there catch up"
            yield FindingCode.PARTITION_UNDER_REPLICATED.found("partitions", cause, remedy, named)
        else:
            remedy = (
                f"nothing is read or written there. Start {brokers}"
                if state is PartitionCondition.OFFLINE
                else f"they serve again after recovery. If it lasts, check the log of {brokers}"
            )
            yield FindingCode.PARTITION_OFFLINE.found(
                f"{leaderless} partitions without leader", cause, remedy, named
            )


def missing_log_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields a finding if partitions, live or in the trash, wait for logs that their brokers lack."""
    waiting = [
        (topic, partition)
        for topic in snapshot.hosted_topics
        for partition in topic.partitions
        if _lacking_brokers(partition)
    ]
    if not waiting:
        return
    lacking = sorted({broker_id for _, info in waiting for broker_id in info.missing_replicas})
    topic, info = waiting[0]
    name = f"{topic.name}-{info.partition}" + (" in the trash" if topic.is_hidden else "")
    yield FindingCode.LOG_MISSING.found(
        _brokers(lacking),
        f"{counted(len(waiting), 'partition')}, such as {name}, {'is' if len(waiting) == 1 else 'are'} offline,"
        f" because the last in-sync copy is no longer in the log.dirs of {_brokers(lacking)}",
        "mount the disk, or stop the second machine that has the same node.id, and restart the "
        "broker. The logs of topics that were created without the disk are below its mount point; "
        "add that directory to log.dirs under another path. If the copy is gone for good, see "
        f"what that costs with `aquifer brokers accept-loss {shell_arguments(*lacking)}`",
        ((topic.name, info.partition) for topic, info in waiting if not topic.is_hidden),
    )


def hidden_replica_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields a finding if partitions of topics in the trash are offline or under-replicated.

    No client waits for them, so it is a warning even without a leader. Partitions that wait for a
    missing log are left to `missing_log_findings`.
    """
    unhealthy: list[tuple[TopicInfo, PartitionInfo]] = []
    for topic in snapshot.hidden_topics:
        if is_coordinated(topic.configs):
            continue
        for partition in topic.partitions:
            lacks_replicas = partition.leader < 0 or is_under_replicated(partition)
            if lacks_replicas and not _lacking_brokers(partition):
                unhealthy.append((topic, partition))
    if not unhealthy:
        return
    awaited: set[int] = set()
    short_of_disk: set[int] = set()
    for topic, partition in unhealthy:
        awaited.update(_waiting_for(topic, partition))
        # A replica that is offline but not missing is taken to have been given up to free its disk.
        short_of_disk.update(set(partition.offline_replicas).difference(partition.missing_replicas))
    if short_of_disk:
        brokers = _brokers(sorted(short_of_disk))
        remedy = f"make room on the disks of {brokers}: a nearly full one gives up deleted topics"
    else:
        remedy = f"start {_brokers(sorted(awaited))}, or wait while the replicas there catch up"
    first_topic, first_partition = unhealthy[0]
    yield FindingCode.PARTITION_UNDER_REPLICATED.found(
        "trash",
        f"{counted(len(unhealthy), 'partition')} in the trash, such as "
        f"{first_topic.name}-{first_partition.partition}, "
        f"{'lacks' if len(unhealthy) == 1 else 'lack'} replicas",
        remedy,
    )


def withdrawal_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields a finding for each running broker that has left its diskless partitions to others."""
    for broker in snapshot.brokers:
        if broker.alive and broker.is_withdrawn and not broker.differences:
            name = f"broker {broker.broker_id}"
            yield FindingCode.BROKER_WITHDRAWN.found(
                name,
                f"{name} has withdrawn, and has left its work to other brokers",
                "remove the cause that another finding or `broker_withdrawn` in its log names; it returns by itself",
            )


def move_findings(moves: Sequence[MoveInProgress]) -> Iterator[Finding]:
    """Yields a finding if any move is blocked."""
    if blocked := [move for move in moves if move.blocked_by]:
        yield FindingCode.MOVE_BLOCKED.found(
            "moves",
            f"{counted(len(blocked), 'move')} cannot finish: {blocked[0].blocked_by}",
            "start the broker, or plan again with `aquifer rebalance`",
            ((move.topic, move.partition) for move in blocked),
        )


def _brokers(numbers: Sequence[int]) -> str:
    return f"broker{'' if len(numbers) == 1 else 's'} {', '.join(map(str, numbers))}".strip()


def _is_recovering(partition: PartitionInfo) -> bool:
    return partition.leader_recovering and partition.leader >= 0


def _state(partition: PartitionInfo) -> PartitionCondition:
    if partition.leader < 0:
        return PartitionCondition.OFFLINE
    if _is_recovering(partition):
        return PartitionCondition.RECOVERING
    return PartitionCondition.UNDER_REPLICATED


def _lacking_brokers(partition: PartitionInfo) -> list[int]:
    """Returns the brokers whose missing logs keep a partition offline.

    An offline partition waits for the replicas that may hold every committed record, and have not
    reported their log end yet. These replicas are returned if all of their logs are missing. If one
    of the brokers is merely down, the result is empty, because that broker may return with its log.
    """
    unreported = [each for each in partition.possibly_complete if each not in partition.log_ends]
    are_all_missing = all(broker_id in partition.missing_replicas for broker_id in unreported)
    return unreported if are_all_missing else []


def _waiting_for(topic: TopicInfo, partition: PartitionInfo) -> list[int]:
    """Returns the brokers that an unhealthy partition is waiting for; none if it is coordinated.

    A partition with a leader waits for the replicas outside its ISR. A partition without a leader
    waits for the first of these groups that is not empty:

    1. The brokers whose missing logs keep it offline.
    2. The ISR.
    3. The members of the last known ISR that have not reported on their log.
    4. All replicas that have not reported on their log.
    """
    if is_coordinated(topic.configs):
        return []
    if partition.leader >= 0:
        return [broker_id for broker_id in partition.replicas if broker_id not in partition.isr]
    if lacking := _lacking_brokers(partition):
        return lacking
    reported = {*partition.log_ends, *partition.missing_replicas}
    unreported = [replica for replica in partition.replicas if replica not in reported]
    possibly_complete = [replica for replica in unreported if replica in partition.last_known_isr]
    return list(partition.isr) or possibly_complete or unreported
