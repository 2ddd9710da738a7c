"""`aquifer why`: explain why a segment is still local, not yet deleted, or unreadable."""

from dataclasses import asdict
from typing import Annotated

import typer
from aquifer_core.config.topic import diskless_mode, is_coordinated
from aquifer_core.ids import TopicIdPartition
from aquifer_core.text.amounts import as_duration

from aquifer_admin.cluster.lookup import in_parallel, partitions_of
from aquifer_admin.output.documents import Document
from aquifer_admin.segments.explanations import Explanation, as_diskless
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT64
from aquifer_admin.terminal.columns import END, PARTITION, SEGMENT_ID, START
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.kafka_options import PartitionsArgument, TopicArgument
from aquifer_admin.terminal.render import Column, Report, stacked, stages, table, with_notices
from aquifer_admin.topics.conversion import read_conversion
from aquifer_admin.views.lookup import find_view
from aquifer_admin.wal.pins import coordinated_pins

_EXPLANATION = (
    PARTITION,
    Column(key="finding", header="FINDING", bad=lambda finding: finding == "unreadable"),
    START,
    END,
    Column(key="reason", header="REASON"),
    Column(key="for_ms", header="FOR", show=as_duration, justify="right"),
    SEGMENT_ID,
    Column(key="last_error_reason", header="LAST ERROR", bad=bool),
    Column(key="text", header="TEXT", wraps=True),
)
_PIN = (
    PARTITION,
    Column(key="reason", header="REASON"),
    Column(key="oldest_age_ms", header="FOR", show=as_duration, justify="right"),
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
)
_PENDING = (
    PARTITION,
    Column(key="reason", header="REASON"),
    Column(key="for_ms", header="FOR", show=as_duration, justify="right"),
    Column(key="text", header="TEXT", wraps=True),
)
app = typer.Typer()


@command(app, "why", asks_kafka=True)
async def why(
    session: Session,
    topic: TopicArgument,
    partition: PartitionsArgument = None,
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
    found, view, clusters = await find_view(session, topic, topic_id, or_hidden=True)
    partitions = partitions_of(found, partition)
    with stages() as progress:
        advance = progress("explaining", len(partitions))

        async def explain(where: TopicIdPartition) -> list[Explanation]:
            explanations = await view.explain(where, offset, segment)
            advance(1)
            return explanations

        rows_by_partition = await in_parallel(map(explain, partitions))
    rows = [row for partition_rows in rows_by_partition for row in partition_rows]
    if diskless_mode(found.configs):
        rows = list(map(as_diskless, rows))
    explanations = list(map(asdict, rows))
    document: Document = {"topic": topic, "explanations": explanations}
    body = table(f"Explanations for {topic}", _EXPLANATION, explanations)
    advice = list(filter(None, [await view.advice(found)]))
    if view.kafka_cluster_id is not None:  # Apache Kafka has no conversions and no WAL files.
        notices = [*advice, *clusters.apache.failure_notices, *clusters.unconfirmed_notices]
        return with_notices(Report(document=document, body=body), notices)
    body = stacked(body, *advice)
    if conversion := await read_conversion(session.metadata, found):
        # A step whose partition is None concerns the whole topic.
        pending = [
            asdict(step)
            for step in conversion.pending
            if partition is None or step.partition in (None, partition)
        ]
        document["conversion"] = asdict(conversion) | {"pending": pending}
        title = (
            f"Conversion to a coordinated topic: {conversion.phase}, attempt {conversion.attempt}"
        )
        body = stacked(body, table(title, _PENDING, pending))
    if is_coordinated(found.configs):
        document["wal_pins"] = [
            {key: value for key, value in asdict(pin).items() if key != "files"}
            for pin in await coordinated_pins(session, str(found.topic_id))
            if partition in (None, pin.partition)
        ]
        body = stacked(body, table("Still in the WAL", _PIN, document["wal_pins"]))
    return Report(document=document, body=body)
