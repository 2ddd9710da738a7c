"""The group coordinator's write-through cache of the groups in the metadata service (the *store*).

A stored group has a random *version*, which a write must name in order to replace it. A group in
memory has a *revision*, which counts its changes.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.cluster_metadata.groups import GroupStateStore, StoredGroup
from aquifer_core.errors import AquiferError, ConcurrentUpdateError, PreconditionError
from aquifer_core.ports import Clock
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.assigned.document import decode, encode_classic, encode_group
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.patterns import Pattern
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.classic.group import Group
from aquifer_broker.coordination.classic.values import GroupRecord, GroupState
from aquifer_broker.coordination.group_placement import GroupPlacement, GroupRefusedError, Moved
from aquifer_broker.coordination.limits import THREAD_FROM_BYTES, empty_group_bytes

_VIEW_WAIT_S: Final = 5.0


@dataclass(slots=True, eq=False)
class Entry:
    """A cached group, or the knowledge that none is stored. Usable only while `ready`.

    Attributes:
        group: The consumer or share group. It is None for a classic group, which `GroupCoordinator` holds.
        version: The version in the store; 0 if the group is not stored.
        unconfirmed_version: The version of a write whose outcome is unknown.
        saved_revision: The revision of `group` that was last stored.
        failed_saves: Counts the failed writes of a classic group.
    """

    group_id: str
    group: HeartbeatGroup | None = None
    ready: bool = False
    version: int = 0
    unconfirmed_version: int | None = None
    failed_saves: int = 0
    saved_revision: int = 0
    used_ms: int = 0
    patterns: tuple[Pattern, ...] = ()
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def memory_bytes(self) -> int:
        """The estimated memory of the group, or 0 without one."""
        return 2 * empty_group_bytes(self.group_id) + self.group.memory_bytes if self.group else 0

    @property
    def is_dirty(self) -> bool:
        """Whether a consumer or share group has unsaved changes."""
        return self.group is not None and self.group.revision > self.saved_revision


class GroupCache:
    """Loads groups on first use. After a failure an entry is dropped and read again.

    The exception is a classic group whose write failed without being fenced: it stays, since its
    rebalances and sessions are not in the store. An entry holds a consumer or share group itself. A
    classic group is held by `coordinator`, and is in memory only while its entry is.

    Methods raise `GroupRefusedError` if the group has moved, and the store's errors.
    """

    def __init__(
        self,
        store: GroupStateStore,
        coordinator: GroupCoordinator,
        placement: GroupPlacement,
        view: ClusterView,
        clock: Clock,
    ) -> None:
        self.entries: dict[str, Entry] = {}
        self._store = store
        self._coordinator = coordinator
        self._placement = placement
        self._view = view
        self._clock = clock
        self._memory = coordinator.memory

    async def load(self, group_id: str) -> Entry:
        """Returns the entry of a group that this broker coordinates, and reads it from the store on first use."""
        self._placement.coordination(group_id)  # Raises unless this broker is the coordinator.
        entry = self.entries.get(group_id) or self.entries.setdefault(group_id, Entry(group_id))
        entry.used_ms = self._now_ms()
        if not entry.ready:
            async with self._locked(entry):
                if not entry.ready:
                    await self._read(entry)
            self._record(entry)
        return entry

    async def _read(self, entry: Entry) -> None:
        """Fills an entry from the store. A classic group is handed to the coordinator instead."""
        entry.version, document = await self._store.get(entry.group_id)
        self._check_cached(entry)
        group = decode(document, self._now_ms()) if document else None
        if isinstance(group, GroupRecord):
            self._coordinator.restore(entry.group_id, group)
        else:
            entry.group = group
        entry.ready = True

    async def save(self, entry: Entry) -> None:
        """Stores the group's unsaved changes, and returns once they are durable.

        Concurrent callers share writes: a caller writes nothing if an earlier write has covered its
        changes.
        """
        group = entry.group
        self._record(entry)
        if group is None:  # The id has a classic group, which the coordinator holds, or no group.
            if (classic := self._coordinator.get(entry.group_id)) and classic.unsaved:
                await self._save_classic(entry, classic)
            return
        if not entry.is_dirty:
            return
        if not group.members and group.empty_since_ms is None:
            group.empty_since_ms = self._clock.now_ms()
        needed_revision = group.revision
        async with self._locked(entry):
            # During the wait for the lock, the group may have been deleted or written.
            if entry.group is group and entry.saved_revision < needed_revision:
                revision = group.revision
                await self._put(entry, encode_group(group))
                entry.saved_revision = revision

    async def _save_classic(self, entry: Entry, group: Group) -> None:
        """Stores a classic group's unsaved record, and tells the coordinator the outcome.

        If another write of the group fails while this call waits for the lock, this call fails
        without trying.
        """
        failed_saves_before = entry.failed_saves
        async with entry.lock:
            self._check_cached(entry)
            if (record := group.unsaved) is None:
                return
            if entry.failed_saves != failed_saves_before:
                # If every waiting caller tried a store that is down, their timeouts would add up.
                raise GroupRefusedError(ErrorCode.coordinator_not_available)
            try:
                if group.size_bytes < THREAD_FROM_BYTES:
                    document = encode_classic(group.group_id, record)
                else:
                    document = await asyncio.to_thread(encode_classic, group.group_id, record)
                await self._put(entry, document)
            except GroupRefusedError:
                self.discard(entry)
                raise
            except AquiferError, TimeoutError:
                entry.failed_saves += 1
                self._coordinator.saved(group, record, ErrorCode.coordinator_not_available)
                raise
            self._coordinator.saved(group, record, ErrorCode.none)

    def is_empty(self, entry: Entry) -> bool:
        """Whether the id has no members, in a group of any type."""
        if classic := self._coordinator.get(entry.group_id):
            return classic.state is GroupState.EMPTY
        return entry.group is None or not entry.group.members

    @asynccontextmanager
    async def while_empty(self, entry: Entry) -> AsyncIterator[None]:
        """Keeps members from joining during the block; fails with NON_EMPTY_GROUP if there are any.

        A join must first `load` the entry. The entry is marked as not `ready` during the block, so
        `load` waits for the entry's lock, which is held until the block ends.
        """
        async with self._locked(entry):
            if self.is_empty(entry):
                entry.ready = False
                yield
                entry.ready = True
                return
        # This is raised outside `_locked`, which would discard the entry.
        raise GroupRefusedError(ErrorCode.non_empty_group)

    async def delete(self, entry: Entry) -> None:
        """Deletes an empty group with its share state."""
        async with self.while_empty(entry):
            if entry.version or entry.unconfirmed_version:
                await self._put(entry, "")
                self._check_cached(entry)
            entry.group, entry.saved_revision, entry.patterns = None, 0, ()
            self._coordinator.drop(entry.group_id, ErrorCode.group_id_not_found)
            self._record(entry)

    def drop(self, moved: Moved) -> None:
        """Forgets groups."""
        for entry in [cached for key, cached in self.entries.items() if moved(key)]:
            self.discard(entry)

    def discard(self, entry: Entry) -> None:
        """Forgets one entry."""
        if self.entries.get(entry.group_id) is entry:
            del self.entries[entry.group_id]
            self._memory.record(entry, 0)
            self._coordinator.drop(entry.group_id, ErrorCode.not_coordinator)

    def _record(self, entry: Entry) -> None:
        """Records the entry's estimated memory, unless the entry has been dropped."""
        if self.entries.get(entry.group_id) is entry:
            self._memory.record(entry, entry.memory_bytes)

    async def _put(self, entry: Entry, document: str) -> None:
        """Replaces the stored group under a new random version. An empty document deletes it (version 0)."""
        # An earlier write without a response may have taken effect.
        if entry.unconfirmed_version is not None:
            current = await self._store.get(entry.group_id)
            if current.version == entry.unconfirmed_version:
                entry.version = current.version
        stored = StoredGroup(secrets.randbits(62) + 1 if document else 0, document)
        entry.unconfirmed_version = stored.version
        while not await self._try_put(entry, stored):
            pass  # The view was outdated and has caught up, so the write is tried again.
        entry.version, entry.unconfirmed_version = stored.version, None

    async def _try_put(self, entry: Entry, stored: StoredGroup) -> bool:
        """Writes the group once, and returns whether that succeeded.

        The store refuses the write if this broker's view lacks a newly registered broker, because
        the group may have moved to the new broker. In that case the method waits for the view to
        catch up and returns False, so that the caller can retry. It raises NOT_COORDINATOR if the
        view does not catch up in time, or if the write is fenced for another reason.
        """
        self._check_cached(entry)
        coordination = self._placement.coordination(entry.group_id)
        try:
            await self._store.put(entry.group_id, stored, entry.version, coordination)
        except (ConcurrentUpdateError, PreconditionError) as error:
            needed_view_version = int(error.metadata.get("clusterVersion", 0))
            was_view_outdated = needed_view_version > coordination.cluster_version
            if was_view_outdated and await self._view.wait_until(
                lambda: self._view.version >= needed_view_version, _VIEW_WAIT_S
            ):
                return False
            raise GroupRefusedError(ErrorCode.not_coordinator) from error
        return True

    def _now_ms(self) -> int:
        return int(self._clock.monotonic_s() * 1000)

    @asynccontextmanager
    async def _locked(self, entry: Entry) -> AsyncIterator[None]:
        """Holds the entry's lock, and discards the entry if the block fails.

        It raises NOT_COORDINATOR if a write is fenced, or if the entry was dropped before or during
        the block.
        """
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
