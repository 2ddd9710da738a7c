"""`aquifer services`: dismisses a replica that `aquifer status` remembers."""

from typing import Annotated

import typer
from aquifer_core.errors import InvalidRequestError

from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Report, stacked

app = typer.Typer(help="Forget a dead replica of a service.", no_args_is_help=True)


@command(app, "forget", on_read_replica=True)
async def forget(
    session: Session,
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="As in the finding.")],
) -> Report:
    """Stop expecting reports from a replica that is gone for good."""
    if not (names := list((await session.metadata.forget_replica(address=address)).names)):
        raise InvalidRequestError(f"no replica at {address} is silent; see `aquifer status`")
    return Report(document={"forgotten": names}, body=stacked(f"Forgot {', '.join(names)}."))
