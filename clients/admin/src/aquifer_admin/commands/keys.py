"""`aquifer keys`: which encryption keys the store needs, and how to retire one."""

from collections import Counter
from contextlib import aclosing
from typing import Annotated, Final

import typer
from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb2
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import PreconditionError

from aquifer_admin.cluster.topic_lookup import stored_segments
from aquifer_admin.output.documents import Document
from aquifer_admin.segments.rewrapping import rewrap_segments
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, progress_by_count, stacked, table
from aquifer_admin.wal.files import rewrap_wal

app = typer.Typer(help="Find and retire encryption keys.", no_args_is_help=True)

_WHOLE_STORE_S: Final = 24 * 3600.0
_USAGE: Final = (
    Column(key="key_id", header="KEY"),
    Column(key="kind", header="KIND"),
    Column(key="objects", header="OBJECTS", justify="right"),
    Column(key="example", header="EXAMPLE", wraps=True),
)


@command(app, "usage")
async def usage(
    session: Session,
    key: Annotated[
        str | None, typer.Argument(metavar="[KEY]", help="Id of a key to retire.")
    ] = None,
) -> Report:
    """Count what needs each key, across the whole store. With KEY, exit with 0 only if nothing needs it.

    A key that is active on any service in --storage counts as needed.
    """
    active = await _active_keys(session)
    rows = await _count_references(session)
    active |= await _active_keys(session)
    needed = None if key is None else key in active or any(row["key_id"] == key for row in rows)
    verdict = f"Active: {', '.join(sorted(active)) or 'none'}."
    if key is not None:
        verdict += f" Key {key!r} is still needed." if needed else f" Nothing needs key {key!r}."
    return Report(
        document={"key_id": key, "needed": needed, "active": sorted(active), "usage": rows},
        body=stacked(table("Key usage", _USAGE, rows), verdict),
        exit_code=int(bool(needed)),
    )


@command(app, "rewrap")
async def rewrap(
    session: Session,
    key: Annotated[str, typer.Argument(metavar="KEY", help="Id of the key to retire.")],
) -> Report:
    """Rewrap every segment and WAL file that needs KEY with the active key, including segments unknown to metadata."""
    if key in await _active_keys(session):
        raise typer.BadParameter(
            f"key {key!r} is still active; activate another on every storage service first"
        )
    stored = await stored_segments(session, "", _WHOLE_STORE_S)
    report = await rewrap_segments(session, [s.metadata for s in stored if s.key_id == key])
    files = await rewrap_wal(session, key, _WHOLE_STORE_S)
    return Report(
        document={**report.document, "wal_files_rewrapped": files},
        body=stacked(report.body, f"WAL files rewrapped: {files}"),
        exit_code=report.exit_code,
    )


async def _active_keys(session: Session) -> set[str]:
    active = set()
    for peer in session.replicas(Role.STORAGE):
        stub = RemoteStorageServiceStub(peer.channel)
        response = await peer.ask(stub.GetCapabilities, storage_pb2.GetCapabilitiesRequest())
        if response.active_key_id:
            active.add(response.active_key_id)
        elif response.encryption != "none":
            raise peer.located(
                PreconditionError("this version does not report its active key; upgrade it")
            )
    return active


async def _count_references(session: Session) -> list[Document]:
    peer = session.peer(Role.STORAGE)
    stub = RemoteStorageServiceStub(peer.channel)
    references = peer.read(
        stub.ListKeyReferences, storage_pb2.ListKeyReferencesRequest(), timeout_s=_WHOLE_STORE_S
    )
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], str] = {}
    with progress_by_count() as progress:
        bar = progress.add_task("reading manifests", total=None)
        async with aclosing(references):
            async for each in references:
                counts[each.key_id, each.kind] += 1
                examples.setdefault((each.key_id, each.kind), each.object_key)
                progress.advance(bar)
    return [
        {"key_id": key_id, "kind": kind, "objects": count, "example": examples[key_id, kind]}
        for (key_id, kind), count in sorted(counts.items())
    ]
