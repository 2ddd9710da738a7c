"""`aquifer segments`: list, inspect and verify remote segments."""

from dataclasses import replace
from typing import Annotated

import typer
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.text.amounts import as_bytes

from aquifer_admin.output import documents
from aquifer_admin.output.values import as_time
from aquifer_admin.segments.each_segment import is_of_another_plugin
from aquifer_admin.segments.lookup import FINISHED, find_history, find_manifest
from aquifer_admin.segments.verification import verify_segments
from aquifer_admin.segments.warming import warm_segments
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import END, PARTITION, SEGMENT_ID, SIZE, START, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.kafka_options import TopicArgument
from aquifer_admin.terminal.moments import moment_ms
from aquifer_admin.terminal.render import (
    Column,
    Report,
    details,
    progress_by_bytes,
    stacked,
    stages,
    table,
    with_notices,
)
from aquifer_admin.terminal.segment_reports import verified_report, warmed_report
from aquifer_admin.terminal.units import size_up_to
from aquifer_admin.views.segments import SegmentSources, find_segments, find_sources

app = typer.Typer(help="List, describe, verify and warm remote segments.", no_args_is_help=True)

_EPOCHS = Column(
    key="leader_epochs",
    header="EPOCHS",
    show=lambda epochs: " ".join(f"{epoch['epoch']}@{epoch['start_offset']}" for epoch in epochs),
)
_SEGMENT = (
    SEGMENT_ID,
    PARTITION,
    START,
    END,
    SIZE,
    Column(key="state", header="STATE", show=lambda state: state or "unknown"),
    Column(key="max_timestamp_ms", header="NEWEST RECORD", show=as_time),
)
_DESCRIBED = (
    TOPIC,
    TOPIC_ID,
    *_SEGMENT,
    Column(key="broker_id", header="BROKER"),
    _EPOCHS,
    Column(key="event_timestamp_ms", header="CHANGED", show=as_time),
    Column(key="txn_index_empty", header="NO ABORTED TRANSACTION"),
)
_STORED = (
    Column(key="object_keys", header="OBJECTS", show=list),
    Column(key="stored_bytes", header="STORED", show=as_bytes),
    Column(key="original_bytes", header="ORIGINAL", show=as_bytes),
    Column(key="chunk_count", header="CHUNKS"),
    Column(key="codec", header="CODEC"),
    Column(key="key_id", header="KEY ID"),
    Column(
        key="sha256",
        header="SHA-256",
        show=lambda digests: [f"{digest} {part}" for part, digest in digests.items()],
    ),
    Column(key="writer_version", header="WRITER"),
)
_EVENT = (
    Column(key="timestamp_ms", header="TIME", show=as_time),
    Column(key="from_state", header="FROM"),
    Column(key="to_state", header="TO"),
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="leader_epoch", header="EPOCH", justify="right"),
    Column(key="reason", header="REASON", wraps=True),
    Column(key="trace_id", header="TRACE"),
)
IdArgument = Annotated[str, typer.Argument(metavar="ID", help="Remote segment id (22 characters).")]
TopicOption = Annotated[
    str | None, typer.Option("--topic", help="Search only this topic, which is faster.")
]
PartitionOption = Annotated[
    int | None, typer.Option("--partition", min=0, max=MAX_INT32, help="Only this partition.")
]


@command(app, "list", asks_kafka=True)
async def list_segments(
    session: Session,
    topic: TopicArgument,
    partition: PartitionOption = None,
    topic_id: TopicIdOption = None,
    at_ms: Annotated[
        int | None,
        typer.Option(
            "--at",
            metavar="TIME",
            parser=moment_ms,
            help="Show the segments as of a time, such as 2027-03-01T12:00Z, or 2h for two hours ago.",
        ),
    ] = None,
) -> Report:
    """List a topic's remote segments in any state, now or at a past time (--at)."""
    sources = await find_sources(session, topic, partition, topic_id)
    rows = [_row(segment, sources) for segment in await sources.segments(session, at_ms)]
    # Several topics may have the name. If none has segments, the ids come from their partitions.
    ids_with_segments = {row["topic_id"] for row in rows}
    ids = sorted(ids_with_segments or {str(where.topic_id) for where in sources.partitions})
    only_id = ids[0] if len(ids) == 1 else None
    document = {"topic": topic, "topic_id": only_id, "topic_ids": ids, "segments": rows}
    columns = _SEGMENT if only_id else (TOPIC_ID, *_SEGMENT)
    body = table(f"Segments of {topic}", columns, rows)
    return with_notices(Report(document=document, body=body), sources.notices)


