"""`aquifer wal`: the WAL files of diskless topics, and what keeps them from being deleted."""

from dataclasses import asdict, fields
from typing import Annotated, Final

import typer
from aquifer_core.text.amounts import as_duration

from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_text
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import PARTITION, SIZE, TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, details, stacked, table
from aquifer_admin.wal.epochs import DELETABLE, PINNED, Epoch
from aquifer_admin.wal.inventory import read_inventory
from aquifer_admin.wal.pins import WAITING_FOR

_NAMED_PARTITIONS: Final = 4


def _abbreviated(names: list[str]) -> str:
    more = len(names) - _NAMED_PARTITIONS
    return as_text(names[:_NAMED_PARTITIONS]) + (f" and {more} more" if more > 0 else "")


_EPOCH_WAITING_FOR: Final = WAITING_FOR | {
    PINNED: "its partitions; see their pins",
    DELETABLE: "a manager to delete it",
}
_OLDEST: Final = Column(key="oldest_age_ms", header="OLDEST", show=as_duration, justify="right")
_PINNED_BY: Final = Column(key="pinned_by", header="PINNED BY", show=_abbreviated, wraps=True)
_SUMMARY: Final = (
    Column(key="file_count", header="FILES"),
    SIZE,
    _OLDEST,
    Column(key="epoch", header="EPOCH"),
    Column(key="floor", header="FLOOR"),
    Column(key="suspended", header="DELETION SUSPENDED", bad=bool),
)
_PINS: Final = (
    TOPIC,
    PARTITION,
    Column(key="files", header="FILES", justify="right"),
    _OLDEST,
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
)
_FILES: Final = (
    Column(key="file", header="FILE"),
    SIZE,
    Column(key="age_ms", header="AGE", show=as_duration, justify="right"),
    _PINNED_BY,
)
_EPOCHS: Final = (
    Column(key="epoch", header="EPOCH"),
    Column(key="files", header="FILES", justify="right"),
    SIZE,
    _OLDEST,
    _PINNED_BY,
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
)
app = typer.Typer()


@command(app, "wal", nodes_only=True)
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
    inventory = await read_inventory(session, limit)
    summary, pins = asdict(inventory.summary), list(map(asdict, inventory.pins))
    # This avoids `asdict`, which would copy the long `pinned_by` list that an epoch's files share.
    files = [
        {field.name: getattr(file, field.name) for field in fields(file)}
        for file in inventory.files
    ]
    epochs = [_epoch_document(epoch, inventory.now_ms) for epoch in inventory.epochs]
    oldest_pins = sorted(pins, key=lambda pin: -pin["oldest_age_ms"])[: limit or None]
    parts = [
        details("WAL", _SUMMARY, summary),
        table("Pins", _PINS, oldest_pins, caption=_caption(limit, len(pins))),
        table("Files", _FILES, files, caption=_caption(limit, inventory.summary.file_count)),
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
        "size_bytes": epoch.size_bytes,
        "oldest_age_ms": epoch.oldest_age_ms(now_ms),
        "pinned_by": epoch.pinned_by,
        "reason": epoch.reason,
        "waiting_for": _EPOCH_WAITING_FOR[epoch.reason],
    }


async def _release(session: Session, topic_id: str) -> Report:
    response = await session.metadata.release_wal_topic(topic_id=topic_id)
    return Report(
        document={"topic_id": topic_id, "released": response.released},
        body=stacked(f"Released {response.released} pins of topic {topic_id}."),
    )
