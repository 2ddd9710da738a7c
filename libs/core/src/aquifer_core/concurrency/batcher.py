"""Joins the requests of concurrent callers."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Generic, TypeVar

_K = TypeVar("_K", bound=Hashable)
_V = TypeVar("_V")


@dataclass(slots=True)
class _Batch(Generic[_K, _V]):
    items: list[_K]
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    results: Mapping[_K, _V] | None = None
    error: Exception | None = None


class Batcher(Generic[_K, _V]):
    """Sends the items that arrive during the wait for a slot in one request.

    It has no task of its own. The first caller of a batch sends it, and another takes over if that one is cancelled.
    `send` runs inside `slot`, gets each item once, and must be idempotent.

    `gather_s` returns how long a new batch stays open before it asks for a slot.
    """

    def __init__(
        self,
        send: Callable[[Sequence[_K]], Awaitable[Mapping[_K, _V]]],
        slot: Callable[[], AbstractAsyncContextManager[object]],
        *,
        max_items: int,
        gather_s: Callable[[], float] = lambda: 0,
    ) -> None:
        self._send = send
        self._slot = slot
        self._max_items = max_items
        self._gather_s = gather_s
        self._open: _Batch[_K, _V] | None = None

    async def submit(self, item: _K) -> _V:
        """Returns the item's result, or raises the failure of its batch."""
        while (batch := self._open) is not None and len(batch.items) < self._max_items:
            batch.items.append(item)
            try:
                await batch.ended.wait()
            finally:
                batch.items.remove(item)
            if batch.error is not None:
                raise batch.error
            if batch.results is not None:
                return batch.results[item]
        return (await self._lead(_Batch([item])))[item]

    async def _lead(self, batch: _Batch[_K, _V]) -> Mapping[_K, _V]:
        self._open = batch
        try:
            if self._max_items > 1 and (gather_s := self._gather_s()):
                await asyncio.sleep(gather_s)
            async with self._slot():
                self._seal(batch)
                batch.results = await self._send(list(dict.fromkeys(batch.items)))
                return batch.results
        except Exception as error:
            batch.error = error
            raise
        finally:
            self._seal(batch)
            batch.ended.set()

    def _seal(self, batch: _Batch[_K, _V]) -> None:
        if self._open is batch:
            self._open = None
