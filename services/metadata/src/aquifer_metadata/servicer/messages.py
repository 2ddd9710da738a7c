"""Helpers for the messages of several servicers."""

from collections.abc import AsyncIterable, AsyncIterator
from typing import Final, TypeVar

_PAGE_SIZE: Final = 500
_Item = TypeVar("_Item")


async def in_pages(items: AsyncIterable[_Item]) -> AsyncIterator[list[_Item]]:
    """Yields a listing in pages of the size that the .proto file specifies. No page is empty."""
    page: list[_Item] = []
    async for item in items:
        page.append(item)
        if len(page) == _PAGE_SIZE:
            yield page
            page = []
    if page:
        yield page
