"""`aquifer brokers`: list, drain and remove brokers, and give up the logs that they lack."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Annotated

import typer
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.text.amounts import as_bytes

from aquifer_admin.moves.load import BrokerLoad
from aquifer_admin.moves.retirement import drain_brokers, keep_brokers, remove_broker
from aquifer_admin.output.documents import Document, kafka_fields
from aquifer_admin.output.values import counted
from aquifer_admin.recovery.missing_logs import MissingLog, find_missing_logs, give_up_logs
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.move_options import Apply, NoWait, Throttle
from aquifer_admin.terminal.move_reports import cancellation_report, moves_report, progress_of_moves
from aquifer_admin.terminal.render import Column, Report, stacked, table, with_notices
from aquifer_admin.views.lookup import read_clusters

app = typer.Typer(
    help="List brokers with their load, retire them, and give up their lost logs.",
    no_args_is_help=True,
)

_BROKER = (
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="rack", header="RACK", wraps=True),
    Column(key="address", header="ADDRESS", wraps=True),
    Column(key="state", header="STATE", bad=lambda state: state == "down"),
    Column(key="stateless", header="STATELESS"),
    Column(key="replicas", header="REPLICAS", justify="right"),
    Column(key="leaders", header="LEADERS", justify="right"),
    Column(key="homes", header="HOMES", justify="right"),
    Column(key="log_bytes", header="LOG BYTES", show=as_bytes, justify="right"),
)
_OF_KAFKA = tuple(column for column in _BROKER if column.key not in ("stateless", "homes"))
_MISSING_LOG = (
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="name", header="PARTITION", wraps=True),
    Column(key="directory_id", header="DIRECTORY ID"),
    Column(key="lost", header="OFFSETS LOST", wraps=True),
)


@command(app, "list", asks_kafka=True, on_read_replica=True)
async def list_brokers(session: Session) -> Report:
    """List the brokers by rack, with their replicas, leaders, coordinated partitions and bytes."""
    clusters = await read_clusters(session)
    rows, tables = list[Document](), []
    for view in clusters.views:
        kafka_id = view.kafka_cluster_id
        cluster_rows = [asdict(load) | kafka_fields(kafka_id) for load in await view.broker_loads()]
        title = "Brokers" if kafka_id is None else f"Brokers of Apache Kafka cluster {kafka_id}"
        columns = _BROKER if kafka_id is None else _OF_KAFKA
        if cluster_rows:
            tables.append(table(title, columns, cluster_rows))
        rows += cluster_rows
    body = stacked(*tables or ["Brokers: none"])
    return with_notices(Report(document={"brokers": rows}, body=body), clusters.notices)


@command(app, "drain", kafka_tool="kafka-reassign-partitions.sh")
async def drain(
    session: Session,
    broker_ids: Annotated[
        list[int], typer.Argument(metavar="BROKER...", min=0, max=MAX_INT32, help="Broker ids.")
    ],
    *,
    apply: Apply = False,
    throttle: Throttle = None,
    no_wait: NoWait = False,
    cancel: Annotated[
        bool,
        typer.Option("--cancel", help="Keep the brokers instead: undo their moves in progress."),
    ] = False,
) -> Report:
    """Move all replicas off brokers, running or not, and keep new ones away.

    Shows the plan; --apply carries it out. After an interruption, run the same command again.
    """
    if cancel and throttle:
        raise typer.BadParameter("--cancel takes no --throttle")
    if cancel:
        cancelled, kept_broker_ids = await keep_brokers(session, broker_ids, apply=apply)
        note = (
            "Broker {} takes new replicas again. `aquifer rebalance` gives it its share."
            if apply
            else "With --apply, broker {} takes new replicas again."
        )
        return cancellation_report(cancelled, *map(note.format, kept_broker_ids))
    watcher = None if no_wait else progress_of_moves
    drained = await drain_brokers(session, broker_ids, throttle, watcher, apply=apply)
    return moves_report(drained.proposal, drained.outcome, *_next_steps(drained.brokers))


@command(
    app,
    "remove",
    kafka_tool="kafka-cluster.sh unregister, and then `aquifer kafka forget CLUSTER N`",
)
async def remove(
    session: Session,
    broker_id: Annotated[
        int, typer.Argument(metavar="BROKER", min=0, max=MAX_INT32, help="Broker id.")
    ],
) -> Report:
    """Forget a broker that is drained and stopped, with its dynamic settings."""
    await remove_broker(session, broker_id)
    return Report(
        document={"broker_id": broker_id, "removed": True},
        body=stacked(f"Removed broker {broker_id}. Its disks are no longer needed."),
    )


@command(app, "accept-loss", kafka_tool="kafka-leader-election.sh --election-type UNCLEAN")
async def accept_loss(
    session: Session,
    broker_ids: Annotated[
        list[int], typer.Argument(metavar="BROKER...", min=0, max=MAX_INT32, help="Broker ids.")
    ],
    *,
    topics: Annotated[
        list[str] | None,
        typer.Option("--topic", help="Only this topic, live or in the trash. Repeatable."),
    ] = None,
    apply: Apply = False,
) -> Report:
    """Give up the logs that brokers lack, because their disk or directory is gone for good.

    Shows the records that are lost; --apply lets the partitions go on without them.
    """
    missing = await find_missing_logs(session, broker_ids, topics or ())
    logs = await give_up_logs(session, missing) if apply else missing
    document = {"applied": apply, "logs": list(map(asdict, logs))}
    if not logs:
        return Report(document=document, body=stacked("No partition waits for a missing log."))
    rows = [
        asdict(log)
        | {"name": f"{log.topic}-{log.partition}" + (" in the trash" if log.in_trash else "")}
        | {"lost": _lost_offsets(log)}
        for log in logs
    ]
    note = (
        f"Gave up {counted(len(logs), 'log')}. New records follow the highest offset that is known."
        if apply
        else "Nothing was changed. If the disk still exists, mount it and restart the broker, which loses nothing."
        " The logs of topics that were created without the disk are below its mount point; add that directory to"
        " log.dirs under another path. If the logs are gone, repeat this command with --apply."
    )
    shown = table("Logs given up" if apply else "Missing logs", _MISSING_LOG, rows)
    return Report(document=document, body=stacked(shown, note))


def _lost_offsets(log: MissingLog) -> str:
    """Describes the offsets that are lost if a missing log is given up, for the table."""
    # Remote segments or running replicas have the records below `kept_end_offset`. The partition
    # has certainly reached `known_end_offset`, and may have gone further.
    lost = range(log.kept_end_offset, log.known_end_offset)
    text = f"{offsets_text(lost)}, and any later" if lost else f"any from {lost.start}"
    if log.may_be_on:
        text += f", unless broker {' or '.join(map(str, log.may_be_on))} returns with them"
    return text


def _next_steps(brokers: Sequence[BrokerLoad]) -> Iterator[str]:
    """Yields sentences that tell the operator what remains to retire each drained broker."""
    for broker in brokers:
        name, removal = f"Broker {broker.broker_id}", f"`aquifer brokers remove {broker.broker_id}`"
        if broker.stateless:
            yield f"{name} is stateless and needs no moves. Stopping it removes it."
        elif not broker.replicas:
            step = "Run" if broker.state == "down" else "Stop it, then run"
            yield f"{name} has no replicas. {step} {removal}."
        if broker.homes:
            homes = counted(broker.homes, "coordinated partition")
            yield f"{name} is the home of {homes}; other brokers take over when it stops."
