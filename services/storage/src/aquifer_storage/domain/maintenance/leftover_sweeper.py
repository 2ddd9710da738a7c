"""Deletes leftovers: objects of failed copies that a crash left, or that the store wrote late.

Two terms are used here. The *stamp* is user metadata that Aquifer puts on the objects that it
writes. A *marker* is a small object at a segment's manifest key that says that the copy was
abandoned. An object at that key with more than `LARGEST_MARK_BYTES` is a real manifest.

An object is ours if it has our stamp, or our marker beside it; its key proves nothing. Objects that
are not proven to be ours are logged and left alone. An object is unwanted if its segment has no
manifest, is not in the trash, and is older than any copy may take. A compacted partition cannot
wait that long, so there metadata takes the place of age: a copy is recorded before its first
upload.

Deletion takes two sweeps, so it needs neither a lock nor a current listing. The first creates a
marker, which fails if a manifest exists and makes any late copy fail, and then deletes the other
objects. The second deletes the marker once that is old too.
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
_UNKNOWN_OR_DELETED: Final = (None, RemoteLogSegmentState.DELETE_SEGMENT_FINISHED)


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
        """Creates a sweeper.

        Args:
            older_than_s: The age from which objects without a manifest are leftovers. It must be at
                least twice the copy timeout.
            metadata: Is asked before data is deleted, to protect live segments whose manifest was
                lost.
        """
        self._metadata = metadata
        self._objects = objects
        self._store_clock = store_clock
        self._keys = keys
        self._manifests = ManifestStore(objects, keys, cache_bytes=1)
        self._older_than_s = older_than_s
        # (key, size) of a `.log` object -> its last batch. Without this cache, every sweep would
        # read the objects that must stay again.
        self._ends: LRUCache[tuple[str, int], LastBatch | None] = LRUCache(_REMEMBERED_ENDS)

    async def sweep(self) -> int:
        """Deletes the old leftovers in the whole store, and returns the number of objects deleted.

        It is idempotent. Only objects that the listing showed are counted.

        Raises:
            RemoteStorageUnavailableError: The store does not respond; the next sweep starts over. A
                failed deletion is raised after the other deletions were tried.
        """
        now_ms = await self._store_clock.store_time_ms()
        if now_ms is None:
            logger.warning("leftovers_not_swept", reason="the store does not report its time")
            return 0
        cutoff_ms = now_ms - int(self._older_than_s * 1000)
        # `unproven` counts the objects that stay because nothing proves that they are ours.
        swept = unproven = 0
        examples: list[str] = []
        failure: AquiferError | None = None
        trash = TrashCursor(TrashEntries(self._objects, self._keys))
        async for group in self._groups(self._keys.prefix):
            is_recent_or_has_manifest = (
                group.newest_ms >= cutoff_ms or (group.manifest_bytes or 0) > LARGEST_MARK_BYTES
            )
            if is_recent_or_has_manifest:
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
        """Deletes a partition's leftover data, whatever its age.

        The data of a segment without a manifest is deleted if all of these hold:

        - The segment is not in the trash.
        - Metadata does not know the segment, or has finished deleting it.
        - The objects are ours.
        - The data is not needed, because other segments have its offsets.
        - A marker could be written (`abandon`), which makes a late copy of the segment fail.

        The marker stays until `sweep` deletes it. A failed deletion is raised after the other
        deletions were tried.

        Args:
            repair_pins: Makes sure that the trash protects the data which restored segments use.
        """
        if self._metadata is None:
            return
        failure: AquiferError | None = None
        folder = self._keys.folder_of(partition)
        trash = TrashCursor(TrashEntries(self._objects, self._keys), folder)
        async for group in self._groups(self._keys.prefix + folder):
            keys = group.keys
            lacks_data_or_has_manifest = (
                not group.log_bytes or (group.manifest_bytes or 0) > LARGEST_MARK_BYTES
            )
            if lacks_data_or_has_manifest:
                continue
            await repair_pins()
            if (
                not await trash.has(keys)
                and await self._metadata.state_of(self._keys.segment_id_of(keys))
                in _UNKNOWN_OR_DELETED
                and await self._is_ours(group)
                and not await self._is_needed(group)
                and await self._manifest_check_passes(
                    group, self._manifests.abandon(keys, SWEEP_REASON)
                )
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
        """Returns whether all data objects have our stamp, or else our marker is beside them."""
        for key in group.listed_keys:
            if key != group.keys.manifest and not await self._objects.is_stamped(key):
                # This object has no stamp, so only our marker can prove that the group is ours.
                return group.manifest_bytes is not None and await self._manifest_check_passes(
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
        """Deletes one old segment's leftovers, and returns how many listed objects it deleted.

        If nothing is at the manifest's key, this is the first sweep: it writes a marker and deletes
        the data, unless metadata may need that data. If a marker is there, it deletes the marker
        too.
        """
        keys = group.keys
        if group.manifest_bytes is None:
            if await self._is_needed(group):
                logger.warning("manifest_missing", key=keys.manifest, kept=group.listed_keys)
                return 0
            if not await self._manifest_check_passes(
                group, self._manifests.abandon(keys, SWEEP_REASON)
            ):
                return 0
            await self._objects.delete((keys.log, keys.indexes))
        elif await self._manifest_check_passes(group, self._manifests.is_abandoned(keys)):
            await self._objects.delete((keys.log, keys.indexes, keys.manifest))
        else:
            return 0
        logger.info("leftovers_swept", keys=group.listed_keys)
        return len(group.listed_keys)

    async def _is_needed(self, group: _Group) -> bool:
        """Returns whether metadata may still need a segment's data, although it has no manifest.

        If metadata knows the segment, the data is needed only if the copy is recorded as finished.
        If metadata does not know the segment, the data is needed if it may be the only copy of some
        records. That can happen in a replica of the bucket, which may get a segment's data long
        before its manifest.
        """
        if self._metadata is None:
            return False
        keys, segment_id = group.keys, self._keys.segment_id_of(group.keys)
        if (state := await self._metadata.state_of(segment_id)) is not None:
            return state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        # The key gives the start offset, but only the data's last batch gives the end offset.
        if (key_and_size := (keys.log, group.log_bytes)) not in self._ends:
            try:
                self._ends[key_and_size] = await find_last_batch(self._objects, *key_and_size)
            except RemoteResourceNotFoundError:
                return True  # deleted since it was listed: leave the rest to the next sweep
        start_offset = self._keys.start_offset_of(keys)
        return await self._metadata.may_be_only_copy(
            segment_id, start_offset, self._ends[key_and_size]
        )

    async def _manifest_check_passes(self, group: _Group, check: Awaitable[bool]) -> bool:
        """Awaits a check of the object at the manifest's key, and returns the check's result.

        Returns False if that object has been deleted meanwhile, or cannot be understood.
        """
        try:
            return await check
        except RemoteResourceNotFoundError:
            return False  # deleted since it was listed: leave it to the next sweep
        except (CorruptSegmentError, PreconditionError) as error:
            logger.warning("manifest_not_understood", key=group.keys.manifest, error=error.message)
            return False
