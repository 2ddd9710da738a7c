"""`aquifer access`: the stored ACLs and SCRAM users after a recovery."""

from typing import Annotated

import typer

from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Report

app = typer.Typer(help="Confirm restored ACLs and SCRAM users.", no_args_is_help=True)


@command(app, "confirm", nodes_only=True)
async def confirm(
    session: Session,
    write: Annotated[
        bool, typer.Option("--apply", help="End the suspension. The default is a dry run.")
    ] = False,
) -> Report:
    """Show whether ACLs and SCRAM users are suspended after a recovery; with --apply, put them in force."""
    if write:
        await session.metadata.confirm_access_control()
    state = await session.metadata.describe_access_control()
    status = (
        (
            "suspended. Review them with `aquifer acls list` and `aquifer users list` as a super "
            "user, then repeat with --apply"
        )
        if state.suspended
        else "in force"
    )
    return Report(
        document={
            "suspended": state.suspended,
            "acls": state.acls,
            "credentials": state.credentials,
        },
        body=f"{state.acls} ACLs and {state.credentials} SCRAM credentials are {status}.",
    )