@command(app, "describe", asks_kafka=True)
async def describe(
    session: Session,
    segment_id: IdArgument,
    topic: TopicOption = None,
    partition: PartitionOption = None,
) -> Report:
    """Show the metadata and manifest of a segment."""
    [metadata], sources = await find_segments(session, [segment_id], topic, partition)
    manifest = await find_manifest(session, metadata)
    row = _row(metadata, sources)
    stored = None if manifest is None else documents.stored_segment(manifest)
    # A finished segment without a manifest is damaged, unless another plugin wrote it.
    lacks_manifest = stored is None and metadata.state == FINISHED
    body = stacked(
        details("Segment", _DESCRIBED, row),
        table("Stored", _STORED, []) if stored is None else details("Stored", _STORED, stored),
    )
    report = with_notices(
        Report(document={"segment": row, "stored": stored}, body=body), sources.notices
    )
    if lacks_manifest and await is_of_another_plugin(session, metadata):
        return with_notices(report, ["Another storage plugin wrote this segment."])
    return replace(report, exit_code=int(lacks_manifest))


@command(app, "history", asks_kafka=True)
async def history(
    session: Session,
    segment_id: IdArgument,
    *,
    topic: TopicOption = None,
    topic_id: Annotated[
        str | None, typer.Option(help="Id of a deleted topic; requires --topic and --partition.")
    ] = None,
    partition: PartitionOption = None,
) -> Report:
    """Show every state change of a segment, even a deleted one."""
    if topic is not None and topic_id is None:
        sources = await find_sources(session, topic, partition)
        # `unknown` has the ids of the topics whose segments the metadata service does not keep.
        is_metadata_elsewhere = all(
            str(where.topic_id) in sources.unknown for where in sources.partitions
        )
        if is_metadata_elsewhere:
            sources.require_history()  # Raises an error that says why there is no history.
    where, events = await find_history(session, segment_id, topic, partition, topic_id)
    rows = [documents.segment_event(event) for event in events]
    document = {
        "segment_id": segment_id,
        "topic": where.topic,
        "partition": where.partition,
        "events": rows,
    }
    return Report(document=document, body=table(f"History of {segment_id}", _EVENT, rows))


@command(app, "verify", asks_kafka=True)
async def verify(
    session: Session,
    segment_ids: Annotated[
        list[str] | None, typer.Argument(metavar="[ID...]", help="Remote segment ids.")
    ] = None,
    topic: TopicOption = None,
    topic_id: TopicIdOption = None,
    partition: PartitionOption = None,
) -> Report:
    """Verify every checksum of the given segments, or of all finished segments of a topic."""
    if not segment_ids and topic is None:
        raise typer.BadParameter(
            "nothing to verify; pass segment ids, or --topic for all of its segments"
        )
    if segment_ids and topic_id is not None:
        raise typer.BadParameter("give segment ids or --topic-id, not both")
    if segment_ids:
        segments, sources = await find_segments(session, segment_ids, topic, partition)
    else:
        sources = await find_sources(session, str(topic), partition, topic_id)
        segments = await sources.finished(session)
    with progress_by_bytes() as bars:
        bar = bars.add_task("verifying", total=None)
        outcomes = await verify_segments(
            session, segments, lambda done, total: bars.update(bar, completed=done, total=total)
        )
    return with_notices(verified_report(outcomes), sources.notices)


@command(app, "warm", asks_kafka=True)
async def warm(
    session: Session,
    segment_ids: Annotated[list[str], typer.Argument(metavar="ID...", help="Remote segment ids.")],
    *,
    topic: TopicOption = None,
    partition: PartitionOption = None,
    start_position: Annotated[
        int,
        typer.Option(
            parser=size_up_to(MAX_INT32), metavar="SIZE", help="First position in the `.log` file."
        ),
    ] = 0,
    end_position: Annotated[
        int | None,
        typer.Option(
            parser=size_up_to(MAX_INT32),
            metavar="SIZE",
            help="Last position; default: the end of the file.",
        ),
    ] = None,
) -> Report:
    """Preload segments into the storage service's caches, as space allows."""
    segments, _ = await find_segments(session, segment_ids, topic, partition)
    with stages(progress_by_bytes()) as progress:
        outcomes = await warm_segments(session, segments, start_position, end_position, progress)
    return warmed_report(outcomes)


def _row(segment: RemoteLogSegmentMetadata, sources: SegmentSources) -> documents.Document:
    unknown = {} if sources.knows_state(segment) else {"state": None}
    return documents.segment(segment) | unknown
