"""Moves deleted segments to the trash."""

from collections.abc import Awaitable, Callable
from enum import Enum, auto

from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.cluster_metadata.trash import Disposal
from aquifer_core.errors import CorruptSegmentError, RemoteResourceNotFoundError, UnavailableError
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.manifest.codec import decode_manifest, encode_abandoned, restored_as
from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry

type AskDisposal = Callable[[RemoteLogSegmentId], Awaitable[Disposal]]


class Intake(Enum):
    """Whether the trash keeps a segment's data. A whole segment has a manifest and data of its own."""

    KEPT = auto()
    UNWANTED = auto()
    UNWANTED_AND_WHOLE = auto()


class TrashIntake:
    """Moves a deleted segment's manifest to the trash, if metadata says that it is to be kept.

    Metadata decides because it knows why the segment goes, whoever deletes it. Its answer is a
    *disposal*: `keep_ms` is this segment's time in the trash, and `grace_ms` is 0 if the cluster
    has no trash at all. A restored segment has no data objects of its own, but uses those of its
    *origin*, a deleted segment.
    """

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        ask: AskDisposal,
        clock: Clock,
        on_added: Callable[[TrashEntry], None],
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._ask = ask
        self._clock = clock
        self._on_added = on_added
        self._entries = TrashEntries(objects, keys)
        self._trash_was_off = False  # Whether metadata last said that the cluster has no trash.

    async def keep(self, metadata: RemoteLogSegmentMetadata) -> Intake:
        """Moves a segment to the trash if its disposal says so, and returns whether its data is kept.

        The move writes the manifest into a trash entry, and then deletes it at its own key. The
        data objects stay where they are. It is idempotent.

        Returns:
            KEPT if the segment is in the trash, or a restored segment uses its data. Otherwise the
            caller must erase Aquifer's objects at the segment's keys. The result is then
            UNWANTED_AND_WHOLE if the segment has a manifest and data of its own, and else UNWANTED.

        Raises:
            UnavailableError: Metadata or the store does not respond.
        """
        disposal = await self._disposal(metadata.segment_id)
        keys = self._keys.of(metadata)
        manifest: Manifest | None = None
        try:
            data = await self._objects.get(keys.manifest)
            if (manifest := decode_manifest(data, keys.manifest)) is None:
                # The object is the mark of a failed copy, or of data that a restored segment uses.
                return Intake.UNWANTED if restored_as(data) is None else Intake.KEPT
        except RemoteResourceNotFoundError:
            # An earlier call may have moved the manifest to the trash already.
            if disposal.grace_ms and await self._entries.has(keys):
                return Intake.KEPT
            data = encode_abandoned("the manifest was missing")  # An entry would hold this instead.
        except CorruptSegmentError:
            pass  # `manifest` stays None, and an entry would hold the corrupt bytes.
        if not disposal.keep_ms:  # The segment is to be erased at once.
            if manifest is not None and manifest.origin is not None:
                # A restored segment's data is at its origin's keys, which the caller does not erase.
                origin = self._keys.of(manifest.data_metadata)
                await self._objects.delete(await self._entries.held_keys(origin, keys))
            elif disposal.grace_ms and await self._entries.other_holder(keys):
                # A restored segment uses this data. A replica of the bucket can still have the
                # manifest of a segment that was deleted and restored.
                await self._objects.delete([keys.manifest])
                return Intake.KEPT
            is_whole = manifest is not None and manifest.origin is None
            return Intake.UNWANTED_AND_WHOLE if is_whole else Intake.UNWANTED
        # Data without a manifest cannot be restored, but it goes to the trash in case the manifest
        # turns up. That requires the stamp, the user metadata which proves that Aquifer wrote it.
        if manifest is None and not await self._objects.is_stamped(keys.log):
            return Intake.UNWANTED
        entry = TrashEntry(
            keys=keys,
            start_offset=metadata.start_offset,
            end_offset=metadata.end_offset,
            stored_bytes=manifest.stored_bytes(0) if manifest else metadata.segment_size_bytes,
            deleted_ms=self._clock.now_ms(),
            keep_ms=disposal.keep_ms,
            reason=disposal.reason,
            cluster_digest=cluster_digest(disposal.cluster_id),
            was_restored=manifest is not None and manifest.origin is not None,
        )
        # The entry is written before the manifest is deleted, because the sweep deletes data that
        # has neither an entry nor a manifest.
        await self._objects.put(self._entries.key_of(entry), data)
        self._on_added(entry)
        await self._objects.delete([keys.manifest])
        return Intake.KEPT

    async def _disposal(self, segment_id: RemoteLogSegmentId) -> Disposal:
        """Asks metadata for a segment's disposal.

        If metadata is unavailable and its last answer was that the cluster has no trash, the
        segment is to be erased at once. Such a cluster does not need metadata to delete.
        """
        try:
            disposal = await self._ask(segment_id)
        except UnavailableError:
            if self._trash_was_off:
                return Disposal()
            raise
        self._trash_was_off = not disposal.grace_ms
        return disposal
