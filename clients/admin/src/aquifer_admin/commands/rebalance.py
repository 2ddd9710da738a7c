"""`aquifer rebalance`: evens out replicas and leaders, or changes the replication factor of topics."""

from typing import Annotated

import typer
from aquifer_core.bounds.stored import REPLICAS
from aquifer_core.config.topic import is_coordinated

from aquifer_admin.cluster.lookup import read_snapshot, topic_in
from aquifer_admin.moves.load import drained_brokers
from aquifer_admin.moves.min_insync import read_min_insync_replicas
from aquifer_admin.moves.plan import Goal
from aquifer_admin.moves.proposal import propose
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal import move_operation as operation
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Report


def add_to(app: typer.Typer) -> None:
    """Registers the command."""
    command(app, "rebalance")(rebalance)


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
    apply: operation.Apply = False,
    throttle: operation.Throttle = None,
    no_wait: operation.NoWait = False,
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
    metadata = session.peer(Role.METADATA)
    snapshot = await read_snapshot(metadata)
    named = [topic_in(snapshot, each) for each in topics or ()]
    goal = Goal(
        topics=frozenset(topics or ()),
        drained=drained_brokers(snapshot),
        replication_factor=replication_factor,
        min_insync_replicas={
            each.name: await read_min_insync_replicas(metadata, snapshot, each, replication_factor)
            for each in named
            if replication_factor and not is_coordinated(each.configs)
        },
        balance=replication_factor is None,
    )
    if cancel:
        return await operation.cancel(
            session, snapshot, lambda move: goal.covers(move.topic), apply=apply
        )
    proposal = await propose(session, snapshot, goal, throttle)
    if apply:
        outcome = await operation.carry_out(session, proposal, wait=not no_wait)
    else:
        outcome = await operation.preview(session, snapshot, proposal)
    notes = []
    if any(is_coordinated(each.configs) for each in named or snapshot.topics):
        notes.append("Coordinated topics need no moves: they follow the running brokers.")
    return operation.report(proposal, outcome, *notes)
