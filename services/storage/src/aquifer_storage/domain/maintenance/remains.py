"""Deletes an erased or compacted partition's objects that metadata does not list.

A lost region leaves data without a manifest, and an interrupted restore leaves segments that it had
not recorded yet. The topic id in a key does not prove which cluster owns an object, because an
operator can create a topic with the id of another cluster's topic.
"""

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from aquifer_core.concurrency.fan_out import in_order
from aquifer_core.errors import CorruptSegmentError, PreconditionError, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.maintenance.leftover_sweeper import LeftoverSweeper
from aquifer_storage.domain.manifest.codec import decode_manifest
from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.object_key import ObjectKeys, SegmentKeys, keys_of_base
from aquifer_storage.domain.ownership.stored_clusters import StoredClusters
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashCursor, TrashEntries
from aquifer_storage.domain.trash.intake import AskDisposal
from aquifer_storage.domain.trash.purge import TrashPurge

_AT_ONCE: Final = 16


class Remains:
    """Finds a partition's unlisted segments by listing its folder in the store, and deletes them.

    `ask` asks the metadata service for a segment's *disposal*, which has this cluster's id and
    tells whether the segment's topic is deleted for good.
    """

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        storage: RemoteStorage,
        purge: TrashPurge,
        ask: AskDisposal,
        *,
        sweeper: LeftoverSweeper,
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._storage = storage
        self._purge = purge
        self._ask = ask
        self._sweeper = sweeper
        self._clusters = StoredClusters(objects, keys.prefix)

    async def delete(self, partition: TopicIdPartition) -> None:
        """Deletes this cluster's segments of a partition, except those in the trash.

        It does nothing unless metadata confirms that the topic is deleted for good. A partition's
        remote data is also deleted when its topic disables tiering. That topic lives on, and may
        have new segments by now, which must stay.
        """
        await self._storage.require_identity()
        # `delete_segment` spares the objects of other programs, and data that a restored topic uses.
        deletions = in_order(self._unwanted(partition), self._storage.delete_segment, _AT_ONCE)
        async with aclosing(deletions) as results:
            async for _ in results:
                pass

    async def delete_superseded(self, partition: TopicIdPartition) -> None:
        """Deletes a live partition's data that has no manifest and whose offsets are in other
        segments. It may hold erased values.
        """
        await self._storage.require_identity()
        await self._sweeper.sweep_partition(partition, self._purge.repair_pins)

    async def _unwanted(
        self, partition: TopicIdPartition
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Yields this cluster's segments of a partition, if the topic is deleted for good.

        Data without a manifest names no owner. It is yielded last, and only if the store holds no
        other cluster and every manifest in the folder is readable and ours.
        """
        disposal, may_have_other_owners = None, False
        without_manifest: list[RemoteLogSegmentMetadata] = []
        async for segment_keys in self._outside_trash(partition):
            segment = _stand_in_metadata(self._keys, segment_keys)
            # All segments have the same topic, so metadata is asked only about the first.
            disposal = disposal or await self._ask(segment.segment_id)
            if not disposal.is_topic_erased:
                return
            try:
                manifest = decode_manifest(
                    await self._objects.get(segment_keys.manifest), segment_keys.manifest
                )
            except RemoteResourceNotFoundError:
                manifest = None
            except CorruptSegmentError, PreconditionError:
                may_have_other_owners = True
                continue
            if manifest is None:
                without_manifest.append(segment)
            elif _is_of(manifest, disposal.cluster_id):
                yield segment
            else:
                may_have_other_owners = True
        if not disposal or not without_manifest or may_have_other_owners:
            return
        store_has_no_other_cluster = await self._clusters.ids() <= {disposal.cluster_id}
        if store_has_no_other_cluster:
            for segment in without_manifest:
                yield segment

    async def _outside_trash(self, partition: TopicIdPartition) -> AsyncIterator[SegmentKeys]:
        """Yields the keys of each segment in the partition's folder that is not in the trash."""
        folder, previous = self._keys.folder_of(partition), None
        in_trash = TrashCursor(TrashEntries(self._objects, self._keys), folder)
        async for listed in self._objects.list_objects(self._keys.prefix + folder):
            # A segment's objects share a base key and are adjacent in the listing.
            if (base := self._keys.base_of(listed.key)) and base != previous:
                # A pin in the trash protects deleted data that a restored segment still uses. Add
                # any missing pins first, or `in_trash` would not find that data.
                await self._purge.repair_pins()
                previous, found = base, keys_of_base(base)
                if not await in_trash.has(found):
                    yield found


def _is_of(manifest: Manifest, cluster_id: str) -> bool:
    """Returns whether a cluster's broker nodes, or one of its restores, wrote a segment.

    A segment that Apache Kafka wrote (`external`, and without the `origin` of a restored segment)
    does not count, because Apache Kafka may list its segments elsewhere.
    """
    owner = manifest.owner
    if owner is None or owner.cluster_id != cluster_id:
        return False
    is_written_by_kafka = owner.external and manifest.origin is None
    return not is_written_by_kafka


def _stand_in_metadata(keys: ObjectKeys, found: SegmentKeys) -> RemoteLogSegmentMetadata:
    """Returns segment metadata from which the keys in `found` can be derived again.

    Only the segment id and the start offset are real. The manifest may be missing, so the other
    fields are dummies.
    """
    start = keys.start_offset_of(found)
    return RemoteLogSegmentMetadata(
        segment_id=keys.segment_id_of(found),
        start_offset=start,
        end_offset=start,
        broker_id=0,
        max_timestamp_ms=-1,
        event_timestamp_ms=0,
        segment_size_bytes=1,
        segment_leader_epochs={0: start},
    )
