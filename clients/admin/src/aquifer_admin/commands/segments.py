"""`aquifer segments`: list, inspect and verify remote segments."""

from typing import Annotated

import typer
from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as metadata_pb2
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb2
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.text.amounts import as_bytes

from aquifer_admin.cluster.lookup import read_segments_of_all
from aquifer_admin.cluster.topic_lookup import TopicIdOption, locate_partitions
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_time
from aquifer_admin.segments.lookup import (
    FINISHED,
    check_id,
    deleted_partition,
    find_segment,
    finished_segments,
    partitions_to_search,
    unknown_segment,
)
from aquifer_admin.segments.rewrapping import rewrap_segments
from aquifer_admin.segments.verification import verify_segments
from aquifer_admin.segments.warming import warm_segments
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.moments import moment_ms
from aquifer_admin.terminal.render import Column, Report, details, stacked, table
from aquifer_admin.terminal.units import size_up_to

app = typer.Typer(
    help="List, describe, verify, rewrap and warm remote segments.", no_args_is_help=True
)

_EPOCHS = Column(
    key="leader_epochs",
    header="EPOCHS",
    show=lambda epochs: " ".join(f"{each['epoch']}@{each['start_offset']}" for each in epochs),
)
_SEGMENT = (
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="start_offset", header="START", justify="right"),
    Column(key="end_offset", header="END", justify="right"),
    Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right"),
    Column(key="state", header="STATE"),
    Column(key="max_timestamp_ms", header="NEWEST RECORD", show=as_time),
)
_DESCRIBED = (
    Column(key="topic", header="TOPIC"),
    Column(key="topic_id", header="TOPIC ID"),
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


@command(app, "list")
async def list_segments(
    session: Session,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")],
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
    peer = session.peer(Role.METADATA)
    found = await locate_partitions(session, topic, partition, topic_id)
    listings = await read_segments_of_all(peer, found, at_ms)
    rows = [documents.segment(each) for listing in listings for each in listing]
    ids = sorted({row["topic_id"] for row in rows} or {where.topic_id for where in found})
    only_id = ids[0] if len(ids) == 1 else None
    document = {"topic": topic, "topic_id": only_id, "topic_ids": ids, "segments": rows}
    columns = _SEGMENT if only_id else (Column(key="topic_id", header="TOPIC ID"), *_SEGMENT)
    return Report(document=document, body=table(f"Segments of {topic}", columns, rows))


@command(app, "describe")
async def describe(
    session: Session,
    segment_id: IdArgument,
    topic: TopicOption = None,
    partition: PartitionOption = None,
) -> Report:
    """Show the metadata and manifest of a segment."""
    metadata = await find_segment(session, segment_id, topic, partition)
    peer = session.peer(Role.STORAGE)
    stub = RemoteStorageServiceStub(peer.channel)
    row = documents.segment(metadata)
    stored: Document | None = None
    try:
        request = storage_pb2.DescribeSegmentRequest(metadata=metadata)
        answer = await peer.ask(stub.DescribeSegment, request)
        stored = documents.stored_segment(answer.segment)
    except RemoteResourceNotFoundError:
        # A finding, not a lookup failure: metadata and store disagree, or the copy is incomplete.
        stored = None
    missing = stored is None and metadata.state == FINISHED
    body = stacked(
        details("Segment", _DESCRIBED, row),
        table("Stored", _STORED, []) if stored is None else details("Stored", _STORED, stored),
    )
    return Report(document={"segment": row, "stored": stored}, body=body, exit_code=int(missing))


@command(app, "history")
async def history(
    session: Session,
    segment_id: IdArgument,
    *,
    topic: TopicOption = None,
    topic_id: Annotated[
        str | None,
        typer.Option(help="Id of a deleted topic; requires --topic and --partition."),
    ] = None,
    partition: PartitionOption = None,
) -> Report:
    """Show every state change of a segment, even a deleted one."""
    check_id(segment_id)
    peer = session.peer(Role.METADATA)
    stub = RemoteLogMetadataServiceStub(peer.channel)
    searched = (
        await partitions_to_search(session, topic, partition)
        if topic_id is None
        else [deleted_partition(topic, topic_id, partition)]
    )
    for where in searched:
        named = segment_pb2.RemoteLogSegmentId(topic_id_partition=where, id=segment_id)
        request = metadata_pb2.GetSegmentHistoryRequest(segment_id=named)
        events = (await peer.ask(stub.GetSegmentHistory, request)).events
        if events:
            rows = [documents.segment_event(each) for each in events]
            document = {
                "segment_id": segment_id,
                "topic": where.topic,
                "partition": where.partition,
                "events": rows,
            }
            return Report(document=document, body=table(f"History of {segment_id}", _EVENT, rows))
    raise unknown_segment(segment_id)


@command(app, "verify")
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
    chosen = (
        [await find_segment(session, each, topic, partition) for each in segment_ids]
        if segment_ids
        else await finished_segments(session, str(topic), partition, topic_id)
    )
    return await verify_segments(session, chosen)


@command(app, "rewrap")
async def rewrap(
    session: Session,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")],
    partition: PartitionOption = None,
    topic_id: TopicIdOption = None,
) -> Report:
    """Rewrap a topic's data keys with the active key, without rewriting data. Run it before retiring a key."""
    return await rewrap_segments(
        session, await finished_segments(session, topic, partition, topic_id)
    )


@command(app, "warm")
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
    chosen = [await find_segment(session, each, topic, partition) for each in segment_ids]
    return await warm_segments(session, chosen, start_position, end_position)
