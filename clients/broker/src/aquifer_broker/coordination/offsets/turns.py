"""Serializes conflicting offset writes of a group."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

_WAIT_S: Final = 5.0


@dataclass(slots=True, eq=False)
class _Write:
    partitions: frozenset[tuple[str, int]] | None
    done: asyncio.Event = field(default_factory=asyncio.Event)

    def conflicts_with(self, other: _Write) -> bool:
        if self.partitions is None or other.partitions is None:
            return True
        return not self.partitions.isdisjoint(other.partitions)


class OffsetWriteLocks:
    """Serialises writes of the same offset in FIFO order.

    Otherwise a stalled or retried write could overwrite a later one and rewind the group.
    """

    def __init__(self) -> None:
        self._writes: dict[str, list[_Write]] = {}

    @asynccontextmanager
    async def of(
        self, group_id: str, partitions: Collection[tuple[str, int]] | None
    ) -> AsyncIterator[None]:
        """Locks the offsets of some partitions, or of the whole group for None, for the block.

        It first waits for the earlier writers of any of those offsets.

        Raises:
            TimeoutError: the earlier writers took longer than a call may take.
        """
        writes = self._writes.setdefault(group_id, [])
        this_write = _Write(None if partitions is None else frozenset(partitions))
        earlier_conflicts = [write for write in writes if write.conflicts_with(this_write)]
        writes.append(this_write)
        try:
            async with asyncio.timeout(_WAIT_S):
                for write in earlier_conflicts:
                    await write.done.wait()
            yield
        finally:
            this_write.done.set()
            writes.remove(this_write)
            if not writes:
                del self._writes[group_id]
