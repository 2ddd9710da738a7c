"""Long lists, a page at a time."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import cast

from aiohttp import web
from aquifer_core.errors import InvalidRequestError


@dataclass(frozen=True, slots=True, kw_only=True)
class Page[T]:
    """Part of a list.

    Attributes:
        parameter: the URL's query parameter that holds the page number.
        number: the page's number, counted from 1.
        first: the position of its first row in the whole list, counted from 1.
    """

    rows: Sequence[T]
    parameter: str
    number: int
    last_number: int
    first: int
    total: int

    def of[U](self, rows: Sequence[U]) -> Page[U]:
        """Returns the same page with other rows, one for each of its own."""
        return replace(cast(Page[U], self), rows=rows)


def page_of[T](
    request: web.Request,
    rows: Sequence[T],
    size: int = 50,
    parameter: str = "page",
    *,
    showing: int = 0,
) -> Page[T]:
    """Returns the page whose number is in the URL's `parameter`, or else the one with the row at index `showing`.

    A number past the end gives the last page.
    """
    asked = request.query.get(parameter)
    number = showing // size + 1 if asked is None else whole_number(asked, "page")
    return numbered_page(rows, size, number, parameter)


def numbered_page[T](rows: Sequence[T], size: int, number: int, parameter: str = "page") -> Page[T]:
    """The page with a number, or the nearest one that exists."""
    last_number = max(1, -(-len(rows) // size))  # The division rounds up.
    number = min(max(1, number), last_number)
    start = (number - 1) * size
    return Page(
        rows=rows[start : start + size],
        parameter=parameter,
        number=number,
        last_number=last_number,
        first=start + 1,
        total=len(rows),
    )


def whole_number(text: str, name: str) -> int:
    """Parses a number that fits an offset. It may have commas, as pages show it. Raises `InvalidRequestError`."""
    digits = text.strip().replace(",", "")
    if not (digits.isascii() and digits.isdecimal() and len(digits) <= 18):
        raise InvalidRequestError(f"The {name} must be a whole number of up to 18 digits.")
    return int(digits)
