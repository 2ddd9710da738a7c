"""Gives segments in the trash to another topic without moving their data.

The topic gets a manifest that names the deleted segment as its origin. A mark at the origin's
manifest key and a pin in the trash keep the purge and the sweep away from the data, which goes when
the new segment does.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.cluster_metadata.trash import TrashReason
from aquifer_core.concurrency.fan_out import in_order
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.epoch_starts import EpochStarts
from aquifer_core.runtime.streams import grouped
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment

from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.manifest.codec import encode_restored, restored_as
from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.object_key import ObjectKeys, keys_of_manifest
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry, restored_id

_AT_ONCE: Final = 24
"""Leaves some of the store's 32 connections to readers."""
_PAGE: Final = 500
_AHEAD: Final = 200
"""How many segments may be restored ahead of a slow one, or while a page's entries are removed."""
_CLOCK_MARGIN_MS: Final = 600_000
_ERASED: Final = "it has just been erased"
_CORRUPT: Final = "its manifest was missing or corrupt when it was deleted"
_REPLACED: Final = (
    "a later leader has used them again; the earlier records stay in the trash, so restore those "
    "under another name"
)
_Read = tuple[TrashEntry, Manifest | str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Restoration:
    """Which segments of a topic go to which target.

    Attributes:
        reasons: Only segments that were deleted for one of these are restored; empty for all.
        cluster_id: That of the database that will record the segments.
        external: The target is for read replicas of Apache Kafka, and no topic of broker nodes.
        kafka_cluster_id: With `external`, the id of that Apache Kafka cluster. The manifests keep it for a rebuild.
        is_spared: Chooses the entries that stay in the trash.
    """

    topic: str
    topic_id: KafkaUuid
    reasons: Collection[str]
    target_topic: str
    target_topic_id: KafkaUuid
    cluster_id: str
    external: bool = False
    kafka_cluster_id: str = ""
    is_spared: Callable[[TrashEntry], bool] = lambda _: False

    @property
    def owner(self) -> SegmentOwner:
        """The owner that the restored segments name."""
        owner = SegmentOwner(cluster_id=self.cluster_id, external=self.external)
        source = str(self.topic_id) if self.kafka_cluster_id else ""
        return replace(owner, restored_for=self.kafka_cluster_id, restored_from=source)

    def partition(self, number: int) -> TopicIdPartition:
        """Returns a partition of the target."""
        return TopicIdPartition(self.target_topic_id, self.target_topic, number)


class TrashRestore:
    """Restores segments with four requests each. An interrupted run is completed by repeating it."""

    def __init__(
        self, objects: ObjectStore, keys: ObjectKeys, deleter: BulkDeleter, clock: Clock
    ) -> None:
        self._clock = clock
        self._objects = objects
        self._keys = keys
        self._entries = TrashEntries(objects, keys)
        self._manifests = ManifestStore(objects, keys, cache_bytes=1)
        self._deleter = deleter
        self._slots = asyncio.Semaphore(_AT_ONCE)

    async def restore(self, wanted: Restoration) -> AsyncGenerator[list[StoredSegment | str]]:
        """Yields pages with the target's segments, and a sentence for each one that cannot be restored."""
        page: list[StoredSegment | str] = []
        seen: set[RemoteLogSegmentId] = set()
        taken: list[TrashEntry] = []
        async for entry, result in self._results(wanted):
            if isinstance(result, str):
                page.append(result)
            else:
                taken += [entry] if entry else []
                if result.metadata.segment_id not in seen:
                    seen.add(result.metadata.segment_id)
                    page.append(result)
            if len(page) >= _PAGE:
                await self._remove(taken)
                yield page
                page, taken = [], []
        await self._remove(taken)
        yield page

    async def is_linked(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether a segment of the target uses the data of a deleted one, and is no copy."""
        return (await self._manifests.get(segment)).manifest.origin is not None

    async def _results(
        self, wanted: Restoration
    ) -> AsyncIterator[tuple[TrashEntry | None, StoredSegment | str]]:
        folder, epochs = f"{wanted.target_topic}-{wanted.target_topic_id}/", EpochStarts()
        async with aclosing(self._manifests.list(folder)) as earlier:
            async for stored in earlier:
                epochs.add(stored.manifest.metadata)
                yield None, stored.stored_segment()
        source = f"{self._keys.prefix}{wanted.topic}-{wanted.topic_id}/"
        sizes = {info.key: info.size_bytes async for info in self._objects.list_objects(source)}
        listed = self._entries.of_topic(wanted.topic, wanted.topic_id)
        meant = (e async for e in listed if not wanted.reasons or e.reason in wanted.reasons)
        read = in_order((e async for e in meant if not wanted.is_spared(e)), self._read, _AHEAD)
        judged = self._of_one_history(read, epochs)
        attempts = in_order(judged, partial(self._attempt, wanted, sizes), _AHEAD)
        async with aclosing(read), aclosing(attempts):
            async for attempt in attempts:
                yield attempt

    async def _read(self, entry: TrashEntry) -> _Read:
        async with self._slots:
            _, data, manifest = await self._entries.read(entry)
        return entry, manifest or (_CORRUPT if data else _ERASED)

    async def _of_one_history(
        self, read: AsyncIterator[_Read], epochs: EpochStarts
    ) -> AsyncIterator[_Read]:
        """Refuses the segments that the new topic would hide. That depends only on those that begin no later."""
        place = self._entries.partition_of
        async for group in grouped(read, lambda each: (place(each[0]), each[0].start_offset)):
            for entry, found in group:
                if isinstance(found, Manifest) and entry.reason != TrashReason.NOT_IN_LINEAGE:
                    epochs.add(found.metadata)
            for entry, found in group:
                is_replaced = isinstance(found, Manifest) and epochs.replaces(found.metadata)
                yield entry, _REPLACED if is_replaced else found

    async def _attempt(
        self, wanted: Restoration, sizes: dict[str, int], read: _Read
    ) -> tuple[TrashEntry, StoredSegment | str]:
        async with self._slots:
            entry, result = read[0], await self._link(wanted, sizes, *read)
        if isinstance(result, str):
            offsets = range(entry.start_offset, entry.end_offset + 1)
            result = failure(self._entries.partition_of(entry).partition, offsets, result)
        return entry, result

    async def _link(
        self, wanted: Restoration, sizes: dict[str, int], entry: TrashEntry, deleted: Manifest | str
    ) -> StoredSegment | str:
        if isinstance(deleted, str) or not await self._has_data(deleted, sizes):
            return deleted if isinstance(deleted, str) else "its data is not in the store"
        manifest = _for_target(deleted, wanted)
        origin, own = self._keys.of(deleted.data_metadata), self._keys.of(manifest.metadata)
        may_be_held = entry.is_pinned or entry.was_restored
        if may_be_held and (holder := await self._entries.other_holder(origin, entry.keys, own)):
            return f"it was restored as {holder}"
        target = own.manifest.removeprefix(self._keys.prefix)
        is_marked = await self._objects.create(entry.keys.manifest, encode_restored(target))
        if not is_marked and (refusal := await self._take_over(entry, target)):
            return refusal
        # A whole purge may have passed between the read and the mark, but only of an entry that was nearly due.
        is_late = entry.kept_until_ms < self._clock.now_ms() + _CLOCK_MARGIN_MS
        if is_late and not await self._has_data(deleted, {}):
            await self._objects.delete([entry.keys.manifest])
            return _ERASED
        await self._entries.pin(origin, own)
        return (await self._manifests.create(manifest)).stored_segment()

    async def _has_data(self, manifest: Manifest, sizes: dict[str, int]) -> bool:
        for key, size_bytes in manifest.data_sizes(self._keys.of(manifest.data_metadata)).items():
            if sizes.get(key) != size_bytes and await self._objects.size_bytes(key) != size_bytes:
                return False
        return True

    async def _take_over(self, entry: TrashEntry, target: str) -> str | None:
        """Accepts the mark of this restore, or of one that gave up before its manifest.

        Otherwise returns the obstacle.
        """
        try:
            found = await self._objects.get(entry.keys.manifest)
        except RemoteResourceNotFoundError:
            return _ERASED
        if (other := restored_as(found)) is None:
            return "it is still being deleted, or is being erased"
        if other == target:
            return None
        successor = keys_of_manifest(self._keys.prefix + other)
        take = partial(self._objects.replace, entry.keys.manifest, encode_restored(target))
        if not await self._entries.is_live_or_trashed(successor) and await take(found=found):
            return None
        return f"it was restored as {other.partition('/')[0]}"

    async def _remove(self, entries: Collection[TrashEntry]) -> None:
        """Removes the entries, and then the marks that guard no data."""
        marks = [entry.keys.manifest for entry in entries if entry.was_restored]
        own = [key for entry in entries for key in self._entries.all_keys_of(entry)]
        for keys in (own, marks):
            if keys and (failed := await self._deleter.delete(keys)):
                raise next(iter(failed.values()))


def failure(number: int, offsets: range, cause: str) -> str:
    """Returns a clause about offsets of a partition that were not restored."""
    return f"offsets {offsets_text(offsets)} of partition {number}: {cause}"


def _for_target(deleted: Manifest, wanted: Restoration) -> Manifest:
    """Returns the restored segment's manifest.

    Its id is new, but derived from the old, so that a repeated restore writes the same manifest.
    """
    old = deleted.metadata.segment_id
    partition = wanted.partition(old.topic_id_partition.partition)
    new_id = RemoteLogSegmentId(partition, restored_id(wanted.target_topic_id, old.id))
    metadata = replace(deleted.metadata, segment_id=new_id, custom_metadata=None)
    return replace(deleted, metadata=metadata, origin=deleted.origin or old, owner=wanted.owner)
