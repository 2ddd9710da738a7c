"""Helpers for async iterators."""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from typing import Any, cast


@asynccontextmanager
async def closing[T](stream: AsyncIterator[T]) -> AsyncIterator[AsyncIterator[T]]:
    """Closes a stream on exit, releasing its call or connection promptly."""
    if hasattr(stream, "aclose"):
        async with aclosing(cast(Any, stream)):
            yield stream
    else:
        yield stream


async def grouped[T](
    stream: AsyncIterator[T], key: Callable[[T], object]
) -> AsyncIterator[list[T]]:
    """Yields each run of items with equal keys."""
    run: list[T] = []
    async for item in stream:
        if run and key(item) != key(run[0]):
            yield run
            run = []
        run.append(item)
    if run:
        yield run
