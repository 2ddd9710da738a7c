"""Reads lists that an RPC returns in pages."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol


class Page(Protocol):
    """A response with a part of a list."""

    has_more: bool


async def read_pages[Response: Page, Item](
    ask_after: Callable[[Item | None], Awaitable[Response]],
    items_of: Callable[[Response], Iterable[Item]],
) -> list[Item]:
    """Reads a list page by page, and returns all of its items.

    Each page is a separate call with its own deadline, so the list may change between pages.

    Args:
        ask_after: Asks for the page after an item. It gets None for the first page.
        items_of: Returns the list in a response.
    """
    items: list[Item] = []
    while True:
        page = await ask_after(items[-1] if items else None)
        items += items_of(page)
        if not page.has_more:
            return items
