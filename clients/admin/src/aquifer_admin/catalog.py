"""The list of commands. Importing them all takes a second, so a command line loads only its own."""

import importlib
import os
from collections.abc import Sequence
from functools import cache
from typing import Annotated, Final

import typer
from aquifer_core import __version__

from aquifer_admin.terminal.help import PlainGroup

_PANELS: Final = {
    "Every day": {
        "status": (
            "Check every service and broker, and that every offset is accounted for; exit code 1 "
            "if a finding is an error."
        ),
        "topics": "List, describe, create, change and delete topics.",
        "produce": "Write one record for each line of a file or standard input. Text is stored as UTF-8.",
        "consume": "Print a topic's records, one per line, up to the log end. With --json, each line is an object.",
        "groups": "List and describe groups, and reset or copy their offsets.",
        "why": "Explain why segments are still local, when they roll or expire, and whether they can be read.",
        "console": "Serve a read-only web console until interrupted. With TLS it needs a viewer's --token-file.",
        "cost": (
            "Estimate what each topic costs a month, and what it would cost as another kind. The "
            "exit code is 1 if a broker is not counted."
        ),
    },
    "Brokers and access": {
        "brokers": "List brokers with their load, retire them, and give up their lost logs.",
        "rebalance": "Spread replicas and leaders over brokers and racks, or change a topic's replication factor.",
        "users": "List, create and delete SCRAM users.",
        "acls": "List, create, delete and explain ACLs.",
        "quotas": "List, create and delete client quotas.",
        "keys": "Find and retire encryption keys.",
    },
    "Set up and move in": {
        "secure": "Write the certificates, identities and settings that secure a list of hosts.",
        "store": "Check, adopt or share the object store, or waive a safeguard.",
        "kafka": "Check an Apache Kafka cluster, count its segments by plugin, or forget it.",
        "link": "Copy topics from a Kafka cluster with their offsets, and take them over.",
    },
    "Inspect and repair": {
        "trash": "List, restore and erase deleted topics and segments.",
        "partitions": "Tiering of partitions: offsets, lag, tasks.",
        "segments": "List, describe, verify and warm remote segments.",
        "wal": "Show the WAL files of diskless topics, their ages and what pins them.",
        "scrub": (
            "Audit a topic's offsets, and find missing, extra and corrupt segments, and damage to "
            "WAL files and the journal's mirror."
        ),
        "metadata": "Rebuild remote segment metadata, or move it to and from Kafka's metadata topic.",
        "access": "Confirm restored ACLs and SCRAM users.",
        "transactions": "End the hanging transactions that `aquifer status` reports.",
        "services": "Forget a dead replica of a service.",
    },
}
COMMANDS: Final = {name: text for panel in _PANELS.values() for name, text in panel.items()}
"""The first paragraph of each command's help. A command's module has an `app`, which has a help
text only if the command is a group.
"""
_ELSEWHERE: Final = {
    "console": "serve_console",
    **{name: f"commands.security.{name}" for name in ("access", "acls", "secure", "users")},
}


def module_of(command: str) -> str:
    """The full name of the module that has a command."""
    return f"aquifer_admin.{_ELSEWHERE.get(command, f'commands.{command}')}"


def needed_by(arguments: Sequence[str]) -> tuple[str, ...]:
    """The commands to load for a command line."""
    if "_AQUIFER_COMPLETE" in os.environ:  # a shell passes its words in other variables
        return tuple(COMMANDS)
    name = next((argument for argument in arguments if not argument.startswith("-")), "")
    return (name,) if name in COMMANDS else ()


@cache
def build_app(loaded: tuple[str, ...]) -> typer.Typer:
    """Builds the Typer application, importing only the commands in `loaded`.

    The other commands are empty stand-ins, so that they appear in the help and in suggestions.
    """
    app = typer.Typer(
        name="aquifer", cls=PlainGroup, no_args_is_help=True, pretty_exceptions_enable=False
    )
    app.callback()(_root)
    for panel, commands in _PANELS.items():
        for name, summary in commands.items():
            if name not in loaded:
                app.add_typer(typer.Typer(), name=name, help=summary, rich_help_panel=panel)
                continue
            command_app = importlib.import_module(module_of(name)).app
            # Only the app of a command with subcommands, such as `topics`, has a help text.
            has_subcommands = bool(command_app.info.help)
            if has_subcommands:
                app.add_typer(command_app, name=name, cls=PlainGroup, rich_help_panel=panel)
            else:
                app.registered_commands += command_app.registered_commands
    return app


def _print_version(wanted: bool) -> None:
    if wanted:
        print(f"aquifer {__version__}")
        raise typer.Exit


def _root(
    _version: Annotated[
        bool,
        typer.Option(
            "--version", is_eager=True, callback=_print_version, help="Print the version."
        ),
    ] = False,
) -> None:
    """Manage Aquifer topics, remote segments and partitions, and check service health."""
