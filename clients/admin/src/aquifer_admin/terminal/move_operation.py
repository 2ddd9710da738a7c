"""What `aquifer rebalance` and `aquifer brokers drain` share: their options, showing a plan, and applying it."""

import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from typing import Annotated

import typer
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import TopicPartition
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.text.amounts import as_bytes
from rich.console import RenderableType

from aquifer_admin.cluster.lookup import read_snapshot
from aquifer_admin.moves import execution
from aquifer_admin.moves.execution import named
from aquifer_admin.moves.log_sizes import total_size
from aquifer_admin.moves.progress import MoveInProgress, read_moves
from aquifer_admin.moves.proposal import Proposal
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal.move_tables import as_throttle, moving_tables, plan_tables
from aquifer_admin.terminal.render import Report, progress_by_bytes, progress_by_count, stacked
from aquifer_admin.terminal.units import bytes_per_second


def _rate(text: str | int) -> int:
    if str(text).strip().lower() in ("none", "unlimited"):
        return LONG_MAX
    if (rate := bytes_per_second(text)) == 0:
        raise typer.BadParameter("nothing would move; use a rate such as 50MiB/s, or unlimited")
    return rate


Apply = Annotated[bool, typer.Option("--apply", help="Carry out the plan; otherwise only show it.")]
Throttle = Annotated[
    int | None,
    typer.Option(
        parser=_rate,
        metavar="RATE",
        help="What each broker may send, and receive, for all moves: 200MiB/s, or unlimited."
        " Default: that of the moves in progress, or 50MiB/s.",
    ),
]
NoWait = Annotated[
    bool, typer.Option("--no-wait", help="Return once the moves have started; they continue.")
]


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


async def preview(session: Session, snapshot: pb.ClusterSnapshot, proposal: Proposal) -> Outcome:
    """Changes nothing."""
    moving = [each for each in await read_moves(session, snapshot) if each.name in proposal.targets]
    return Outcome(applied=False, moving=moving, errors=_left_out(proposal))


async def carry_out(session: Session, proposal: Proposal, *, wait: bool) -> Outcome:
    """Starts the moves. With `wait` it sees them through, elects leaders and lifts the throttle."""
    metadata = session.peer(Role.METADATA)
    errors = _left_out(proposal)
    if proposal.targets:
        await execution.set_throttle(metadata, proposal.throttle)
    refusals = await execution.reassign(
        metadata, {each.name: each.target for each in proposal.plan.moves}
    )
    moving = await read_moves(session, await read_snapshot(metadata))
    moving = [each for each in moving if each.name in proposal.targets]
    if moving and not wait:
        return Outcome(applied=True, moving=moving, errors=errors + refusals)
    if moving:
        moving = await _follow(session, proposal, moving)
    if moving:
        errors.append(
            f"{named(moving)} cannot move: {moving[0].blocked_by}. The moves continue once that is"
            " repaired; or drain the broker, or undo them with `aquifer rebalance --cancel --apply`"
        )
    elected = await execution.elect_preferred(metadata, proposal.elections)
    await execution.lift_unused_throttle(metadata)
    errors += refusals or _overruled(await read_snapshot(metadata), proposal)
    return Outcome(applied=True, moving=moving, elected=elected, errors=errors)


def report(proposal: Proposal, outcome: Outcome, *notes: str) -> Report:
    """The plan, what has become of it, and `notes` on what to do next."""
    moving = list(map(asdict, outcome.moving))
    document: Document = {
        "applied": outcome.applied,
        "done": not (moving or outcome.errors) and (outcome.applied or not proposal.elections),
        "moves": proposal.moves,
        "copy_bytes": proposal.copy_bytes,
        "throttle_bytes_per_second": None if proposal.throttle == LONG_MAX else proposal.throttle,
        "brokers": proposal.brokers,
        "moves_in_progress": moving,
        "elected_leaders": outcome.elected,
        "warnings": proposal.warnings,
        "errors": list(outcome.errors),
    }
    parts: list[RenderableType] = [
        *plan_tables(proposal.moves, proposal.brokers),
        *moving_tables("Moves in progress", moving),
        *(f"Warning: {each}" for each in proposal.warnings),
        *(_result(proposal, outcome) if outcome.applied else _forecast(proposal, outcome)),
        *notes,
    ]
    return Report(
        document=document,
        body=stacked(*parts),
        exit_code=int(bool(outcome.errors)),
        errors=outcome.errors,
    )


