"""Closes async iterators that are abandoned early."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any, TypeVar, cast

T = TypeVar("T")


@asynccontextmanager
async def closing(stream: AsyncIterator[T]) -> AsyncIterator[AsyncIterator[T]]:
    """Closes a stream on exit, releasing its call or connection promptly."""
    if hasattr(stream, "aclose"):
        async with aclosing(cast(Any, stream)):
            yield stream
    else:
        yield stream
