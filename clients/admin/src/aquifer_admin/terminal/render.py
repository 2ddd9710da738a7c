"""Tables, JSON and progress bars. Unprintable characters are shown as escapes."""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal

from aquifer_core.text.escaping import escaped
from rich.console import Console, Group, RenderableType
from rich.progress import (
    BarColumn,
    DownloadColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    Task,
    TimeRemainingColumn,
    TransferSpeedColumn,
)
from rich.table import Table
from rich.text import Text

from aquifer_admin.output.documents import Document
from aquifer_admin.output.errors import OutputError
from aquifer_admin.output.progress import Progress as ProgressOfWork
from aquifer_admin.output.values import as_text
from aquifer_admin.terminal.errors import print_error
from aquifer_admin.terminal.escaping import EscapingConsole
from aquifer_admin.terminal.layout import Cell, FittedTable, Heading
from aquifer_admin.terminal.prose import Prose

_WIDTH_WITHOUT_TERMINAL = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """A command's output: JSON document, human-readable view and exit code."""

    document: Document
    body: RenderableType
    exit_code: int = 0
    errors: Sequence[str] = ()
    """Failures to print on standard error, one line each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A column of a table: a field of the rows' documents, and how it is shown.

    Attributes:
        show: returns the text of a value, or a list of its lines.
        wraps: wraps long text. Other columns move below their row if the table is too wide, the last one first.
        bad: values to be marked.
    """

    key: str
    header: str
    show: Callable[[Any], str | list[str]] = as_text
    justify: Literal["left", "right"] = "left"
    wraps: bool = False
    bad: Callable[[Any], bool] = field(default=lambda _: False)


def with_notices(report: Report, notices: Sequence[str]) -> Report:
    """Adds sentences below the body, and to the document's `notices`."""
    if not notices:
        return report
    document = report.document | {"notices": [*report.document.get("notices", ()), *notices]}
    return replace(report, document=document, body=stacked(report.body, *notices))


def table(
    title: str, columns: Sequence[Column], rows: Sequence[Document], *, caption: str | None = None
) -> RenderableType:
    """Renders rows on one line each where the width allows, or `none` if there are no rows."""
    if not rows:
        return Text(escaped(f"{title}: none"))
    headings = [
        Heading(text=escaped(column.header), is_right=column.justify == "right", wraps=column.wraps)
        for column in columns
    ]
    cells = [[_cell(column, row[column.key]) for column in columns] for row in rows]
    return Group(
        Text(escaped(title), style="table.title"),
        FittedTable(headings, cells),
        *([] if caption is None else [Prose(caption, "table.caption")]),
    )


def details(title: str, columns: Sequence[Column], document: Document) -> RenderableType:
    """Renders one document, with a line for each field."""
    grid = Table(
        title=Text(escaped(title), style="table.title"),
        title_justify="left",
        show_header=False,
        box=None,
        pad_edge=False,
    )
    grid.add_column(style="bold")
    grid.add_column(overflow="fold")
    for column in columns:
        lines, is_bad = _cell(column, document[column.key])
        grid.add_row(column.header, Text("\n".join(lines), style="bold red" if is_bad else ""))
    return grid


def sentences(texts: Sequence[str]) -> RenderableType:
    """Renders each text on lines of its own."""
    return Group(*map(Prose, texts))


def stacked(*parts: RenderableType) -> RenderableType:
    """Stacks parts with blank lines between them. Strings are not parsed as markup."""
    spaced: list[RenderableType] = []
    for part in parts:
        spaced.extend((Prose(part) if isinstance(part, str) else part, Text()))
    return Group(*spaced[:-1])


def emit(report: Report, *, as_json: bool) -> None:
    """Writes a report to standard output.

    Raises:
        BrokenPipeError: the pipe was closed; the CLI framework then exits silently with 1.
        OutputError: the write failed.
    """
    try:
        _write(report, as_json=as_json)
        sys.stdout.flush()
        for text in report.errors:
            print_error(text)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise OutputError(f"standard output: {error.strerror or error}") from error


def print_aside(body: RenderableType) -> None:
    """Writes to standard error."""
    _console(stderr=True).print(body, crop=False)


def _write(report: Report, *, as_json: bool) -> None:
    if as_json:
        print(json.dumps(report.document, indent=2))
        return
    _console(stderr=False).print(stacked(report.body), crop=False)


def progress_by_bytes() -> AbstractContextManager[Progress]:
    """Shows progress bars of bytes on standard error, if that is a terminal."""
    return _progress(DownloadColumn(binary_units=True), TransferSpeedColumn())


def progress_by_count() -> AbstractContextManager[Progress]:
    """Shows progress bars of counts on standard error, if that is a terminal."""
    return _progress(MofNCompleteColumn())


@contextmanager
def stages(bars: AbstractContextManager[Progress] | None = None) -> Iterator[ProgressOfWork]:
    """Shows each stage of some work as a progress bar, by default one of counts."""
    with bars or progress_by_count() as shown:
        yield lambda name, total: partial(shown.advance, shown.add_task(name, total=total))


class _Description(ProgressColumn):
    def render(self, task: Task) -> Text:
        return Text(escaped(task.description), no_wrap=True)


@contextmanager
def _progress(*amounts: ProgressColumn) -> Iterator[Progress]:
    console = _console(stderr=True)
    columns = (_Description(), BarColumn(), *amounts, TimeRemainingColumn())
    disable = not console.is_terminal
    with Progress(*columns, console=console, disable=disable, transient=True) as progress:
        yield progress


def _cell(column: Column, value: Any) -> Cell:
    shown = column.show(value)
    lines = [shown] if isinstance(shown, str) else shown
    return Cell([escaped(line) for line in lines], column.bad(value))


def _console(*, stderr: bool) -> Console:
    stream = sys.stderr if stderr else sys.stdout
    width = None if stream.isatty() else _WIDTH_WITHOUT_TERMINAL
    return EscapingConsole(file=stream, width=width, markup=False, highlight=False, soft_wrap=False)
