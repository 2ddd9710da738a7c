"""Queries the managers for the tiering state of partitions.

Several managers may know a partition: that of its leader, and those of its followers or former
leaders. The answer with the highest leader epoch counts, and among those the leader's.
"""

from collections.abc import Sequence
from typing import NamedTuple

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.convert import tip_to_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Manager


class ManagedPartition(NamedTuple):
    """The tiering state of a partition.

    Attributes:
        manager: the address of the manager that reported it; empty for Apache Kafka, which tiers by itself.
        unknown: the fields of the partition's JSON output that Kafka and its plugin have not reported.
        is_copy_delayed: Kafka waits before it copies a rolled segment.
    """

    state: manager_pb2.PartitionState
    manager: str
    unknown: Sequence[str] = ()
    is_copy_delayed: bool = False

    @property
    def name(self) -> tuple[str, int]:
        """The topic name and partition number."""
        where = self.state.topic_id_partition
        return where.topic, where.partition

    @property
    def failing_task(self) -> manager_pb2.TaskState | None:
        """The first task whose last run failed."""
        return next((task for task in self.state.tasks if task.last_error_reason), None)


class Listing(NamedTuple):
    """The managers' partitions. `total` also counts those that a brief listing gives no row for."""

    rows: list[ManagedPartition]
    total: int


class _Listed(NamedTuple):
    """One manager's entry for a partition.

    Attributes:
        key: the topic id and partition number.
        rank: the leader epoch, and whether the manager manages the leader. The highest rank wins.
        row: None if a brief listing only names the partition as up to date.
    """

    key: tuple[str, int]
    rank: tuple[int, bool]
    row: ManagedPartition | None


async def read_partitions(
    session: Session, topic: str, managers: Sequence[Manager] | None = None
) -> list[ManagedPartition]:
    """Returns one state for each partition of `topic`, or of all topics if `topic` is empty.

    Asks the given `managers`, or by default all.
    """
    peers = session.managers if managers is None else managers
    return (await _read_all(peers, topic, brief=False)).rows


async def read_briefly(session: Session) -> Listing:
    """Reads the partitions that need attention.

    Only those with a pause, copy lag or a failing task are sure to have a row.
    """
    return await _read_all(session.managers, "", brief=True)


async def _read_all(managers: Sequence[Manager], topic: str, *, brief: bool) -> Listing:
    """Lists partitions on several managers, and keeps one entry for each partition.

    A partition that has moved may still be listed by its old manager. The entry with the highest
    `rank` wins: first by leader epoch, and then by whether it is from the leader's manager. With
    `brief`, a partition that is up to date is counted, but has no row.
    """
    listings = await in_parallel(_read_one(manager, topic, brief=brief) for manager in managers)
    best: dict[tuple[str, int], _Listed] = {}
    for listing in listings:
        for entry in listing:
            if entry.key not in best or entry.rank > best[entry.key].rank:
                best[entry.key] = entry
    rows = (entry.row for entry in best.values() if entry.row)
    return Listing(sorted(rows, key=lambda row: row.name), len(best))


async def _read_one(peer: Manager, topic: str, *, brief: bool) -> list[_Listed]:
    """Lists one manager's partitions. With `brief`, an up-to-date partition's entry has no state."""
    found = list[_Listed]()
    async with peer.list_partitions.open(topic=topic, brief=brief) as pages:
        async for page in pages:
            for named in page.up_to_date:
                key = named.topic_id, named.partition
                found.append(_Listed(key=key, rank=(named.leader_epoch, named.leader), row=None))
            for state in page.partitions:
                key = state.topic_id_partition.topic_id, state.topic_id_partition.partition
                row = ManagedPartition(state, peer.address)
                found.append(_Listed(key=key, rank=(state.leader_epoch, state.leader), row=row))
    return found


async def managers_of(
    session: Session, where: TopicIdPartition
) -> list[tuple[Manager, manager_pb2.PartitionState]]:
    """The managers that know a partition, the leader's manager first."""
    known: list[tuple[Manager, manager_pb2.PartitionState]] = []
    for peer in session.managers:
        try:
            answer = await peer.describe_partition(topic_id_partition=tip_to_pb(where))
        except RemoteResourceNotFoundError:
            continue
        known.append((peer, answer.partition))
    return sorted(known, key=lambda entry: (entry[1].leader_epoch, entry[1].leader), reverse=True)


async def find_manager(
    session: Session, where: TopicIdPartition
) -> tuple[Manager, manager_pb2.PartitionState]:
    """The manager of the partition's leader, or else any that knows the partition."""
    known = await managers_of(session, where)
    if not known:
        raise RemoteResourceNotFoundError(
            f"{where.topic}-{where.partition} is not registered with any manager; check that the"
            " topic is tiered and its leader is alive (`aquifer status`)",
            reason=ErrorReason.PARTITION_NOT_FOUND,
            metadata={"topicIdPartition": str(where)},
        )
    return known[0]


async def run_manager_task(
    session: Session, where: TopicIdPartition, task: str, timeout_s: float, *, dry_run: bool
) -> Sequence[manager_pb2.TaskAction]:
    """Runs a task, such as `COPY`, on the partition's manager, and returns what it did."""
    manager, _ = await find_manager(session, where)
    task_type = manager_pb2.TaskType.Value(f"TASK_TYPE_{task}")
    run = manager.run_task.within(timeout_s)
    return (await run(topic_id_partition=tip_to_pb(where), type=task_type, dry_run=dry_run)).actions
