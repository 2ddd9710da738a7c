"""Helpers for the messages of several servicers."""

from collections.abc import AsyncIterable, AsyncIterator
from typing import Final

_PAGE_SIZE: Final = 500


async def in_pages[Item](items: AsyncIterable[Item]) -> AsyncIterator[list[Item]]:
    """Yields a listing in pages of the size that the .proto file specifies. No page is empty."""
    page: list[Item] = []
    async for item in items:
        page.append(item)
        if len(page) == _PAGE_SIZE:
            yield page
            page = []
    if page:
        yield page
