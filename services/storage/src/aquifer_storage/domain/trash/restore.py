"""Gives segments in the trash to another topic, the *target*, without moving their data.

An *entry* is the trash's object with a deleted segment's manifest. To *link* the segment is to give
the target a manifest that names the deleted segment as its *origin*. Two small objects keep the
purge and the sweep away from the data: a *mark* at the origin's manifest key, and a *pin* in the
trash. The data is deleted when the new segment is.

Where a result is a segment or a manifest, a string in its place is the reason for a failure.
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
        """Restores the wanted entries, and yields pages of the target's segments and failure messages.

        The pages include the segments that the target already had. The restored entries are removed
        from the trash before each page is yielded.
        """
        page: list[StoredSegment | str] = []
        seen: set[RemoteLogSegmentId] = set()
        restored_entries: list[TrashEntry] = []
        async for entry, result in self._results(wanted):
            if isinstance(result, str):
                page.append(result)
            else:
                # `entry` is None for a segment that the target already had. An interrupted run can
                # have left that segment's entry too, so a segment may come twice.
                restored_entries += [entry] if entry else []
                if result.metadata.segment_id not in seen:
                    seen.add(result.metadata.segment_id)
                    page.append(result)
            if len(page) >= _PAGE:
                await self._remove(restored_entries)
                yield page
                page, restored_entries = [], []
        await self._remove(restored_entries)
        yield page

    async def is_linked(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether a segment of the target uses the data of a deleted one, and is no copy."""
        return (await self._manifests.get(segment)).manifest.origin is not None

    async def _results(
        self, wanted: Restoration
    ) -> AsyncIterator[tuple[TrashEntry | None, StoredSegment | str]]:
        """Yields the target's existing segments, and then restores each wanted entry.

        Each item is the trash entry, or None for an existing segment, with the segment or a failure
        message.
        """
        folder, epochs = f"{wanted.target_topic}-{wanted.target_topic_id}/", EpochStarts()
        async with aclosing(self._manifests.list(folder)) as existing:
            async for stored in existing:
                epochs.add(stored.manifest.metadata)
                yield None, stored.stored_segment()
        source_folder = f"{self._keys.prefix}{wanted.topic}-{wanted.topic_id}/"
        listed_sizes = {
            info.key: info.size_bytes async for info in self._objects.list_objects(source_folder)
        }
        # A pipeline follows: select the entries, read their manifests, fail the segments whose
        # offsets a later leader has used again, and link the others.
        listed = self._entries.of_topic(wanted.topic, wanted.topic_id)
        with_wanted_reason = (
            e async for e in listed if not wanted.reasons or e.reason in wanted.reasons
        )
        manifests = in_order(
            (e async for e in with_wanted_reason if not wanted.is_spared(e)), self._read, _AHEAD
        )
        consistent = self._of_one_history(manifests, epochs)
        attempts = in_order(consistent, partial(self._attempt, wanted, listed_sizes), _AHEAD)
        async with aclosing(manifests), aclosing(attempts):
            async for attempt in attempts:
                yield attempt

    async def _read(self, entry: TrashEntry) -> _Read:
        async with self._slots:
            _, data, manifest = await self._entries.read(entry)
        return entry, manifest or (_CORRUPT if data else _ERASED)

    async def _of_one_history(
        self, read: AsyncIterator[_Read], epochs: EpochStarts
    ) -> AsyncIterator[_Read]:
        """Passes entries on, but fails each segment whose offsets a later leader has used again.

        The target could not serve such a segment, so its manifest is replaced with a failure.

        `epochs` collects where each leader epoch starts. A segment can be judged once `epochs` has
        seen every segment that starts at or before it. The entries arrive in offset order, so they
        are grouped by partition and start offset, and each group is added before it is judged.
        """
        partition_of = self._entries.partition_of
        async for group in grouped(
            read, lambda each: (partition_of(each[0]), each[0].start_offset)
        ):
            for entry, manifest_or_failure in group:
                # A segment that was deleted for being outside the lineage has no valid epochs.
                if (
                    isinstance(manifest_or_failure, Manifest)
                    and entry.reason != TrashReason.NOT_IN_LINEAGE
                ):
                    epochs.add(manifest_or_failure.metadata)
            for entry, manifest_or_failure in group:
                is_replaced = isinstance(manifest_or_failure, Manifest) and epochs.replaces(
                    manifest_or_failure.metadata
                )
                yield entry, _REPLACED if is_replaced else manifest_or_failure

    async def _attempt(
        self, wanted: Restoration, sizes: dict[str, int], read: _Read
    ) -> tuple[TrashEntry, StoredSegment | str]:
        """Links one entry, and returns it with the new segment or a message that names its offsets."""
        async with self._slots:
            entry, result = read[0], await self._link(wanted, sizes, *read)
        if isinstance(result, str):
            offsets = range(entry.start_offset, entry.end_offset + 1)
            result = failure(self._entries.partition_of(entry).partition, offsets, result)
        return entry, result

    async def _link(
        self, wanted: Restoration, sizes: dict[str, int], entry: TrashEntry, deleted: Manifest | str
    ) -> StoredSegment | str:
        """Gives a deleted segment's data to the target: writes the mark, the pin and the new manifest.

        Returns the new segment, or the reason why it cannot be restored.

        Args:
            sizes: The sizes of the source topic's objects, from a listing.
            deleted: The deleted segment's manifest, or the reason for an earlier failure.
        """
        if isinstance(deleted, str) or not await self._has_data(deleted, sizes):
            return deleted if isinstance(deleted, str) else "its data is not in the store"
        manifest = _for_target(deleted, wanted)
        origin, new_keys = self._keys.of(deleted.data_metadata), self._keys.of(manifest.metadata)
        # Only data that was restored before can belong to another restored segment.
        may_be_held = entry.is_pinned or entry.was_restored
        if may_be_held and (
            holder := await self._entries.other_holder(origin, entry.keys, new_keys)
        ):
            return f"it was restored as {holder}"
        new_manifest_key = new_keys.manifest.removeprefix(self._keys.prefix)
        # Claim the data. A purge and other restores create a mark at the same key, and one wins.
        has_created_mark = await self._objects.create(
            entry.keys.manifest, encode_restored(new_manifest_key)
        )
        if not has_created_mark and (refusal := await self._take_over(entry, new_manifest_key)):
            return refusal
        # If the entry was nearly due, a purge may have erased it completely between the read of its
        # manifest and the mark. So check the data again, without the listing.
        is_nearly_due = entry.kept_until_ms < self._clock.now_ms() + _CLOCK_MARGIN_MS
        if is_nearly_due and not await self._has_data(deleted, {}):
            await self._objects.delete([entry.keys.manifest])
            return _ERASED
        await self._entries.pin(origin, new_keys)
        return (await self._manifests.create(manifest)).stored_segment()

    async def _has_data(self, manifest: Manifest, sizes: dict[str, int]) -> bool:
        for key, size_bytes in manifest.data_sizes(self._keys.of(manifest.data_metadata)).items():
            if sizes.get(key) != size_bytes and await self._objects.size_bytes(key) != size_bytes:
                return False
        return True

    async def _take_over(self, entry: TrashEntry, target: str) -> str | None:
        """Tries to claim an entry's data although an object is already at the entry's manifest key.

        `target` is the manifest key of the segment that this restore creates. The claim succeeds
        if the object is a mark that names `target`, which an earlier attempt has left. It also
        succeeds by replacing the mark of another restore that never wrote its manifest.

        Returns None on success, and otherwise the reason for the failure.
        """
        try:
            found = await self._objects.get(entry.keys.manifest)
        except RemoteResourceNotFoundError:
            return _ERASED
        if (marked_target := restored_as(found)) is None:
            return "it is still being deleted, or is being erased"
        if marked_target == target:
            return None
        marked_keys = keys_of_manifest(self._keys.prefix + marked_target)
        replace_mark = partial(self._objects.replace, entry.keys.manifest, encode_restored(target))
        if not await self._entries.is_live_or_trashed(marked_keys) and await replace_mark(
            found=found
        ):
            return None
        return f"it was restored as {marked_target.partition('/')[0]}"

    async def _remove(self, entries: Collection[TrashEntry]) -> None:
        """Removes the entries of restored segments from the trash, and then the needless marks.

        A mark protects the data objects beside it. A segment that was itself the result of an
        earlier restore (`was_restored`) has no data objects at its own keys, so its mark can go.
        """
        marks = [entry.keys.manifest for entry in entries if entry.was_restored]
        entry_keys = [key for entry in entries for key in self._entries.all_keys_of(entry)]
        for keys in (entry_keys, marks):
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
