"""`aquifer keys`: which encryption keys the store needs, and how to retire one."""

from dataclasses import asdict
from typing import Annotated, Final

import typer
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.services.connection import Session
from aquifer_admin.store.keys import (
    read_key_usage,
    read_link_keys,
    require_known_key,
    rewrap_key,
    rewrap_trash,
)
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, stacked, stages, table, with_notices
from aquifer_admin.terminal.segment_reports import rewrapped_report

app = typer.Typer(help="Find and retire encryption keys.", no_args_is_help=True)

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

    A key is also needed while it is active on any storage replica, or protects a link's login.
    """
    with stages() as progress:
        found = await read_key_usage(session, progress)
    rows = list(map(asdict, found.references))
    needed = None if key is None else found.needs(key)
    if key is not None and needed is False:
        await require_known_key(session, key)
    verdict = f"Active: {', '.join(found.active) or 'none'}."
    if key is not None:
        verdict += {
            True: f" Key {key!r} is still needed.",
            None: f" Key {key!r} may still be needed.",
            False: f" Nothing needs key {key!r}.",
        }[needed]
    report = Report(
        document={"key_id": key, "needed": needed, "active": found.active, "usage": rows},
        body=stacked(table("Key usage", _USAGE, rows), verdict),
        exit_code=int(bool(needed or found.unexamined)),
    )
    return with_notices(report, found.unexamined)


@command(app, "rewrap")
async def rewrap(
    session: Session,
    key: Annotated[str, typer.Argument(metavar="KEY", help="Id of the key to retire.")],
) -> Report:
    """Rewrap every segment, WAL file and mirror object that needs KEY with the active key,
    including segments in the trash or unknown to metadata.
    """
    with stages() as progress:
        outcomes, files, mirrored = await rewrap_key(session, key, progress)
    trashed = await rewrap_trash(session, key)
    report = rewrapped_report(outcomes)
    logins, notices = await read_link_keys(session)
    notices += (
        (
            f"The login of link {name} still needs the key; run `aquifer link alter "
            f"{shell_arguments(name, options='--command-config FILE')}`."
        )
        for name, key_id in logins.items()
        if key_id == key
    )
    whole = Report(
        document={
            **report.document,
            "wal_files_rewrapped": files,
            "mirror_objects_rewrapped": mirrored,
            "trashed_segments_rewrapped": trashed,
        },
        body=stacked(
            report.body,
            f"WAL files rewrapped: {files}",
            f"Objects of the journal's mirror rewrapped: {mirrored}",
            f"Segments in the trash rewrapped: {trashed}",
        ),
        exit_code=report.exit_code,
    )
    return with_notices(whole, notices)
