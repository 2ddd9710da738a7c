"""`aquifer scrub`: compare metadata with the object store and repair differences."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import typer
from aquifer.common.v1 import partition_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.config.topic import may_have_placeholders
from aquifer_core.health.audit import accept_command
from aquifer_core.text.amounts import as_bytes
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.cluster.lookup import find_topic, partitions_of, read_snapshot
from aquifer_admin.cluster.managed import managers_of
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.recovery.losses import TopicLosses
from aquifer_admin.segments.lookup import deleted_partition
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.services.in_turn import in_turn
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.render import Column, Report, stacked, table
from aquifer_admin.terminal.units import seconds

_FINDING = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="action", header="FINDING", bad=bool),
    Column(key="reason", header="REASON"),
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="start_offset", header="START", justify="right"),
    Column(key="end_offset", header="END", justify="right"),
    Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right"),
    Column(key="remedy", header="REMEDY"),
    Column(key="healed", header="HEALED"),
    Column(key="detail", header="DETAIL", wraps=True),
)
_ERROR = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="error_reason", header="ERROR", bad=bool),
    Column(key="error", header="TEXT", wraps=True),
)
_WAL_FINDING = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="problem", header="FINDING", bad=bool),
    Column(key="file", header="WAL FILE"),
    Column(key="offsets", header="OFFSETS", wraps=True),
)
_GAP = (_WAL_FINDING[0], _WAL_FINDING[-1])
_RUN_TIMEOUT_S = 600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class _Found:
    """Findings of one partition, and whether they were truncated."""

    partition: int
    findings: list[Document]
    more: bool


def add_to(app: typer.Typer) -> None:
    """Registers the command."""
    command(app, "scrub")(scrub)


async def scrub(
    session: Session,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")],
    partition: Annotated[
        int | None,
        typer.Argument(
            metavar="[PARTITION]", min=0, max=MAX_INT32, help="Default: all partitions."
        ),
    ] = None,
    *,
    heal: Annotated[
        bool,
        typer.Option(
            "--heal", help="Remove proven orphans; copy missing segments again from a broker."
        ),
    ] = False,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="Heal, then give up the records that stay lost: delete the rest of their segments, and let consumers skip them.",
        ),
    ] = False,
    shallow: Annotated[
        bool, typer.Option("--shallow", help="Only check that objects exist; read no data.")
    ] = False,
    topic_id: Annotated[
        str | None,
        typer.Option(
            help="Selects the topic when several have its name. A deleted topic also needs PARTITION."
        ),
    ] = None,
    run_timeout: Annotated[
        float,
        typer.Option(
            parser=seconds, metavar="DURATION", help="Time limit per partition, such as 30m."
        ),
    ] = _RUN_TIMEOUT_S,
) -> Report:
    """Audit a topic's offsets, and find missing, extra and corrupt segments and damaged WAL files.

    Read-only without --heal or --accept-loss. Exits with 1 if problems remain.
    """
    heal |= accept_loss
    wal: list[Document] | None = None
    losses = None
    if topic_id is None or partition is None or accept_loss:
        snapshot = await read_snapshot(session.peer(Role.METADATA))
        found = await find_topic(session.peer(Role.METADATA), topic, topic_id, snapshot=snapshot)
        partitions = partitions_of(found, partition)
        losses = TopicLosses(session, snapshot, found, map(tip_from_pb, partitions))
        if accept_loss:
            await losses.require_right_store()
        if may_have_placeholders(found.configs):
            wal = await losses.damaged_files(shallow=shallow)
    else:
        partitions = [deleted_partition(topic, topic_id, partition)]
    found_in_each, failed = await in_turn(
        partitions,
        lambda where: _scrub(
            session,
            where,
            heal=heal,
            discard_lost=accept_loss,
            shallow=shallow,
            timeout_s=run_timeout,
        ),
    )
    if losses and accept_loss:
        await losses.accept()
        wal = wal and [each for each in wal if each["offsets"] is None]
    audit = await losses.audit() if losses else []
    gaps = [
        {"partition": each.partition, "offsets": offsets_text(each.offsets)}
        for each in (losses.accepted if losses else ())
    ]
    rows = [row for found_in_one in found_in_each for row in found_in_one.findings]
    more = [found_in_one.partition for found_in_one in found_in_each if found_in_one.more]
    errors: list[Document] = [
        {
            "partition": where.partition,
            "error_reason": error.reason.value,
            "error": error.message,
        }
        for where, error in failed
    ]
    ok = not errors and not more and not wal and all(row["healed"] for row in rows)
    ok &= not any(each.is_error for each in audit)
    is_lost = wal or any(not row["healed"] and row["action"] != "extra" for row in rows)
    remedy = (
        f"Restore the objects, or give up what cannot be healed with {accept_command(topic, partition)}."
        if is_lost and losses
        else None
    )
    document = {
        "topic": topic,
        "heal": heal,
        "ok": ok,
        "more": more,
        "findings": rows,
        "errors": errors,
        "audit": finding_documents(audit),
        "accepted_gaps": gaps,
        "remedy": remedy,
    }
    body = table(f"Findings in {topic}", _FINDING, rows, caption=_left(more))
    if wal is not None:
        document["wal_findings"] = wal
        body = stacked(body, table("Findings in WAL files", _WAL_FINDING, wal))
    if errors:
        body = stacked(body, table("Scrub incomplete", _ERROR, errors))
    if gaps:
        body = stacked(body, table("Accepted gaps", _GAP, gaps))
    body = stacked(body, *finding_lines(audit), *filter(None, [remedy]))
    return Report(document=document, body=body, exit_code=int(not ok))


async def _scrub(
    session: Session,
    where: partition_pb2.TopicIdPartition,
    *,
    heal: bool,
    discard_lost: bool,
    shallow: bool,
    timeout_s: float,
) -> _Found:
    """Scrubs one partition on its leader's manager, or on any manager if it has none."""
    known = await managers_of(session, where)
    peer = known[0][0] if known else session.replicas(Role.MANAGER)[0]
    stub = RemoteLogManagerServiceStub(peer.channel)
    request = manager_pb2.RunTaskRequest(
        topic_id_partition=where,
        type=manager_pb2.TASK_TYPE_SCRUB,
        heal=heal,
        discard_lost=discard_lost,
        shallow=shallow,
    )
    answer = await peer.ask(stub.RunTask, request, timeout_s=timeout_s, once=True)
    return _Found(
        partition=where.partition,
        findings=[
            {"partition": where.partition, **documents.task_action(each)} for each in answer.actions
        ],
        more=answer.more,
    )


def _left(partitions: Sequence[int]) -> str | None:
    """Advice for partitions whose findings were truncated."""
    if not partitions:
        return None
    numbers = ", ".join(map(str, partitions))
    return f"partition {numbers}: more findings remain; heal these and scrub again"
