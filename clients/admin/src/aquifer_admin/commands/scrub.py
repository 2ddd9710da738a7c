"""`aquifer scrub`: compare metadata with the object store and repair differences."""

from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Annotated

import typer
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.health.audit import accept_command

from aquifer_admin.output import documents
from aquifer_admin.output.values import counted
from aquifer_admin.recovery.scrub import scrub_topic
from aquifer_admin.recovery.scrub_results import Scrubbed, ScrubOptions
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import END, FAILURE, PARTITION, SEGMENT_ID, SIZE, START
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.kafka_options import PartitionsArgument, TopicArgument
from aquifer_admin.terminal.prompts import YesOption, confirm_loss, is_interactive
from aquifer_admin.terminal.render import Column, Report, stacked, table, with_notices
from aquifer_admin.terminal.segment_reports import other_plugin_text
from aquifer_admin.terminal.units import seconds

_FINDING = (
    PARTITION,
    Column(key="action", header="FINDING", bad=bool),
    Column(key="reason", header="REASON"),
    SEGMENT_ID,
    START,
    END,
    SIZE,
    Column(key="remedy", header="REMEDY"),
    Column(key="healed", header="HEALED"),
    Column(key="detail", header="DETAIL", wraps=True),
)
_ERROR = (PARTITION, *FAILURE)
_OFFSETS = Column(key="offsets", header="OFFSETS", wraps=True)
_PROBLEM = Column(key="problem", header="FINDING", bad=bool)
_WAL_FINDING = (PARTITION, _PROBLEM, Column(key="file", header="WAL FILE"), _OFFSETS)
_MIRROR_FINDING = (
    _PROBLEM,
    Column(key="name", header="OBJECT"),
    Column(key="detail", header="DETAIL", wraps=True),
)
_MIRROR_REMEDY = (
    "No record is lost, but a rebuild without the database would have gaps. Restore the mirror's objects or keys,"
    " or back up the database now. The findings end when the records of that time are tiered."
)
_GAP = (PARTITION, _OFFSETS)
_RUN_TIMEOUT_S = 600.0
app = typer.Typer()


@command(app, "scrub", asks_kafka=True)
async def scrub(
    session: Session,
    topic: TopicArgument,
    partition: PartitionsArgument = None,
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
            help=(
                "Heal, then give up the records that stay lost: delete the rest of their "
                "segments, and let consumers skip them."
            ),
        ),
    ] = False,
    shallow: Annotated[
        bool, typer.Option("--shallow", help="Only check that objects exist; read no data.")
    ] = False,
    topic_id: Annotated[
        str | None,
        typer.Option(
            help=(
                "Selects the topic when several have its name, or one in the trash. An erased "
                "topic also needs PARTITION."
            )
        ),
    ] = None,
    run_timeout: Annotated[
        float,
        typer.Option(
            parser=seconds, metavar="DURATION", help="Time limit per partition, such as 30m."
        ),
    ] = _RUN_TIMEOUT_S,
    yes: YesOption = False,
) -> Report:
    """Audit a topic's offsets, and find missing, extra and corrupt segments, and damage to WAL
    files and the journal's mirror.

    Read-only without --heal or --accept-loss. Exits with 1 if problems remain.
    """
    heal |= accept_loss
    options = ScrubOptions(
        heal=heal, accept_loss=accept_loss, shallow=shallow, timeout_s=run_timeout
    )
    if accept_loss and is_interactive() and not yes:
        # A first, read-only scrub counts the records that the operator is asked to give up.
        read_only_options = replace(options, heal=False, accept_loss=False)
        found = await scrub_topic(session, topic, partition, topic_id, read_only_options)
        if records := found.unhealable_records:
            confirm_loss(
                f"This deletes what is left of damaged segments of {topic} with {counted(records, 'record')}.",
                yes=False,
            )
    found = await scrub_topic(session, topic, partition, topic_id, options)
    return _report(topic, partition, topic_id, found, heal=heal)


def _report(
    topic: str, partition: int | None, topic_id: str | None, found: Scrubbed, *, heal: bool
) -> Report:
    """Reports a scrub's findings in segments, WAL files and the journal's mirror, with a remedy.

    Exits with 1 if problems remain. `topic`, `partition` and `topic_id` are the command's
    arguments, which the remedy repeats.
    """
    rows = [
        {"partition": number, **documents.task_action(action)} for number, action in found.findings
    ]
    errors = [
        {"partition": number, "error_reason": error.reason.value, "error": error.message}
        for number, error in found.errors
    ]
    gaps = [
        {"partition": gap.partition, "offsets": offsets_text(gap.offsets)} for gap in found.accepted
    ]
    audit = found.audit or []
    remedy = None
    if found.has_loss_to_accept:
        # `lost_remedy` is set if this command cannot accept the loss.
        remedy = found.lost_remedy or (
            f"Restore the objects, or give up what cannot be healed with {accept_command(topic, partition, topic_id)}."
        )
    document = {
        "topic": topic,
        "heal": heal,
        "ok": found.ok,
        "more": found.truncated,
        "findings": rows,
        "errors": errors,
        "audit": finding_documents(audit),
        "accepted_gaps": gaps,
        "remedy": remedy,
    }
    body = table(
        f"Findings in {topic}", _FINDING, rows, caption=_truncation_caption(found.truncated)
    )
    if found.wal is not None:
        wal = []
        for damaged in found.wal:
            offsets = list(map(offsets_text, damaged.offsets or ()))
            wal.append(asdict(damaged.damage) | {"offsets": offsets or None})
        document["wal_findings"] = wal
        body = stacked(body, table("Findings in WAL files", _WAL_FINDING, wal))
    if found.mirror is not None:
        mirror = list(map(asdict, found.mirror))
        document["mirror_findings"] = mirror
        if mirror:
            shown = table("Findings in the journal's mirror", _MIRROR_FINDING, mirror)
            body = stacked(body, shown, _MIRROR_REMEDY)
            document["remedy"] = remedy or _MIRROR_REMEDY
    if found.other_plugin_segments:
        document["other_plugin_segments"] = found.other_plugin_segments
        body = stacked(body, other_plugin_text(found.other_plugin_segments))
    if errors:
        body = stacked(body, table("Scrub incomplete", _ERROR, errors))
    if gaps:
        body = stacked(body, table("Accepted gaps", _GAP, gaps))
    body = stacked(body, *finding_lines(audit), *filter(None, [remedy]))
    report = Report(document=document, body=body, exit_code=int(not found.ok))
    return with_notices(report, found.notices)


def _truncation_caption(partitions: Sequence[int]) -> str | None:
    """Returns advice for the partitions whose findings were truncated."""
    if not partitions:
        return None
    numbers = ", ".join(map(str, partitions))
    return f"partition {numbers}: more findings remain; heal these and scrub again"
