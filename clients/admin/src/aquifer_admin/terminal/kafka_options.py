"""The options of commands that talk to Kafka listeners."""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from aquifer_admin.terminal.bounds import MAX_INT32

_PANEL = "Kafka connection"


def _bootstrap(text: str) -> Any:
    return typer.Option(
        "--bootstrap",
        "--bootstrap-server",
        envvar="AQUIFER_ADMIN_BOOTSTRAP",
        metavar="HOST:PORT[,...]",
        help=text,
        rich_help_panel=_PANEL,
    )


BootstrapOption = Annotated[
    str | None, _bootstrap("Brokers, also of Apache Kafka. Default: ask the metadata service.")
]
RequiredBootstrapOption = Annotated[
    str | None,
    _bootstrap("Brokers of the Kafka cluster. Required, unless --command-config names them."),
]
_APACHE = "Brokers of an Apache Kafka cluster. Without them, only what its plugin reports is known."
ApacheBootstrapOption = Annotated[str | None, _bootstrap(_APACHE)]
ConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--command-config",
        envvar="AQUIFER_ADMIN_COMMAND_CONFIG",
        metavar="FILE",
        help="The client properties of Kafka's tools, such as the login and trust store.",
        rich_help_panel=_PANEL,
    ),
]
PropertyOption = Annotated[
    list[str] | None,
    typer.Option(
        "--property",
        metavar="KEY=VALUE",
        help="A client property, which overrides the file; repeatable.",
        rich_help_panel=_PANEL,
    ),
]
TopicArgument = Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")]
PartitionsArgument = Annotated[
    int | None,
    typer.Argument(metavar="[PARTITION]", min=0, max=MAX_INT32, help="Default: all partitions."),
]


def separator_bytes(text: str | None) -> bytes | None:
    r"""The value of `--key-separator`, in which `\t` stands for a tab."""
    if text is not None and (not text or "\n" in text):
        raise typer.BadParameter(
            r"give text without a line break, such as : or \t", param_hint="--key-separator"
        )
    return None if text is None else text.replace(r"\t", "\t").encode()


def at_most_one(given: Mapping[str, object]) -> list[str]:
    """The names of the options that have a value other than None or False.

    Raises:
        BadParameter: there are several.
    """
    names = [name for name, value in given.items() if value is not None and value is not False]
    if names[1:]:
        raise typer.BadParameter(f"{names[0]} and {names[1]} cannot be used together")
    return names
