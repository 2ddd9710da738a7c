"""Deletes the objects of failed copies: those left by a crash, and those the store wrote after
their deletion.

An object is ours if it has our stamp, or our mark beside it; its key proves nothing. It is unwanted
if it has no manifest, is not in the trash, and is older than any copy may take. Unproven objects
are logged and left alone. A compacted partition cannot wait that long, so there metadata takes the
place of age: a copy is recorded before its first upload.

Deletion takes two sweeps, so it needs neither a lock nor a current listing. The first creates a
mark under the manifest's key, which fails if a manifest exists and makes any late copy fail, then
deletes the other objects. The second deletes the mark once that is old too.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import structlog
from aquifer_core.errors import (
    AquiferError,
    CorruptSegmentError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState
from cachetools import LRUCache

from aquifer_storage.domain.maintenance.last_batch import LastBatch, find_last_batch
from aquifer_storage.domain.maintenance.metadata_view import MetadataView
from aquifer_storage.domain.manifest.codec import LARGEST_MARK_BYTES
from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.object_key import MANIFEST_SUFFIX, ObjectKeys, SegmentKeys, keys_of_base
from aquifer_storage.domain.ports import ObjectInfo, ObjectStore, StoreClock
from aquifer_storage.domain.trash.entries import TrashCursor, TrashEntries
from aquifer_storage.domain.write.segment_deleter import SWEEP_REASON, has_our_manifest

logger = structlog.get_logger(__name__)

_LOGGED_EXAMPLES: Final = 10
_REMEMBERED_ENDS: Final = 10_000
_ENDED: Final = (None, RemoteLogSegmentState.DELETE_SEGMENT_FINISHED)


@dataclass(slots=True)
class _Group:
    """The listed objects of one segment."""

    keys: SegmentKeys
    manifest_bytes: int | None = None
    log_bytes: int = 0
    newest_ms: int = 0
    listed_keys: list[str] = field(default_factory=list)

    def add(self, listed: ObjectInfo) -> None:
        self.listed_keys.append(listed.key)
        self.newest_ms = max(self.newest_ms, listed.modified_ms)
        if listed.key.endswith(MANIFEST_SUFFIX):
            self.manifest_bytes = listed.size_bytes
        elif listed.key == self.keys.log:
            self.log_bytes = listed.size_bytes


class LeftoverSweeper:
    """Deletes leftover objects by age, using only the store's clock.

    A segment with a manifest is never touched, even if incomplete or corrupt, and neither are
    non-segment keys. Any number of processes may sweep one store.
    """

    def __init__(
        self,
        objects: ObjectStore,
        store_clock: StoreClock,
        keys: ObjectKeys,
        *,
        older_than_s: float,
        metadata: MetadataView | None = None,
    ) -> None:
        """`older_than_s` must be at least twice the copy timeout.

        `metadata` protects live segments whose manifest was lost.
        """
        self._metadata = metadata
        self._objects = objects
        self._store_clock = store_clock
        self._keys = keys
        self._manifests = ManifestStore(objects, keys, cache_bytes=1)
        self._older_than_s = older_than_s
        # Data that must stay is met again in every sweep.
        self._ends: LRUCache[tuple[str, int], LastBatch | None] = LRUCache(_REMEMBERED_ENDS)

    async def sweep(self) -> int:
        """Sweep once; returns how many listed objects were deleted. Idempotent.

        Raises:
            RemoteStorageUnavailableError: the store does not respond; the next sweep starts over. A failed
                deletion is raised after the others were tried.
        """
        now_ms = await self._store_clock.store_time_ms()
        if now_ms is None:
            logger.warning("leftovers_not_swept", reason="the store does not report its time")
            return 0
        newest_ms = now_ms - int(self._older_than_s * 1000)
        swept = unproven = 0
        examples: list[str] = []
        failure: AquiferError | None = None
        trash = TrashCursor(TrashEntries(self._objects, self._keys))
        async for group in self._groups(self._keys.prefix):
            if group.newest_ms >= newest_ms or (group.manifest_bytes or 0) > LARGEST_MARK_BYTES:
                continue
            if await trash.has(group.keys):
                continue
            if not await self._is_ours(group):
                unproven += len(group.listed_keys)
                examples = (examples + group.listed_keys)[:_LOGGED_EXAMPLES]
                continue
            try:
                swept += await self._sweep(group)
            except AquiferError as error:
                failure = error
        if unproven:
            logger.warning("unproven_objects_kept", objects=unproven, examples=examples)
        if failure is not None:
            raise failure
        return swept

    async def sweep_partition(
        self, partition: TopicIdPartition, repair_pins: Callable[[], Awaitable[None]]
    ) -> None:
        """Deletes a partition's leftover data of any age, if no copy of it is running and other
        segments have its offsets.

        The markers stay for `sweep`, because they fail late writes. A failed deletion is raised
        after the others were tried.
        """
        if self._metadata is None:
            return
        failure: AquiferError | None = None
        folder = self._keys.folder_of(partition)
        trash = TrashCursor(TrashEntries(self._objects, self._keys), folder)
        async for group in self._groups(self._keys.prefix + folder):
            keys = group.keys
            if not group.log_bytes or (group.manifest_bytes or 0) > LARGEST_MARK_BYTES:
                continue
            await repair_pins()
            if (
                not await trash.has(keys)
                and await self._metadata.state_of(self._keys.segment_id_of(keys)) in _ENDED
                and await self._is_ours(group)
                and not await self._is_needed(group)
                and await self._is_only_marker(group, self._manifests.abandon(keys, SWEEP_REASON))
            ):
                try:
                    await self._objects.delete((keys.log, keys.indexes))
                except AquiferError as error:
                    failure = error
                else:
                    logger.info("leftovers_swept", keys=group.listed_keys)
        if failure is not None:
            raise failure

    async def _is_ours(self, group: _Group) -> bool:
        for key in group.listed_keys:
            if key != group.keys.manifest and not await self._objects.is_stamped(key):
                return group.manifest_bytes is not None and await self._is_only_marker(
                    group, has_our_manifest(self._objects, group.keys)
                )
        return True

    async def _groups(self, prefix: str) -> AsyncIterator[_Group]:
        """Groups objects by segment; a segment's keys are adjacent in the listing."""
        group: _Group | None = None
        async for listed in self._objects.list_objects(prefix):
            base = self._keys.base_of(listed.key)
            if base is None:
                continue
            keys = keys_of_base(base)
            if group is None or group.keys != keys:
                if group is not None:
                    yield group
                group = _Group(keys)
            group.add(listed)
        if group is not None:
            yield group

    async def _sweep(self, group: _Group) -> int:
        keys = group.keys
        if group.manifest_bytes is None:
            if await self._is_needed(group):
                logger.warning("manifest_missing", key=keys.manifest, kept=group.listed_keys)
                return 0
            if not await self._is_only_marker(group, self._manifests.abandon(keys, SWEEP_REASON)):
                return 0
            await self._objects.delete((keys.log, keys.indexes))
        elif await self._is_only_marker(group, self._manifests.is_abandoned(keys)):
            await self._objects.delete((keys.log, keys.indexes, keys.manifest))
        else:
            return 0
        logger.info("leftovers_swept", keys=group.listed_keys)
        return len(group.listed_keys)

    async def _is_needed(self, group: _Group) -> bool:
        """Whether metadata may still need data that has no manifest.

        A replica of the bucket can get the data long before the manifest.
        """
        if self._metadata is None:
            return False
        keys, segment_id = group.keys, self._keys.segment_id_of(group.keys)
        if (state := await self._metadata.state_of(segment_id)) is not None:
            return state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        if (log := (keys.log, group.log_bytes)) not in self._ends:
            try:
                self._ends[log] = await find_last_batch(self._objects, *log)
            except RemoteResourceNotFoundError:
                return True  # deleted since it was listed: leave the rest to the next sweep
        start_offset = self._keys.start_offset_of(keys)
        return await self._metadata.may_be_only_copy(segment_id, start_offset, self._ends[log])

    async def _is_only_marker(self, group: _Group, is_abandoned: Awaitable[bool]) -> bool:
        """Whether the manifest is only the marker of a failed copy or a sweep."""
        try:
            return await is_abandoned
        except RemoteResourceNotFoundError:
            return False  # deleted since it was listed: leave it to the next sweep
        except (CorruptSegmentError, PreconditionError) as error:
            logger.warning("manifest_not_understood", key=group.keys.manifest, error=error.message)
            return False
