"""Pauses and resumes the copying and expiration of segments."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from aquifer.common.v1.partition_pb2 import TaskPause, TopicIdPartition
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError

from aquifer_admin.cluster.lookup import find_topic, in_parallel, partitions_of
from aquifer_admin.cluster.managed import ManagedPartition, read_partitions
from aquifer_admin.services.connection import Session
from aquifer_admin.services.manager import Manager


@dataclass(frozen=True, slots=True, kw_only=True)
class Switched:
    """The result of a pause or resume.

    Attributes:
        paused: what was asked for.
        durable: every manager that was reached has stored the change.
        partitions: their state afterwards.
        untold: the addresses of the other managers, which learn of a stored change by themselves.
    """

    paused: bool
    durable: bool
    partitions: list[ManagedPartition]
    untold: list[tuple[str, AquiferError]]

    @property
    def is_done(self) -> bool:
        """A partition of a paused topic stays paused until the topic is resumed."""
        return not self.untold and all(
            partition.state.paused is self.paused for partition in self.partitions
        )


class _Scope(NamedTuple):
    partitions: list[TopicIdPartition]
    topics: list[str]


async def read_pauses(session: Session) -> list[TaskPause]:
    """The stored pauses, including those of deleted topics."""
    return [pause for page in await session.metadata.list_task_pauses() for pause in page.pauses]


async def pause_tasks(
    session: Session,
    topic: str,
    partition: int | None,
    topic_id: str | None,
    *,
    paused_by: str,
    reason: str,
) -> Switched:
    """Pauses a partition, or the whole topic.

    Raises:
        AquiferError: it does not exist, or no manager was reached.
    """
    partitions, topics = await _named(session, topic, partition, topic_id)

    async def tell(manager: Manager) -> bool:
        answer = await manager.pause_tasks(
            partitions=partitions, topics=topics, paused_by=paused_by, reason=reason
        )
        return answer.durable

    return await _switch(session, topic, partition, tell, paused=True)


async def resume_tasks(
    session: Session, topic: str, partition: int | None, topic_id: str | None
) -> Switched:
    """Resumes a partition, or the whole topic.

    Raises:
        AquiferError: it neither exists nor has left a pause behind, or no manager was reached.
    """
    try:
        partitions, topics = await _named(session, topic, partition, topic_id)
    except RemoteResourceNotFoundError:
        partitions, topics = await _left_behind(session, topic, partition)
        if not (partitions or topics):
            raise

    async def tell(manager: Manager) -> bool:
        return (await manager.resume_tasks(partitions=partitions, topics=topics)).durable

    return await _switch(session, topic, partition, tell, paused=False)


async def _named(
    session: Session, topic: str, partition: int | None, topic_id: str | None
) -> _Scope:
    found = await find_topic(session.metadata, topic, topic_id)
    return _Scope([], [topic]) if partition is None else _Scope(partitions_of(found, partition), [])


async def _left_behind(session: Session, topic: str, partition: int | None) -> _Scope:
    """Pauses of a topic that no longer exists."""
    left = [pause for pause in await read_pauses(session) if pause.topic == topic]
    return _Scope(
        [
            pause.partition
            for pause in left
            if pause.HasField("partition") and partition in (None, pause.partition.partition)
        ],
        [pause.topic for pause in left if not pause.HasField("partition") and partition is None],
    )


async def _switch(
    session: Session,
    topic: str,
    partition: int | None,
    tell: Callable[[Manager], Awaitable[bool]],
    *,
    paused: bool,
) -> Switched:
    """`tell` notifies one manager, and returns whether the change is durable."""

    async def attempt(manager: Manager) -> tuple[Manager, bool | AquiferError]:
        try:
            return manager, await tell(manager)
        except AquiferError as error:
            return manager, error

    answers = await in_parallel(map(attempt, session.managers))
    untold = [
        (manager.address, error) for manager, error in answers if isinstance(error, AquiferError)
    ]
    reached = {manager: durable for manager, durable in answers if isinstance(durable, bool)}
    if not reached:
        raise untold[0][1]
    states = await read_partitions(session, topic, list(reached))
    return Switched(
        paused=paused,
        durable=all(reached.values()),
        partitions=[state for state in states if partition in (None, state.name[1])],
        untold=untold,
    )
