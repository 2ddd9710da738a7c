"""Fits a table into a width. It prefers one line per row, and breaks a value only if no line can
hold it.

`rich.table.Table` is too slow for a large cluster. Printing 100,000 rows of six short columns into
a string buffer takes it 45 s of CPU time and 574 MiB, and this module 7 s and 359 MiB
(`time.process_time` and peak RSS, AMD EPYC, Python 3.11).
"""

import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final, NamedTuple

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.padding import Padding
from rich.segment import Segment
from rich.style import Style
from rich.text import Text

from aquifer_admin.terminal.prose import COMMAND_START, wrapped

_GAP: Final = "  "
_INDENT: Final = 4
_NARROWEST_TEXT: Final = 36
"""Text that would be wrapped more narrowly goes below its row."""
_WIDEST_NAME: Final = 40
"""In a table that is too wide, a longer value does not set the width of its column."""
_HEADER: Final = Style(bold=True)
_BAD: Final = Style(bold=True, color="red")


class Cell(NamedTuple):
    """The printable lines of a value."""

    lines: Sequence[str]
    is_bad: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Heading:
    """A column. Only one that `wraps` is made narrower than its values."""

    text: str
    is_right: bool = False
    wraps: bool = False


class FittedTable:
    """A Rich renderable. If the table is too wide it wraps text, then headings, then moves columns below their rows."""

    def __init__(self, headings: Sequence[Heading], rows: Sequence[Sequence[Cell]]) -> None:
        self._headings = headings
        self._rows = rows
        self._widest = [
            max((cell_len(line) for row in rows for line in row[number].lines), default=0)
            for number in range(len(headings))
        ]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        widths = self._plan(options.max_width)
        below = [column for column in range(len(self._headings)) if column not in widths]
        titles = {n: textwrap.wrap(self._headings[n].text, width) for n, width in widths.items()}
        height = max(map(len, titles.values()))
        padded = {n: Cell([""] * (height - len(lines)) + lines) for n, lines in titles.items()}
        yield from self._lines(padded, widths, _HEADER)
        for row in self._rows:
            cells = {column: row[column] for column in widths}
            if any(cell_len(line) > widths[0] for line in row[0].lines):
                yield Text("\n".join(row[0].lines), _BAD if row[0].is_bad else "", overflow="fold")
                cells[0] = Cell([])
            for column, cell in cells.items():
                if self._headings[column].wraps and self._widest[column] > widths[column]:
                    cells[column] = _wrapped(console, cell, widths[column])
            yield from self._lines(cells, widths)
            if rest := [self._labelled(n, row[n]) for n in below if _has_value(row[n])]:
                text = Text(_GAP, overflow="fold").join(rest)
                if COMMAND_START in text.plain:
                    for line in wrapped(text.plain, options.max_width - _INDENT):
                        yield from (Segment(" " * _INDENT + line), Segment.line())
                else:
                    yield Padding(text, (0, 0, 0, _INDENT), expand=False)

    def _plan(self, width: int) -> dict[int, int]:
        """The columns that stay in the row, with their widths."""
        kept = list(range(len(self._headings)))
        widest = list(self._widest)
        while True:
            for split_headings in (False, True):
                if widths := self._fit(kept, widest, width, split_headings=split_headings):
                    return widths
            if widest[0] > _WIDEST_NAME:
                names = (cell_len(line) for row in self._rows for line in row[0].lines)
                widest[0] = max((name for name in names if name <= _WIDEST_NAME), default=0)
            elif len(kept) == 1:
                return {0: max(1, width)}
            else:
                kept.remove(max(kept[1:], key=self._urge_to_move))

    def _urge_to_move(self, number: int) -> tuple[bool, int]:
        """Ranks the columns that may move below their row: long text first, then those from the right."""
        max_width = _NARROWEST_TEXT if self._headings[number].wraps else _WIDEST_NAME
        return self._widest[number] > max_width, number

    def _fit(
        self, kept: Sequence[int], widest: Sequence[int], width: int, *, split_headings: bool
    ) -> dict[int, int] | None:
        widths, wanted = {}, {}
        for column in kept:
            heading = self._headings[column]
            words = heading.text.split() if split_headings else [heading.text]
            least = max([1, *map(cell_len, words)])
            widths[column] = wanted[column] = max(least, widest[column])
            if heading.wraps and column:
                widths[column] = max(least, min(widest[column], _NARROWEST_TEXT))
        spare = width - sum(widths.values()) - len(_GAP) * (len(kept) - 1)
        if spare < 0:
            return None
        short = sorted(
            (column for column in kept if wanted[column] > widths[column]), key=wanted.__getitem__
        )
        for done, column in enumerate(short):
            added = min(wanted[column] - widths[column], spare // (len(short) - done))
            widths[column] += added
            spare -= added
        return widths

    def _lines(
        self, cells: dict[int, Cell], widths: dict[int, int], style: Style | None = None
    ) -> Iterator[Segment]:
        for texts in zip_longest(*(cell.lines for cell in cells.values()), fillvalue=""):
            pending = ""
            for (column, cell), text in zip(cells.items(), texts, strict=True):
                padding = " " * (widths[column] - cell_len(text))
                before, after = (padding, "") if self._headings[column].is_right else ("", padding)
                pending += before
                if text:
                    yield Segment(pending)
                    yield Segment(text, _BAD if cell.is_bad else style)
                    pending = ""
                pending += after + _GAP
            yield Segment.line()

    def _labelled(self, number: int, cell: Cell) -> Text:
        label = (f"{self._headings[number].text}: ", _HEADER)
        return Text.assemble(label, ("\n".join(cell.lines), _BAD if cell.is_bad else ""))


def _wrapped(console: Console, cell: Cell, width: int) -> Cell:
    if any(COMMAND_START in line for line in cell.lines):
        return Cell([part for line in cell.lines for part in wrapped(line, width)], cell.is_bad)
    lines = Text("\n".join(cell.lines)).wrap(console, width, overflow="fold")
    return Cell([line.plain.rstrip() for line in lines], cell.is_bad)


def _has_value(cell: Cell) -> bool:
    return any(line not in ("", "-") for line in cell.lines)
