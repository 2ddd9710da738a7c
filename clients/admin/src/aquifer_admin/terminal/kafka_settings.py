"""The client settings of commands that send only administrative requests."""

import typer

from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session


def admin_settings(session: Session) -> ClientSettings:
    """A file is shared with `produce` and `consume`, so only `--property` is held to what applies here."""
    given = session.options.kafka
    if tuning := ClientSettings.read(None, None, given.properties).tuning:
        raise typer.BadParameter(
            f"{min(tuning)} has no effect on this command; use only security.*, ssl.* and sasl.*",
            param_hint="--property",
        )
    return ClientSettings.read(given.bootstrap, given.command_config, given.properties)
