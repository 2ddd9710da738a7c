"""`aquifer wal`: the WAL files of diskless topics, and what keeps them from being deleted."""

from contextlib import aclosing
from typing import Annotated, Final

import typer
from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.cluster_metadata.wal import PinReason
from aquifer_core.runtime.clock import SystemClock

from aquifer_admin.command import command
from aquifer_admin.connection import Role, Session
from aquifer_admin.documents import Document
from aquifer_admin.render import (
    Column,
    Report,
    as_bytes,
    as_duration,
    as_text,
    details,
    stacked,
    table,
)
from aquifer_admin.wal_files import describe_wal, recorded_files

_NAMED_PARTITIONS: Final = 4


def _abbreviated(names: list[str]) -> str:
    more = len(names) - _NAMED_PARTITIONS
    return as_text(names[:_NAMED_PARTITIONS]) + (f" and {more} more" if more > 0 else "")


_WAITING_FOR: Final[dict[str, str]] = {
    PinReason.GRACE_PERIOD: "the floor to pass its files",
    PinReason.NOT_RELEASED: "its records to be tiered, and the leader's report",
    PinReason.NO_LEADER: "a leader; start the partition's brokers",
    PinReason.EXPIRATION_PAUSED: "`aquifer metadata confirm --apply`",
    PinReason.TOPIC_DELETING: "a manager to start the topic's deletion",
    PinReason.UNKNOWN_TOPIC: "the topic to be recovered, or `aquifer wal --release={topic_id}`",
}
_SIZE: Final = Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right")
_OLDEST: Final = Column(key="oldest_age_ms", header="OLDEST", show=as_duration, justify="right")
_SUMMARY: Final = (
    Column(key="file_count", header="FILES"),
    _SIZE,
    _OLDEST,
    Column(key="epoch", header="EPOCH"),
    Column(key="floor", header="FLOOR"),
    Column(key="suspended", header="DELETION SUSPENDED", bad=bool),
)
_PINS: Final = (
    Column(key="topic", header="TOPIC"),
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="files", header="FILES", justify="right"),
    _OLDEST,
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
)
_FILES: Final = (
    Column(key="file", header="FILE"),
    _SIZE,
    Column(key="age_ms", header="AGE", show=as_duration, justify="right"),
    Column(key="pinned_by", header="PINNED BY", show=_abbreviated, wraps=True),
)


def add_to(app: typer.Typer) -> None:
    """Registers the command."""
    command(app, "wal")(wal)


async def wal(
    session: Session,
    *,
    limit: Annotated[int, typer.Option(min=0, help="Rows per table, oldest first; 0: all.")] = 20,
    release: Annotated[
        str | None,
        typer.Option(
            metavar="TOPIC_ID",
            help="Let the records of a topic that metadata does not know be deleted. Needs --yes.",
        ),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Confirm --release.")] = False,
) -> Report:
    """Show the WAL files of diskless topics, their ages and what pins them."""
    if release is not None:
        if not yes:
            raise typer.BadParameter("--release deletes records permanently; add --yes")
        return await _release(session, release)
    found = await describe_wal(session)
    summary: Document = {
        "file_count": found.files,
        "size_bytes": found.size_bytes,
        "oldest_age_ms": found.oldest_age_ms if found.files else None,
        "epoch": found.epoch,
        "floor": found.floor,
        "suspended": found.suspended,
    }
    pins, now_ms = await _pins(session), SystemClock().now_ms()
    files: list[Document] = [
        {
            "file": str(file.id),
            "size_bytes": file.size_bytes,
            "age_ms": max(0, now_ms - file.created_ms),
            "pinned_by": [f"{each.topic}-{each.partition}" for each in file.partitions],
        }
        for file in await recorded_files(session, limit)
    ]
    oldest_pins = sorted(pins, key=lambda pin: -pin["oldest_age_ms"])[: limit or None]
    body = stacked(
        details("WAL", _SUMMARY, summary),
        table("Pins", _PINS, oldest_pins, caption=_caption(limit, len(pins))),
        table("Files", _FILES, files, caption=_caption(limit, found.files)),
    )
    return Report(document={**summary, "pins": pins, "files": files}, body=body)


def _caption(limit: int, total: int) -> str | None:
    return f"{limit} of {total}; --limit 0 lists all" if 0 < limit < total else None


async def _pins(session: Session) -> list[Document]:
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    async with aclosing(peer.read(stub.ListWalPins, pb.ListWalPinsRequest())) as responses:
        return [_pin_document(each) async for each in responses]


def _pin_document(pins: pb.ListWalPinsResponse) -> Document:
    where = pins.topic_id_partition
    return {
        "topic": where.topic,
        "topic_id": where.topic_id,
        "partition": where.partition,
        "files": pins.files,
        "oldest_age_ms": pins.oldest_age_ms,
        "reason": pins.reason,
        "waiting_for": _WAITING_FOR.get(pins.reason, "").format(topic_id=where.topic_id),
    }


async def _release(session: Session, topic_id: str) -> Report:
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    response = await peer.ask(stub.ReleaseWalTopic, pb.ReleaseWalTopicRequest(topic_id=topic_id))
    return Report(
        document={"topic_id": topic_id, "released": response.released},
        body=stacked(f"Released {response.released} pins of topic {topic_id}."),
    )
