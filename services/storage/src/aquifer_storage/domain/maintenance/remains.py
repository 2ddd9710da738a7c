"""Deletes what the store still has of an erased partition once its recorded segments are gone.

A lost region leaves data without a manifest, and an interrupted restore leaves segments that it had not recorded yet.
"""

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from aquifer_core._concurrency.fan_out import in_order
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.object_key import ObjectKeys, SegmentKeys, keys_of_base
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashCursor, TrashEntries
from aquifer_storage.domain.trash.intake import AskDisposal
from aquifer_storage.domain.trash.purge import TrashPurge

_AT_ONCE: Final = 16


class Remains:
    """Finds a partition's segments by listing its folder."""

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        storage: RemoteStorage,
        purge: TrashPurge,
        ask: AskDisposal,
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._storage = storage
        self._purge = purge
        self._ask = ask

    async def delete(self, partition: TopicIdPartition) -> None:
        """Deletes the segments that are not in the trash, if metadata confirms that the topic is deleted for good.

        The partitions of a topic that has disabled tiering are deleted too, and may have new segments by now.
        """
        await self._storage.require_identity()
        # That deletion spares the objects of other programs, and data that a restored topic uses.
        deletions = in_order(self._unwanted(partition), self._storage.delete_segment, _AT_ONCE)
        async with aclosing(deletions) as results:
            async for _ in results:
                pass

    async def _unwanted(
        self, partition: TopicIdPartition
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        folder, previous = self._keys.folder_of(partition), None
        in_trash = TrashCursor(TrashEntries(self._objects, self._keys), folder)
        async for listed in self._objects.list_objects(self._keys.prefix + folder):
            if (base := self._keys.base_of(listed.key)) is None or base == previous:
                continue
            segment = _stand_in(self._keys, found := keys_of_base(base))
            if previous is None:
                if not (await self._ask(segment.segment_id)).is_topic_erased:
                    return
                await self._purge.repair_pins()
            previous = base
            if not await in_trash.has(found):
                yield segment


def _stand_in(keys: ObjectKeys, found: SegmentKeys) -> RemoteLogSegmentMetadata:
    """Returns metadata that leads to a segment's keys. Its manifest may be missing, so nothing else is known."""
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
