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
        key_usage = await read_key_usage(session, progress)
    rows = list(map(asdict, key_usage.references))
    # `needs` returns None if nothing found needs the key, but some place could not be examined.
    needed = None if key is None else key_usage.needs(key)
    if key is not None and needed is False:
        # A misspelled id must not be reported as a key that nothing needs.
        await require_known_key(session, key)
    verdict = f"Active: {', '.join(key_usage.active) or 'none'}."
    if key is not None:
        verdict += {
            True: f" Key {key!r} is still needed.",
            None: f" Key {key!r} may still be needed.",
            False: f" Nothing needs key {key!r}.",
        }[needed]
    report = Report(
        document={"key_id": key, "needed": needed, "active": key_usage.active, "usage": rows},
        body=stacked(table("Key usage", _USAGE, rows), verdict),
        exit_code=int(bool(needed or key_usage.unexamined)),
    )
    return with_notices(report, key_usage.unexamined)


@command(app, "rewrap")
async def rewrap(
    session: Session,
    key: Annotated[str, typer.Argument(metavar="KEY", help="Id of the key to retire.")],
) -> Report:
    """Rewrap every segment, WAL file and mirror object that needs KEY with the active key,
    including segments in the trash or unknown to metadata.
    """
    with stages() as progress:
        outcomes, wal_file_count, mirror_object_count = await rewrap_key(session, key, progress)
    trashed_count = await rewrap_trash(session, key)
    segments_report = rewrapped_report(outcomes)
    key_by_link, notices = await read_link_keys(session)
    notices += (
        (
            f"The login of link {name} still needs the key; run `aquifer link alter "
            f"{shell_arguments(name, options='--command-config FILE')}`."
        )
        for name, key_id in key_by_link.items()
        if key_id == key
    )
    combined = Report(
        document={
            **segments_report.document,
            "wal_files_rewrapped": wal_file_count,
            "mirror_objects_rewrapped": mirror_object_count,
            "trashed_segments_rewrapped": trashed_count,
        },
        body=stacked(
            segments_report.body,
            f"WAL files rewrapped: {wal_file_count}",
            f"Objects of the journal's mirror rewrapped: {mirror_object_count}",
            f"Segments in the trash rewrapped: {trashed_count}",
        ),
        exit_code=segments_report.exit_code,
    )
    return with_notices(combined, notices)
