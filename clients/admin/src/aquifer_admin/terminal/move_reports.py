"""Shows the plan, progress and result of `aquifer rebalance` and `aquifer brokers drain`.

A move is the reassignment of one partition. A proposal is the planned moves and leader elections,
and an outcome says how far they have got.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.text.amounts import as_bytes
from rich.console import RenderableType

from aquifer_admin.moves.log_sizes import total_size
from aquifer_admin.moves.operation import Cancellation, OnProgress, Outcome
from aquifer_admin.moves.progress import MoveInProgress
from aquifer_admin.moves.proposal import Proposal
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import counted
from aquifer_admin.terminal.move_tables import as_throttle, moving_tables, plan_tables
from aquifer_admin.terminal.render import Report, progress_by_bytes, progress_by_count, stacked


def moves_report(proposal: Proposal, outcome: Outcome, *notes: str) -> Report:
    """Returns the report of a proposal and its outcome, followed by `notes` on what to do next."""
    moves, brokers = list(map(asdict, proposal.moves)), list(map(asdict, proposal.brokers))
    moving = list(map(asdict, outcome.moving))
    has_pending_elections = bool(proposal.elections) and not outcome.applied
    document: Document = {
        "applied": outcome.applied,
        "done": not (moving or outcome.errors or has_pending_elections),
        "moves": moves,
        "copy_bytes": proposal.copy_bytes,
        "throttle_bytes_per_second": None if proposal.throttle == LONG_MAX else proposal.throttle,
        "brokers": brokers,
        "moves_in_progress": moving,
        "elected_leaders": outcome.elected,
        "warnings": proposal.warnings,
        "errors": list(outcome.errors),
    }
    parts: list[RenderableType] = [
        *plan_tables(moves, brokers),
        *moving_tables("Moves in progress", moving),
        *(f"Warning: {warning}" for warning in proposal.warnings),
        *(_result(proposal, outcome) if outcome.applied else _forecast(proposal, outcome)),
        *notes,
    ]
    return Report(
        document=document,
        body=stacked(*parts),
        exit_code=int(bool(outcome.errors)),
        errors=outcome.errors,
    )


def cancellation_report(cancelled: Cancellation, *notes: str) -> Report:
    """Returns the report of the moves that were cancelled or would be, followed by `notes`."""
    moves, errors = cancelled.moves, cancelled.errors
    rows = list(map(asdict, moves))
    if not moves:
        summary = "No move to cancel."
    elif cancelled.applied:
        summary = (
            "Some moves were not cancelled."
            if errors
            else f"Cancelled {counted(len(rows), 'move')}."
        )
    else:
        summary = f"Nothing was changed. Add --apply to cancel {counted(len(rows), 'move')}."
    return Report(
        document={"applied": cancelled.applied, "moves": rows, "errors": errors},
        body=stacked(*moving_tables("Moves to cancel", rows), summary, *notes),
        exit_code=int(bool(errors)),
        errors=errors,
    )


@contextmanager
def progress_of_moves(moving: Sequence[MoveInProgress]) -> Iterator[OnProgress]:
    """Shows a progress bar, and yields a function that updates it from the unfinished moves.

    The bar counts bytes, or partitions if the sizes are unknown or zero.
    """
    if sys.stderr.isatty():
        print(
            "If you interrupt, the moves continue; run the command again to resume.",
            file=sys.stderr,
        )
    total_bytes = total_size(move.remaining_bytes for move in moving)
    total = total_bytes or len(moving)
    with progress_by_bytes() if total_bytes else progress_by_count() as progress:
        task = progress.add_task("Moving", total=total)

        def show(unfinished: Sequence[MoveInProgress]) -> None:
            remaining = (
                sum(move.remaining_bytes or 0 for move in unfinished)
                if total_bytes
                else len(unfinished)
            )
            description = f"Moving {counted(len(unfinished), 'partition')}"
            progress.update(task, completed=max(0, total - remaining), description=description)

        yield show


def _forecast(proposal: Proposal, outcome: Outcome) -> list[str]:
    """Returns the closing sentences for a proposal that was not applied."""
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
    """Returns the closing sentences for an applied proposal; none if it had errors."""
    if outcome.errors:
        return []
    if outcome.moving:
        return [
            f"{counted(len(outcome.moving), 'move')} in progress, {as_throttle(proposal.throttle)}."
            " `aquifer status` shows them.",
            "Run this again without --no-wait to wait for them, elect leaders and lift the throttle.",
        ]
    if not proposal.elections:  # A proposal with moves also has elections.
        return ["Nothing has to move."]
    moves, leaders = counted(len(proposal.targets), "move"), counted(outcome.elected, "leader")
    return [f"Done: {moves}, and {leaders} elected."]
