"""`aquifer brokers`: list, drain and remove brokers."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from typing import Annotated

import typer
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.text.amounts import as_bytes
from aquifer_core.text.escaping import shortened

from aquifer_admin.cluster.lookup import read_snapshot
from aquifer_admin.moves.execution import mark_drained
from aquifer_admin.moves.load import BrokerLoad, drained_brokers, read_broker_loads
from aquifer_admin.moves.plan import Goal
from aquifer_admin.moves.proposal import propose
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal import move_operation as operation
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, stacked, table

app = typer.Typer(help="List brokers with their load, and retire them.", no_args_is_help=True)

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


@command(app, "list")
async def list_brokers(session: Session) -> Report:
    """List the brokers by rack, with their replicas, leaders, coordinated partitions and bytes."""
    snapshot = await read_snapshot(session.peer(Role.METADATA))
    rows = list(map(asdict, await read_broker_loads(session, snapshot)))
    return Report(document={"brokers": rows}, body=table("Brokers", _BROKER, rows))


@command(app, "drain")
async def drain(
    session: Session,
    broker_ids: Annotated[
        list[int], typer.Argument(metavar="BROKER...", min=0, max=MAX_INT32, help="Broker ids.")
    ],
    *,
    apply: operation.Apply = False,
    throttle: operation.Throttle = None,
    no_wait: operation.NoWait = False,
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
    metadata = session.peer(Role.METADATA)
    snapshot = await read_snapshot(metadata)
    loads = await read_broker_loads(session, snapshot, sizes=False)
    brokers = [_find(loads, each) for each in dict.fromkeys(broker_ids)]
    with_disk = frozenset(each.broker_id for each in brokers if not each.stateless)
    if cancel:
        return await _keep(session, snapshot, with_disk, apply=apply)
    goal = Goal(drained=with_disk | drained_brokers(snapshot))
    proposal = await propose(session, snapshot, goal, throttle)
    if apply:
        for each in with_disk:
            await mark_drained(metadata, each, drained=True)
        outcome = await operation.carry_out(session, proposal, wait=not no_wait)
        loads = await read_broker_loads(session, await read_snapshot(metadata), sizes=False)
        brokers = [each for each in loads if each.broker_id in broker_ids]
        if not (outcome.moving or outcome.errors):
            outcome = replace(outcome, errors=list(_late_replicas(brokers)))
    else:
        outcome = await operation.preview(session, snapshot, proposal)
    return operation.report(proposal, outcome, *_next_steps(brokers))


@command(app, "remove")
async def remove(
    session: Session,
    broker_id: Annotated[
        int, typer.Argument(metavar="BROKER", min=0, max=MAX_INT32, help="Broker id.")
    ],
) -> Report:
    """Forget a broker that is drained and stopped, with its dynamic settings."""
    metadata = session.peer(Role.METADATA)
    loads = await read_broker_loads(session, await read_snapshot(metadata), sizes=False)
    broker = _find(loads, broker_id)
    if broker.stateless:
        raise InvalidRequestError(f"broker {broker_id} is stateless; stopping it removes it")
    if broker.replicas:
        raise InvalidRequestError(
            f"broker {broker_id} still has {counted(broker.replicas, 'replica')};"
            f" first run `aquifer brokers drain {broker_id} --apply`"
        )
    if broker.state != "down":
        raise InvalidRequestError(
            f"broker {broker_id} is running; stop it first, or after a crash wait for its lease to expire"
        )
    stub = ClusterMetadataServiceStub(metadata.channel)
    await metadata.ask(stub.RemoveBroker, pb.RemoveBrokerRequest(broker_id=broker_id), once=True)
    return Report(
        document={"broker_id": broker_id, "removed": True},
        body=stacked(f"Removed broker {broker_id}. Its disks are no longer needed."),
    )


async def _keep(
    session: Session, snapshot: pb.ClusterSnapshot, broker_ids: frozenset[int], *, apply: bool
) -> Report:
    marked = sorted(broker_ids & drained_brokers(snapshot))
    for each in marked if apply else ():
        await mark_drained(session.peer(Role.METADATA), each, drained=False)
    note = (
        "Broker {} takes new replicas again. `aquifer rebalance` gives it its share."
        if apply
        else "With --apply, broker {} takes new replicas again."
    )
    return await operation.cancel(
        session,
        snapshot,
        lambda move: bool(broker_ids & {*move.original_replicas} - {*move.target_replicas}),
        apply=apply,
        notes=list(map(note.format, marked)),
    )


def _find(loads: Sequence[BrokerLoad], broker_id: int) -> BrokerLoad:
    for each in loads:
        if each.broker_id == broker_id:
            return each
    known = shortened(str(sorted(each.broker_id for each in loads)))
    raise RemoteResourceNotFoundError(
        f"broker {broker_id} is not registered; the brokers are {known}",
        reason=ErrorReason.BROKER_NOT_FOUND,
        metadata={"brokerId": str(broker_id)},
    )


def _late_replicas(brokers: Sequence[BrokerLoad]) -> Iterator[str]:
    for each in brokers:
        if each.replicas:
            replicas = counted(each.replicas, "replica")
            yield f"broker {each.broker_id} has got {replicas} meanwhile; run this again"


def _next_steps(brokers: Sequence[BrokerLoad]) -> Iterator[str]:
    for each in brokers:
        name, removal = f"Broker {each.broker_id}", f"`aquifer brokers remove {each.broker_id}`"
        if each.stateless:
            yield f"{name} is stateless and needs no moves. Stopping it removes it."
        elif not each.replicas:
            step = "Run" if each.state == "down" else "Stop it, then run"
            yield f"{name} has no replicas. {step} {removal}."
        if each.homes:
            homes = counted(each.homes, "coordinated partition")
            yield f"{name} is the home of {homes}; other brokers take over when it stops."
