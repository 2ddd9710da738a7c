"""`aquifer why`: explain why a segment is still local, not yet deleted, or unreadable."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated

import typer
from aquifer_core.config.topic import is_coordinated
from aquifer_core.text.amounts import as_duration

from aquifer_admin.apache.lookup import find_apache_topic, logs_of
from aquifer_admin.cluster.lookup import find_topic, partitions_of
from aquifer_admin.cluster.retention import read_topic_defaults, retention_of
from aquifer_admin.output.documents import Document
from aquifer_admin.segments.apache_explanations import explain_apache
from aquifer_admin.segments.explanations import Explanation, read_explanations
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32, MAX_INT64
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.render import (
    Column,
    Report,
    as_bars,
    progress_by_count,
    stacked,
    table,
    with_notices,
)
from aquifer_admin.topics.conversion import read_conversion
from aquifer_admin.wal.pins import coordinated_pins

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
_PENDING = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="reason", header="REASON"),
    Column(key="for_ms", header="FOR", show=as_duration, justify="right"),
    Column(key="text", header="TEXT", wraps=True),
)


def add_to(app: typer.Typer) -> None:
    """Registers the command."""
    command(app, "why", asks_kafka=True)(why)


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
    snapshot = await session.metadata.snapshot()
    of_kafka, view = await find_apache_topic(session, snapshot, topic, topic_id)
    if of_kafka is not None:
        logs = logs_of(of_kafka, partition)
        report = _report(
            topic, await explain_apache(session, of_kafka, logs, offset=offset, segment=segment)
        )
        advice = (
            of_kafka.settings.advice(topic, is_apache_kafka=True) if of_kafka.settings else None
        )
        return with_notices(report, [*filter(None, [advice]), *view.failure_notices])
    found = await find_topic(session.metadata, topic, topic_id, snapshot=snapshot)
    partitions = partitions_of(found, partition)
    with progress_by_count() as bars:
        explanations = await read_explanations(
            session, partitions, offset=offset, segment=segment, progress=as_bars(bars)
        )
    report = _report(topic, explanations)
    document, body = report.document, report.body
    defaults = await read_topic_defaults(session.metadata, snapshot)
    if advice := retention_of(found.configs, defaults).advice(topic):
        body = stacked(body, advice)
    if conversion := await read_conversion(session.metadata, found):
        pending = [
            asdict(pending)
            for pending in conversion.pending
            if None in (partition, pending.partition) or partition == pending.partition
        ]
        document["conversion"] = asdict(conversion) | {"pending": pending}
        title = (
            f"Conversion to a coordinated topic: {conversion.phase}, attempt {conversion.attempt}"
        )
        body = stacked(body, table(title, _PENDING, pending))
    if is_coordinated(found.configs):
        document["wal_pins"] = [
            {key: value for key, value in asdict(pin).items() if key != "files"}
            for pin in await coordinated_pins(session, found.topic_id)
            if partition in (None, pin.partition)
        ]
        body = stacked(body, table("Still in the WAL", _PIN, document["wal_pins"]))
    return Report(document=document, body=body)


def _report(topic: str, explanations: Sequence[Explanation]) -> Report:
    rows = [asdict(explanation) for explanation in explanations]
    document: Document = {"topic": topic, "explanations": rows}
    return Report(document=document, body=table(f"Explanations for {topic}", _EXPLANATION, rows))
