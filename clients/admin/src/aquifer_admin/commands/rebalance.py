"""`aquifer rebalance`: evens out replicas and leaders, or changes the replication factor of topics."""

from typing import Annotated

import typer
from aquifer_core.bounds.stored import REPLICAS
from aquifer_core.config.topic import is_coordinated

from aquifer_admin.moves.operation import cancel_moves, carry_out, declare_factor, preview
from aquifer_admin.moves.proposal import propose, rebalancing_goal
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.move_options import Apply, NoWait, Throttle
from aquifer_admin.terminal.move_reports import cancellation_report, moves_report, progress_of_moves
from aquifer_admin.terminal.render import Report

app = typer.Typer()


@command(app, "rebalance", nodes_only=True, kafka_tool="kafka-reassign-partitions.sh")
async def rebalance(
    session: Session,
    *,
    topics: Annotated[
        list[str] | None,
        typer.Option("--topic", metavar="TOPIC", help="Move only this topic; repeatable."),
    ] = None,
    replication_factor: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=REPLICAS.most,
            metavar="N",
            help="Add or drop replicas of the named topics, and move no others.",
        ),
    ] = None,
    apply: Apply = False,
    throttle: Throttle = None,
    no_wait: NoWait = False,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Undo the moves that are in progress instead.")
    ] = False,
) -> Report:
    """Spread replicas and leaders over brokers and racks, or change a topic's replication factor.

    Shows the plan; --apply carries it out. After an interruption, run the same command again.
    """
    if cancel and (replication_factor or throttle):
        raise typer.BadParameter("--cancel takes neither --replication-factor nor --throttle")
    if replication_factor and not topics:
        raise typer.BadParameter("--replication-factor needs --topic")
    snapshot = await session.metadata.snapshot()
    goal = await rebalancing_goal(session.metadata, snapshot, topics or (), replication_factor)
    if cancel:
        cancelled = await cancel_moves(
            session, snapshot, lambda move: goal.covers(move.topic), apply=apply
        )
        return cancellation_report(cancelled)
    proposal = await propose(session, snapshot, goal, throttle)
    if apply:
        outcome = await carry_out(session, proposal, None if no_wait else progress_of_moves)
    else:
        outcome = await preview(session, snapshot, proposal)
    coordinated = [
        topic.name
        for topic in snapshot.topics
        if goal.covers(topic.name) and is_coordinated(topic.configs)
    ]
    notes = []
    if coordinated:
        notes.append("Coordinated topics need no moves: they follow the running brokers.")
    if coordinated and replication_factor:
        if apply:
            await declare_factor(session, coordinated, replication_factor)
        notes.append(
            f"{'They now' if apply else 'With --apply they'} show clients the replication factor"
            f" {replication_factor}, which changes nothing about their durability."
        )
    return moves_report(proposal, outcome, *notes)
