"""The arguments and tables that the commands of `aquifer link` share."""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer
from aquifer_core.text.amounts import as_duration
from rich.console import RenderableType

from aquifer_admin.links.status import LinkStatus, OpenItem
from aquifer_admin.output.values import as_count
from aquifer_admin.terminal.columns import TOPIC
from aquifer_admin.terminal.render import Column, table
from aquifer_admin.terminal.units import seconds

app = typer.Typer(
    help="Copy topics from a Kafka cluster with their offsets, and take them over.",
    no_args_is_help=True,
)

LAG: Final = Column(key="lag", header="LAG", show=as_count, justify="right")
_TOPICS: Final = (
    TOPIC,
    Column(key="state", header="STATE", bad=lambda state: state == "refused"),
    Column(key="copied_offsets", header="COPIED", show=as_count, justify="right"),
    LAG,
    Column(
        key="percent",
        header="DONE",
        show=lambda value: "-" if value is None else f"{value} %",
        justify="right",
    ),
    Column(
        key="behind_ms",
        header="BEHIND",
        show=lambda value: "-" if value is None else as_duration(value),
        justify="right",
    ),
    Column(key="notes", header="NOTES", show="; ".join, wraps=True),
)
_CHECKLIST: Final = (
    Column(key="kind", header="KIND"),
    Column(key="text", header="OPEN ITEM", wraps=True),
    Column(key="remedy", header="REMEDY", wraps=True),
)

LinkArgument = Annotated[str, typer.Argument(metavar="LINK", help="Name of the link.")]
TopicsArgument = Annotated[
    list[str] | None, typer.Argument(metavar="[TOPIC]...", help="Default: all topics of the link.")
]
SourceOption = Annotated[
    str | None,
    typer.Option("--source", metavar="HOST:PORT[,...]", help="Brokers of the source cluster."),
]
WaitOption = Annotated[
    float | None,
    typer.Option(
        "--wait",
        parser=seconds,
        metavar="DURATION",
        help="Give up after this long. By default, after a minute in which the lag has not fallen.",
    ),
]
LoginOption = Annotated[
    Path | None,
    typer.Option(
        "--command-config",
        metavar="FILE",
        help="The client properties of Kafka's tools for the source, such as the login and trust store.",
    ),
]


def not_copied(link: LinkStatus) -> list[str]:
    """What a link leaves at its source."""
    return [*link.skipped, *link.not_copied]


def omissions(link: LinkStatus) -> list[str]:
    """Says in sentences what a link does not copy, and what its checklist cannot see."""
    return [
        *(f"Not copied: {what}." for what in not_copied(link)),
        *(f"Not checked: {what}." for what in link.not_checked),
    ]


def words(values: Sequence[str]) -> list[str]:
    """Splits the values of a repeatable option into words, at commas and white space."""
    return ",".join(values).replace(",", " ").split()


def checklist_table(items: Sequence[OpenItem]) -> RenderableType:
    """Shows what holds up a promotion."""
    if not items:
        return "Nothing holds up a promotion."
    return table("Before a promotion", _CHECKLIST, list(map(asdict, items)))


def topics_table(link: LinkStatus, names: Sequence[str] | None = None) -> RenderableType:
    """Shows the named topics of a link, or all."""
    wanted = None if names is None else set(names)
    rows = [asdict(row) for row in link.topics if wanted is None or row.topic in wanted]
    return table(
        f"Link {link.name} from {link.source}" if link.name else "Without a link", _TOPICS, rows
    )
