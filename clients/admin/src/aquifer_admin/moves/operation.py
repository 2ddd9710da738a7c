"""Previews, carries out and undoes the moves (partition reassignments) of a proposal."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass

from aquifer_client.services.metadata import ConfigResource
from aquifer_core.cluster_metadata.topology import ConfigChange, TopicPartition
from aquifer_core.config.declared import REPLICATION_FACTOR

from aquifer_admin.cluster.lookup import hosted_topics
from aquifer_admin.moves import execution
from aquifer_admin.moves.execution import named
from aquifer_admin.moves.progress import MoveInProgress, read_moves
from aquifer_admin.moves.proposal import Proposal
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import IN_TRASH, Snapshot

type OnProgress = Callable[[Sequence[MoveInProgress]], None]
"""Gets the moves that are left."""
type Watcher = Callable[[Sequence[MoveInProgress]], AbstractContextManager[OnProgress]]
"""Gets the moves that have started, and is entered for as long as they are awaited."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How far a proposal has got.

    Attributes:
        moving: its moves that are in progress.
        elected: the partitions whose preferred leader has taken over.
    """

    applied: bool
    moving: Sequence[MoveInProgress]
    elected: int = 0
    errors: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancellation:
    """The moves to undo and, if the cancellation was `applied`, the cluster's refusals."""

    applied: bool
    moves: Sequence[MoveInProgress]
    errors: Sequence[str]


async def declare_factor(session: Session, topics: Sequence[str], replication_factor: int) -> None:
    """Sets the replication factor that coordinated topics show to clients. Idempotent."""
    change = ConfigChange(key=REPLICATION_FACTOR, value=str(replication_factor))
    for topic in topics:
        await session.metadata.alter_configs(ConfigResource.TOPIC, topic, [change])


async def preview(session: Session, snapshot: Snapshot, proposal: Proposal) -> Outcome:
    """Reports the moves of a proposal that are already in progress, and changes nothing."""
    moving = [move for move in await read_moves(session, snapshot) if move.name in proposal.targets]
    return Outcome(applied=False, moving=moving, errors=_leaderless_errors(proposal))


async def carry_out(session: Session, proposal: Proposal, watcher: Watcher | None) -> Outcome:
    """Sets the throttle and starts a proposal's moves.

    If moves are in progress and there is no `watcher`, it returns at once. Otherwise it waits for
    the moves, elects the preferred leaders, and lifts the throttle unless a partition is still
    moving.
    """
    metadata = session.metadata
    errors = _leaderless_errors(proposal)
    if proposal.targets:
        await execution.set_throttle(metadata, proposal.throttle)
    refusals = await execution.reassign(
        metadata, {move.name: move.target for move in proposal.plan.moves}
    )
    moving = await read_moves(session, await metadata.snapshot())
    moving = [move for move in moving if move.name in proposal.targets]
    if moving:
        if watcher is None:
            return Outcome(applied=True, moving=moving, errors=errors + refusals)
        with watcher(moving) as on_progress:
            moving = await execution.await_moves(session, proposal.targets, on_progress)
    if moving:  # The wait has given up on these moves.
        errors.append(
            f"{named(moving)} cannot move: {moving[0].blocked_by}. The moves continue once that is"
            " repaired; or drain the broker, or undo them with `aquifer rebalance --cancel --apply`"
        )
    elected = await execution.elect_preferred(metadata, proposal.elections)
    await execution.lift_unused_throttle(metadata)
    if refusals:
        errors += refusals
    else:
        # All moves were accepted, so a partition with other replicas was changed by another client.
        errors += _overruled_errors(await metadata.snapshot(), proposal)
    return Outcome(applied=True, moving=moving, elected=elected, errors=errors)


async def cancel_moves(
    session: Session, snapshot: Snapshot, is_meant: Callable[[MoveInProgress], bool], *, apply: bool
) -> Cancellation:
    """Selects the moves in progress that `is_meant` accepts, and with `apply` cancels them.

    Their partitions return to the original replicas. Moves that have ended are not undone.
    """
    metadata = session.metadata
    moves = list(filter(is_meant, await read_moves(session, snapshot)))
    errors = []
    if apply:
        errors = await execution.reassign(metadata, {move.name: () for move in moves})
        await execution.lift_unused_throttle(metadata)
    return Cancellation(applied=apply, moves=moves, errors=errors)


def _leaderless_errors(proposal: Proposal) -> list[str]:
    """Returns an error message if partitions must move but have no leader; else an empty list."""
    if not (leaderless := proposal.plan.leaderless):
        return []
    message = (
        f"{named(leaderless)} cannot move without a leader to copy from; start the brokers that"
        " `aquifer status` lists for them, then run this again"
    )
    if any(IN_TRASH in name.topic for name in leaderless):
        message += ". `aquifer trash empty TOPIC` gives up a deleted topic"
    return [message]


def _overruled_errors(snapshot: Snapshot, proposal: Proposal) -> list[str]:
    """Returns an error if another client has cancelled or replaced a move meanwhile."""
    changed = []
    for topic_name, topic in hosted_topics(snapshot).items():
        for partition in topic.partitions:
            name = TopicPartition(topic=topic_name, partition=partition.partition)
            final_replicas = partition.target_replicas or partition.replicas
            if name in proposal.targets and final_replicas != proposal.targets[name]:
                changed.append(name)
    if not changed:
        return []
    return [f"{named(changed)}: the move was cancelled or replaced meanwhile; run this again"]
