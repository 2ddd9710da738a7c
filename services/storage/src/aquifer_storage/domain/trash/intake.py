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
    """Asks metadata what becomes of a deleted segment, and moves its manifest to the trash if it is to be kept.

    Metadata decides because it knows why the segment goes, whoever deletes it.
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
        self._was_off = False

    async def keep(self, metadata: RemoteLogSegmentMetadata) -> Intake:
        """Returns whether the segment's data is kept. If not, the caller erases what is ours at its keys. Idempotent.

        Raises:
            UnavailableError: Metadata or the store does not respond.
        """
        disposal = await self._disposal(metadata.segment_id)
        keys = self._keys.of(metadata)
        manifest: Manifest | None = None
        try:
            data = await self._objects.get(keys.manifest)
            if (manifest := decode_manifest(data, keys.manifest)) is None:
                return Intake.UNWANTED if restored_as(data) is None else Intake.KEPT
        except RemoteResourceNotFoundError:
            if disposal.grace_ms and await self._entries.has(keys):
                return Intake.KEPT
            data = encode_abandoned("the manifest was missing")
        except CorruptSegmentError:
            pass
        if not disposal.keep_ms:
            if manifest is not None and manifest.origin is not None:
                origin = self._keys.of(manifest.data_metadata)
                await self._objects.delete(await self._entries.held_keys(origin, keys))
            elif disposal.grace_ms and await self._entries.other_holder(keys):
                # A replica of the bucket can still have the manifest of a segment that was deleted and restored.
                await self._objects.delete([keys.manifest])
                return Intake.KEPT
            is_whole = manifest is not None and manifest.origin is None
            return Intake.UNWANTED_AND_WHOLE if is_whole else Intake.UNWANTED
        # Data whose manifest is lost cannot be restored, but it waits in case the manifest turns up.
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
        # The entry comes first, because the sweep deletes data that has neither.
        await self._objects.put(self._entries.key_of(entry), data)
        self._on_added(entry)
        await self._objects.delete([keys.manifest])
        return Intake.KEPT

    async def _disposal(self, segment_id: RemoteLogSegmentId) -> Disposal:
        try:
            disposal = await self._ask(segment_id)
        except UnavailableError:
            if self._was_off:  # a cluster without a trash does not need metadata to delete
                return Disposal()
            raise
        self._was_off = not disposal.grace_ms
        return disposal
