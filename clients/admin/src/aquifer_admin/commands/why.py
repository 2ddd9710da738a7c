"""`aquifer why`: explain why a segment is still local, not yet deleted, or unreadable."""

from functools import partial
from typing import Annotated

import typer
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated, is_true
from aquifer_core.text.amounts import as_duration

from aquifer_admin.cluster.lookup import find_topic, partitions_of
from aquifer_admin.cluster.topic_lookup import TopicIdOption
from aquifer_admin.output.documents import Document
from aquifer_admin.segments.explanations import explanation as explanation  # noqa: PLC0414
from aquifer_admin.segments.explanations import read_explanations
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal.bounds import MAX_INT32, MAX_INT64
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, progress_by_count, stacked, table
from aquifer_admin.wal.journal import read_pins
from aquifer_admin.wal.pins import pin_document

_EXPLANATION = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="finding", header="FINDING", bad=lambda finding: finding == "unreadable"),
    Column(key="start_offset", header="START", justify="right"),
    Column(key="end_offset", header="END", justify="right"),
    Column(key="reason", header="REASON"),
    Column(key="for_ms", header="FOR", show=as_duration, justify="right"),
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="last_error_reason", header="LAST ERROR", bad=bool),
    Column(key="text", header="TEXT", wraps=True),
)
_PIN = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="reason", header="REASON"),
    Column(key="oldest_age_ms", header="FOR", show=as_duration, justify="right"),
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
)


def add_to(app: typer.Typer) -> None:
    """Registers the command."""
    command(app, "why")(why)


async def why(
    session: Session,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")],
    partition: Annotated[
        int | None,
        typer.Argument(
            metavar="[PARTITION]", min=0, max=MAX_INT32, help="Default: all partitions."
        ),
    ] = None,
    *,
    topic_id: TopicIdOption = None,
    offset: Annotated[
        int | None,
        typer.Option(min=0, max=MAX_INT64, help="Explain the segments that contain this offset."),
    ] = None,
    segment: Annotated[
        str | None, typer.Option(metavar="ID", help="Explain this remote segment.")
    ] = None,
) -> Report:
    """Explain why segments are still local, when they roll or expire, and whether they can be read."""
    if (offset is not None or segment is not None) and partition is None:
        raise typer.BadParameter("--offset and --segment require PARTITION")
    if offset is not None and segment is not None:
        raise typer.BadParameter("pass --offset or --segment, not both")
    found = await find_topic(session.peer(Role.METADATA), topic, topic_id)
    partitions = partitions_of(found, partition)
    with progress_by_count() as progress:
        advance = partial(progress.advance, progress.add_task("explaining", total=len(partitions)))
        rows = await read_explanations(
            session, partitions, offset=offset, segment=segment, advance=advance
        )
    document: Document = {"topic": topic, "explanations": rows}
    caption = None
    if not is_true(found.configs, REMOTE_STORAGE_ENABLE):
        caption = f"The topic is not tiered, so no manager copies it; see {REMOTE_STORAGE_ENABLE}."
    body = table(f"Explanations for {topic}", _EXPLANATION, rows, caption=caption)
    if is_coordinated(found.configs):
        pins = map(pin_document, await read_pins(session, found.topic_id))
        document["wal_pins"] = [each for each in pins if partition in (None, each["partition"])]
        body = stacked(body, table("Still in the WAL", _PIN, document["wal_pins"]))
    return Report(document=document, body=body)
