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
    """A Rich renderable that fits a table into the console's width.

    If the table is too wide, it first wraps the values of the columns that allow it, then wraps the
    headings, and then moves columns out of the row to a labelled line below it. Column 0 names the
    row and never moves. `_widest` has the width of each column's widest value.
    """

    def __init__(self, headings: Sequence[Heading], rows: Sequence[Sequence[Cell]]) -> None:
        self._headings = headings
        self._rows = rows
        self._widest = [
            max((cell_len(line) for row in rows for line in row[number].lines), default=0)
            for number in range(len(headings))
        ]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yields the headings, and then each row followed by its moved columns."""
        widths = self._plan(options.max_width)
        moved_columns = [column for column in range(len(self._headings)) if column not in widths]
        yield from self._lines(self._heading_cells(widths), widths, _HEADER)
        for row in self._rows:
            cells = {column: row[column] for column in widths}
            # A name that is too wide for column 0 gets a line of its own above the row.
            if any(cell_len(line) > widths[0] for line in row[0].lines):
                yield Text("\n".join(row[0].lines), _BAD if row[0].is_bad else "", overflow="fold")
                cells[0] = Cell([])
            for column, cell in cells.items():
                if self._headings[column].wraps and self._widest[column] > widths[column]:
                    cells[column] = _wrapped(console, cell, widths[column])
            yield from self._lines(cells, widths)
            yield from self._below_row(row, moved_columns, options.max_width)

    def _heading_cells(self, widths: dict[int, int]) -> dict[int, Cell]:
        """Wraps each heading to its column's width, and aligns all headings at the bottom."""
        titles = {
            number: textwrap.wrap(self._headings[number].text, width)
            for number, width in widths.items()
        }
        height = max(map(len, titles.values()))
        return {
            number: Cell([""] * (height - len(lines)) + lines) for number, lines in titles.items()
        }

    def _below_row(self, row: Sequence[Cell], columns: Sequence[int], width: int) -> RenderResult:
        """Yields a row's values in `columns` as indented `HEADING: value` text, if it has any."""
        labelled_values = [
            self._labelled(number, row[number]) for number in columns if _has_value(row[number])
        ]
        if not labelled_values:
            return
        text = Text(_GAP, overflow="fold").join(labelled_values)
        # A command must stay on one line so that it can be pasted, and `wrapped` keeps it whole.
        if COMMAND_START in text.plain:
            for line in wrapped(text.plain, width - _INDENT):
                yield from (Segment(" " * _INDENT + line), Segment.line())
        else:
            yield Padding(text, (0, 0, 0, _INDENT), expand=False)

    def _plan(self, width: int) -> dict[int, int]:
        """Returns the width of each column that stays in the row, by column number.

        While the columns do not fit, it first stops making room for overlong names in column 0, and
        then moves one column after another below the row.
        """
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
        """Returns the widths of the `kept` columns, or None if they cannot fit into `width`.

        Each column starts at its minimum width, and the wrapping columns then share the spare
        width. With `split_headings`, a heading needs only the width of its longest word.
        """
        widths, full_widths = {}, {}
        for column in kept:
            heading = self._headings[column]
            words = heading.text.split() if split_headings else [heading.text]
            heading_width = max([1, *map(cell_len, words)])
            widths[column] = full_widths[column] = max(heading_width, widest[column])
            if heading.wraps and column != 0:  # Column 0 names the row, and is not narrowed.
                widths[column] = max(heading_width, min(widest[column], _NARROWEST_TEXT))
        spare = width - sum(widths.values()) - len(_GAP) * (len(kept) - 1)
        if spare < 0:
            return None
        # Each narrowed column gets an equal share of the spare width. The narrowest goes first, so
        # that the part of its share that it does not need passes to the wider columns.
        narrowed = sorted(
            (column for column in kept if full_widths[column] > widths[column]),
            key=full_widths.__getitem__,
        )
        for index, column in enumerate(narrowed):
            share = spare // (len(narrowed) - index)
            added = min(full_widths[column] - widths[column], share)
            widths[column] += added
            spare -= added
        return widths

    def _lines(
        self, cells: dict[int, Cell], widths: dict[int, int], style: Style | None = None
    ) -> Iterator[Segment]:
        """Yields the terminal lines of one row, whose cells may have several lines each.

        Spaces are written only when text follows them, so that no line ends in spaces.
        """
        for texts in zip_longest(*(cell.lines for cell in cells.values()), fillvalue=""):
            pending_spaces = ""
            for (column, cell), text in zip(cells.items(), texts, strict=True):
                padding = " " * (widths[column] - cell_len(text))
                before, after = (padding, "") if self._headings[column].is_right else ("", padding)
                pending_spaces += before
                if text:
                    yield Segment(pending_spaces)
                    yield Segment(text, _BAD if cell.is_bad else style)
                    pending_spaces = ""
                pending_spaces += after + _GAP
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
