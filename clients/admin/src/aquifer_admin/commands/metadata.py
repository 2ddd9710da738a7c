"""`aquifer metadata`: rebuild, import and export remote segment metadata."""

from collections import Counter
from typing import Annotated

import typer

from aquifer_admin.command import command
from aquifer_admin.commands import metadata_topic
from aquifer_admin.connection import Role, Session
from aquifer_admin.documents import Document
from aquifer_admin.rebuild_plan import Action, PartitionKey, PlannedSegment
from aquifer_admin.rebuilding import apply, plan, read_holdings
from aquifer_admin.render import Column, Report, as_bytes, progress_by_count, stacked, table

app = typer.Typer(
    help="Rebuild remote segment metadata, or move it to and from Kafka's metadata topic.",
    no_args_is_help=True,
)
metadata_topic.add_to(app)

_PARTITION = (
    Column(key="topic", header="TOPIC"),
    Column(key="topic_id", header="TOPIC ID"),
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="start_offset", header="START", justify="right"),
    Column(key="end_offset", header="END", justify="right"),
    Column(key="add", header="ADD", justify="right"),
    Column(key="finish", header="FINISH", justify="right"),
    Column(key="known", header="KNOWN", justify="right"),
    Column(key="superseded", header="SUPERSEDED", justify="right"),
    Column(key="add_bytes", header="BYTES TO ADD", show=as_bytes, justify="right"),
)
_REFUSED = (
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="error", header="ERROR", wraps=True, bad=bool),
)


@command(app, "rebuild")
async def rebuild(
    session: Session,
    topic: Annotated[
        str | None, typer.Option("--topic", help="Only segments of topics with this name.")
    ] = None,
    write: Annotated[
        bool, typer.Option("--apply", help="Apply the changes; the default is a dry run.")
    ] = False,
) -> Report:
    """Rebuild segment metadata from the manifests in the object store after losing the database.

    Run it before starting brokers and managers, which would treat partly rebuilt segments as
    abandoned copies. Known segments are unchanged, so it is safe to repeat. Exits with 1 if a
    manifest is corrupt or a segment is rejected; the others are still rebuilt.
    """
    metadata = session.peer(Role.METADATA)
    with progress_by_count() as progress:
        holdings = await read_holdings(session.peer(Role.STORAGE), topic, progress)
        planned = await plan(metadata, holdings.segments)
        refused = await apply(metadata, planned, progress) if write else {}
    rows = [_partition_row(key, segments) for key, segments in planned.items()]
    totals = Counter(str(each.action) for segments in planned.values() for each in segments)
    refusals = [{"segment_id": segment_id, "error": text} for segment_id, text in refused.items()]
    failed = bool(refusals) or holdings.damage is not None
    document: Document = {
        "ok": not failed,
        "applied": write,
        "stored_segments": len(holdings.segments),
        **{str(action): totals[action] for action in Action},
        "damage": holdings.damage,
        "refused": refusals,
        "partitions": rows,
    }
    title = "Rebuilt" if write else "To rebuild; nothing is written without --apply"
    body = stacked(
        table(title, _PARTITION, rows, caption=holdings.damage),
        *([table("Refused", _REFUSED, refusals)] if refusals else []),
    )
    return Report(document=document, body=body, exit_code=int(failed))


def _partition_row(key: PartitionKey, segments: list[PlannedSegment]) -> Document:
    topic, topic_id, partition = key
    counts = Counter(str(each.action) for each in segments)
    return {
        "topic": topic,
        "topic_id": topic_id,
        "partition": partition,
        "start_offset": min(each.metadata.start_offset for each in segments),
        "end_offset": max(each.metadata.end_offset for each in segments),
        **{str(action): counts[action] for action in Action},
        "add_bytes": sum(
            each.metadata.segment_size_bytes for each in segments if each.action is Action.ADD
        ),
    }
