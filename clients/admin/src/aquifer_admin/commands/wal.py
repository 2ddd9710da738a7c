"""`aquifer wal`: the WAL files of diskless topics, and what keeps them from being deleted."""

from heapq import merge
from itertools import islice
from typing import Annotated, Final

import typer
from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_text
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, details, stacked, table
from aquifer_admin.wal.epochs import DELETABLE, PINNED, Epoch, read_coordinated_wal
from aquifer_admin.wal.files import describe_wal, recorded_files
from aquifer_admin.wal.pins import WAITING_FOR, pin_document, read_leader_pins

_NAMED_PARTITIONS: Final = 4


def _abbreviated(names: list[str]) -> str:
    more = len(names) - _NAMED_PARTITIONS
    return as_text(names[:_NAMED_PARTITIONS]) + (f" and {more} more" if more > 0 else "")


_EPOCH_WAITING_FOR: Final = WAITING_FOR | {
    PINNED: "its partitions; see their pins",
    DELETABLE: "a manager to delete it",
}
_SIZE: Final = Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right")
_OLDEST: Final = Column(key="oldest_age_ms", header="OLDEST", show=as_duration, justify="right")
_PINNED_BY: Final = Column(key="pinned_by", header="PINNED BY", show=_abbreviated, wraps=True)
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
    _PINNED_BY,
)
_EPOCHS: Final = (
    Column(key="epoch", header="EPOCH"),
    Column(key="files", header="FILES", justify="right"),
    _SIZE,
    _OLDEST,
    _PINNED_BY,
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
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
    coordinated = await read_coordinated_wal(session)
    pins = await read_leader_pins(session)
    pins += [{**pin_document(each), "files": count} for each, count in coordinated.pins]
    now_ms = SystemClock().now_ms()
    epochs = [_epoch_document(each, now_ms) for each in coordinated.epochs]
    ages = [each["oldest_age_ms"] for each in epochs] + [found.oldest_age_ms] * bool(found.files)
    summary: Document = {
        "file_count": found.files + sum(each["files"] for each in epochs),
        "size_bytes": found.size_bytes + sum(each["size_bytes"] for each in epochs),
        "oldest_age_ms": max(ages, default=None),
        "epoch": found.epoch,
        "floor": found.floor,
        "suspended": found.suspended,
    }
    recorded = (
        (file, "leader", [f"{each.topic}-{each.partition}" for each in file.partitions])
        for file in await recorded_files(session, limit)
    )
    listed = (
        (file, "coordinator", each.pinned_by) for each in coordinated.epochs for file in each.files
    )
    files: list[Document] = [
        {
            "file": str(file.id),
            "diskless_mode": mode,
            "size_bytes": file.size_bytes,
            "age_ms": max(0, now_ms - file.created_ms),
            "pinned_by": pinned_by,
        }
        for file, mode, pinned_by in islice(
            merge(recorded, listed, key=lambda each: each[0].id.epoch), limit or None
        )
    ]
    oldest_pins = sorted(pins, key=lambda pin: -pin["oldest_age_ms"])[: limit or None]
    parts = [
        details("WAL", _SUMMARY, summary),
        table("Pins", _PINS, oldest_pins, caption=_caption(limit, len(pins))),
        table("Files", _FILES, files, caption=_caption(limit, summary["file_count"])),
    ]
    if epochs:
        title, caption = "Epochs of coordinated topics", _caption(limit, len(epochs))
        parts.append(table(title, _EPOCHS, epochs[: limit or None], caption=caption))
    document = {**summary, "pins": pins, "files": files, "epochs": epochs}
    return Report(document=document, body=stacked(*parts))


def _caption(limit: int, total: int) -> str | None:
    return f"{limit} of {total}; --limit 0 lists all" if 0 < limit < total else None


def _epoch_document(epoch: Epoch, now_ms: int) -> Document:
    return {
        "epoch": epoch.number,
        "files": len(epoch.files),
        "size_bytes": sum(each.size_bytes for each in epoch.files),
        "oldest_age_ms": max(0, now_ms - min(each.created_ms for each in epoch.files)),
        "pinned_by": epoch.pinned_by,
        "reason": epoch.reason,
        "waiting_for": _EPOCH_WAITING_FOR[epoch.reason],
    }


async def _release(session: Session, topic_id: str) -> Report:
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    response = await peer.ask(stub.ReleaseWalTopic, pb.ReleaseWalTopicRequest(topic_id=topic_id))
    return Report(
        document={"topic_id": topic_id, "released": response.released},
        body=stacked(f"Released {response.released} pins of topic {topic_id}."),
    )
