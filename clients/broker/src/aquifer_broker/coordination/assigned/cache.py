"""The coordinator's write-through cache of stored groups."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from aquifer_core.cluster_metadata.groups import GroupStateStore, StoredGroup
from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.errors import ConcurrentUpdateError, PreconditionError
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.document import decode_group, encode_group
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.patterns import Pattern
from aquifer_broker.coordination.group_placement import GroupRefusedError, Moved
from aquifer_broker.coordination.limits import GroupMemory, empty_group_bytes


@dataclass(slots=True, eq=False)
class Entry:
    """A cached group, or the knowledge that none is stored. Usable only while `ready`."""

    group_id: str
    group: HeartbeatGroup | None = None
    ready: bool = False
    version: int = 0
    saved_revision: int = 0
    used_ms: int = 0
    patterns: tuple[Pattern, ...] = ()
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def memory_bytes(self) -> int:
        """An estimate; 0 without a group."""
        return 2 * empty_group_bytes(self.group_id) + self.group.memory_bytes if self.group else 0

    @property
    def is_dirty(self) -> bool:
        """Whether the group has unsaved changes."""
        return self.group is not None and self.group.revision > self.saved_revision


class GroupCache:
    """Loads groups on first use. After any failure an entry is dropped and read again.

    Methods raise `GroupRefusedError` if the group has moved, and the store's errors.
    """

    def __init__(
        self,
        store: GroupStateStore,
        coordination: Callable[[str], Coordination],
        now_ms: Callable[[], int],
        memory: GroupMemory,
    ) -> None:
        self.entries: dict[str, Entry] = {}
        self._store = store
        self._coordination = coordination
        self._now_ms = now_ms
        self._memory = memory

    async def load(self, group_id: str) -> Entry:
        """The entry of a group that this broker coordinates."""
        self._coordination(group_id)
        entry = self.entries.get(group_id) or self.entries.setdefault(group_id, Entry(group_id))
        entry.used_ms = self._now_ms()
        if not entry.ready:
            async with self._locked(entry):
                if not entry.ready:
                    entry.version, document = await self._store.get(group_id)
                    entry.group = decode_group(document, self._now_ms()) if document else None
                    entry.ready = True
            self._record(entry)
        return entry

    async def save(self, entry: Entry) -> None:
        """Returns once the current state is durable. Concurrent callers share writes."""
        group = entry.group
        self._record(entry)
        if group is None or not entry.is_dirty:
            return
        wanted = group.revision
        async with self._locked(entry):
            if entry.group is group and entry.saved_revision < wanted:
                revision = group.revision
                await self._put(entry, StoredGroup(secrets.randbits(62) + 1, encode_group(group)))
                entry.saved_revision = revision

    @asynccontextmanager
    async def while_empty(self, entry: Entry) -> AsyncIterator[None]:
        """Keeps members from joining; fails with NON_EMPTY_GROUP if there are any."""
        async with self._locked(entry):
            if entry.group is None or not entry.group.members:
                entry.ready = False
                yield
                entry.ready = True
                return
        raise GroupRefusedError(ErrorCode.non_empty_group)

    async def delete(self, entry: Entry) -> None:
        """Deletes an empty group with its share state."""
        async with self.while_empty(entry):
            await self._put(entry, StoredGroup())
            entry.group, entry.saved_revision, entry.patterns = None, 0, ()
            self._record(entry)

    def drop(self, moved: Moved) -> None:
        """Forgets groups."""
        for entry in [each for key, each in self.entries.items() if moved(key)]:
            self.discard(entry)

    def discard(self, entry: Entry) -> None:
        """Forgets one entry."""
        if self.entries.get(entry.group_id) is entry:
            del self.entries[entry.group_id]
            self._memory.record(entry, 0)

    def _record(self, entry: Entry) -> None:
        if self.entries.get(entry.group_id) is entry:
            self._memory.record(entry, entry.memory_bytes)

    async def _put(self, entry: Entry, stored: StoredGroup) -> None:
        coordination = self._coordination(entry.group_id)
        await self._store.put(entry.group_id, stored, entry.version, coordination)
        entry.version = stored.version

    @asynccontextmanager
    async def _locked(self, entry: Entry) -> AsyncIterator[None]:
        async with entry.lock:
            self._check_cached(entry)
            try:
                yield
            except BaseException as error:
                self.discard(entry)
                if isinstance(error, ConcurrentUpdateError | PreconditionError):
                    raise GroupRefusedError(ErrorCode.not_coordinator) from error
                raise
            self._check_cached(entry)

    def _check_cached(self, entry: Entry) -> None:
        if self.entries.get(entry.group_id) is not entry:
            raise GroupRefusedError(ErrorCode.not_coordinator)
