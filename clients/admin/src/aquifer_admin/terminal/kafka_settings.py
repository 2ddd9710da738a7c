"""The client settings of commands that send only administrative requests."""

import typer

from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session


def admin_settings(session: Session) -> ClientSettings:
    """Returns the Kafka client settings, and refuses a `--property` that is not about security.

    Other properties in the `--command-config` file are tolerated, because `produce` and `consume`
    use the same file.
    """
    given = session.options.kafka
    from_command_line = ClientSettings.read(None, None, given.properties)
    # `tuning` holds the properties that are not about security.
    if tuning := from_command_line.tuning:
        raise typer.BadParameter(
            f"{min(tuning)} has no effect on this command; use only security.*, ssl.* and sasl.*",
            param_hint="--property",
        )
    return ClientSettings.read(given.bootstrap, given.command_config, given.properties)