async def cancel(
    session: Session,
    snapshot: pb.ClusterSnapshot,
    is_meant: Callable[[MoveInProgress], bool],
    *,
    apply: bool,
    notes: Sequence[str] = (),
) -> Report:
    """Returns moving partitions to their original replicas. Moves that have ended stay."""
    metadata = session.peer(Role.METADATA)
    moves = list(filter(is_meant, await read_moves(session, snapshot)))
    errors = []
    if apply:
        errors = await execution.reassign(metadata, {each.name: () for each in moves})
        await execution.lift_unused_throttle(metadata)
    rows = list(map(asdict, moves))
    if not moves:
        summary = "No move to cancel."
    elif apply:
        summary = (
            "Some moves were not cancelled."
            if errors
            else f"Cancelled {counted(len(rows), 'move')}."
        )
    else:
        summary = f"Nothing was changed. Add --apply to cancel {counted(len(rows), 'move')}."
    return Report(
        document={"applied": apply, "moves": rows, "errors": errors},
        body=stacked(*moving_tables("Moves to cancel", rows), summary, *notes),
        exit_code=int(bool(errors)),
        errors=errors,
    )


async def _follow(
    session: Session, proposal: Proposal, moving: Sequence[MoveInProgress]
) -> list[MoveInProgress]:
    if sys.stderr.isatty():
        print(
            "If you interrupt, the moves continue; run the command again to resume.",
            file=sys.stderr,
        )
    total_bytes = total_size(each.remaining_bytes for each in moving)
    total = total_bytes or len(moving)
    with progress_by_bytes() if total_bytes else progress_by_count() as progress:
        task = progress.add_task("Moving", total=total)

        def show(left: Sequence[MoveInProgress]) -> None:
            rest = sum(each.remaining_bytes or 0 for each in left) if total_bytes else len(left)
            description = f"Moving {counted(len(left), 'partition')}"
            progress.update(task, completed=max(0, total - rest), description=description)

        return await execution.await_moves(session, proposal.targets, show)


def _left_out(proposal: Proposal) -> list[str]:
    if not (leaderless := proposal.plan.leaderless):
        return []
    return [
        f"{named(leaderless)} cannot move without a leader to copy from; start the brokers that"
        " `aquifer status` lists for them, then run this again"
    ]


def _overruled(snapshot: pb.ClusterSnapshot, proposal: Proposal) -> list[str]:
    """Another client may have cancelled or replaced a move meanwhile."""
    changed = [
        name
        for topic in snapshot.topics
        for each in topic.partitions
        if (name := TopicPartition(topic=topic.name, partition=each.partition)) in proposal.targets
        and tuple(each.target_replicas or each.replicas) != proposal.targets[name]
    ]
    if not changed:
        return []
    return [f"{named(changed)}: the move was cancelled or replaced meanwhile; run this again"]


def _forecast(proposal: Proposal, outcome: Outcome) -> list[str]:
    if proposal.moves:
        size = "" if proposal.copy_bytes is None else f" that copy {as_bytes(proposal.copy_bytes)}"
        return [
            f"{counted(len(proposal.moves), 'move')}{size}, {as_throttle(proposal.throttle)}.",
            "Nothing was changed. Add --apply to carry out the plan.",
        ]
    if outcome.moving:
        return ["No further move is needed. Add --apply to wait for those in progress."]
    if proposal.elections:
        partitions = counted(len(proposal.elections), "partition")
        return [
            f"No replica has to move. Add --apply to elect the preferred leader of {partitions}."
        ]
    return [] if outcome.errors else ["Nothing has to move."]


def _result(proposal: Proposal, outcome: Outcome) -> list[str]:
    if outcome.errors:
        return []
    if outcome.moving:
        return [
            f"{counted(len(outcome.moving), 'move')} in progress, {as_throttle(proposal.throttle)}."
            " `aquifer status` shows them.",
            "Run this again without --no-wait to wait for them, elect leaders and lift the throttle.",
        ]
    if not proposal.elections:
        return ["Nothing has to move."]
    moves, leaders = counted(len(proposal.targets), "move"), counted(outcome.elected, "leader")
    return [f"Done: {moves}, and {leaders} elected."]
