"""Pauses and resumes the copying and expiration of segments."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError

from aquifer_admin.cluster.lookup import find_topic, hidden_topic, in_parallel, partitions_of
from aquifer_admin.cluster.managed import ManagedPartition, read_partitions
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Manager


@dataclass(frozen=True, slots=True, kw_only=True)
class Switched:
    """The result of a pause or resume.

    Attributes:
        paused: True for a pause, and False for a resume.
        durable: every manager that was reached has stored the change.
        partitions: the state of the partitions afterwards.
        unreached: the addresses of the other managers, which learn of a stored change by themselves.
    """

    paused: bool
    durable: bool
    partitions: list[ManagedPartition]
    unreached: list[tuple[str, AquiferError]]

    @property
    def is_done(self) -> bool:
        """Whether the pause or resume has reached every manager and partition, and will last.

        A resume of one partition is not done while its whole topic is paused.
        """
        # A resume lasts even if it was not stored: a manager that keeps pauses only in memory
        # restarts without any.
        is_lasting = self.durable or not self.paused
        return (
            is_lasting
            and not self.unreached
            and all(partition.state.paused is self.paused for partition in self.partitions)
        )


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
    targets = await _targets(session, topic, partition, topic_id)
    pause = partial(Manager.pause, targets=targets, paused_by=paused_by, reason=reason)
    return await _switch(session, topic, partition, topic_id, pause, paused=True)


async def resume_tasks(
    session: Session, topic: str, partition: int | None, topic_id: str | None
) -> Switched:
    """Resumes a partition, or the whole topic.

    Raises:
        AquiferError: it neither exists nor has left a pause behind, or no manager was reached.
    """
    try:
        targets = await _targets(session, topic, partition, topic_id)
    except RemoteResourceNotFoundError:
        # A deleted topic may have left its pauses behind.
        targets = [
            pause.target
            for pause in await session.metadata.pauses()
            if pause.topic == topic and (partition is None or _partition_of(pause) == partition)
        ]
        if not targets:
            raise
    resume = partial(Manager.resume, targets=targets)
    return await _switch(session, topic, partition, topic_id, resume, paused=False)


def _partition_of(pause: TaskPause) -> int | None:
    return None if isinstance(pause.target, str) else pause.target.partition


async def _targets(
    session: Session, name: str, partition: int | None, topic_id: str | None
) -> Sequence[PauseTarget]:
    """Checks that the topic exists, and returns what to pause: its name, or the one partition."""
    snapshot = await session.metadata.snapshot()
    topic = hidden_topic(snapshot, name, topic_id) or await find_topic(
        session.metadata, name, topic_id, snapshot=snapshot
    )
    return [name] if partition is None else partitions_of(topic, partition)


async def _switch(
    session: Session,
    topic: str,
    partition: int | None,
    topic_id: str | None,
    notify: Callable[[Manager], Awaitable[bool]],
    *,
    paused: bool,
) -> Switched:
    """Sends a pause or resume to every manager, and returns the partitions' resulting state.

    `notify` sends the change to one manager, and returns whether that manager has stored it. If no
    manager is reached, the first error is raised.
    """

    async def attempt(manager: Manager) -> tuple[Manager, bool | AquiferError]:
        try:
            return manager, await notify(manager)
        except AquiferError as error:
            return manager, error

    answers = await in_parallel(map(attempt, session.managers))
    unreached = [
        (peer.address, error) for peer, error in answers if isinstance(error, AquiferError)
    ]
    reached = {manager: durable for manager, durable in answers if isinstance(durable, bool)}
    if not reached:
        _, first_error = unreached[0]
        raise first_error
    states = await read_partitions(session, topic, list(reached))
    return Switched(
        paused=paused,
        durable=all(reached.values()),
        partitions=[
            row
            for row in states
            if partition in (None, row.name[1])  # The name is the topic and the partition number.
            and topic_id in (None, row.state.topic_id_partition.topic_id)
        ],
        unreached=unreached,
    )
