"""Splits lists of groups, offsets and transactions into pages that fit a gRPC message."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from google.protobuf.message import Message

PAGE_SIZE: Final = 1_000
"""The most items in a page."""

_PAGE_BYTES: Final = 3 << 20
_FRAMING_BYTES: Final = 5


def pages[Item: Message | str](items: Iterable[Item]) -> Iterator[list[Item]]:
    """Yields the items in pages of at most `_PAGE_BYTES`, and one empty page if there are none.

    An item that is larger than that gets a page of its own.
    """
    page: list[Item] = []
    page_bytes = 0
    for item in items:
        size_bytes = _FRAMING_BYTES + (
            item.ByteSize() if isinstance(item, Message) else len(str(item).encode())
        )
        if page and page_bytes + size_bytes > _PAGE_BYTES:
            yield page
            page, page_bytes = [], 0
        page.append(item)
        page_bytes += size_bytes
    yield page


def rows_to_read(page_size: int) -> int | None:
    """Returns how many items a server must read for `first_page`, or None for all.

    That is one more than a page, so that `first_page` can tell whether more follow.
    """
    return min(page_size, PAGE_SIZE) + 1 if page_size > 0 else None


def first_page[Item: Message | str](
    items: Sequence[Item], page_size: int
) -> tuple[Sequence[Item], bool]:
    """Returns the items for one response, and whether more follow. A page size of 0 asks for all."""
    if page_size <= 0:
        return items, False
    page = next(pages(items[: min(page_size, PAGE_SIZE)]))
    return page, len(page) < len(items)
