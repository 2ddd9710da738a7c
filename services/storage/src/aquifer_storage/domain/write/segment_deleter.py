"""Deletes the objects of a segment, on proof that Aquifer wrote them.

Metadata may describe segments of another plugin, and Aiven's plugin stores `.log` and `.indexes`
under exactly our keys. The proof is an object's stamp or, for unstamped objects (such as those
copied without their metadata), our manifest beside them.

Stored by 0.1.0: objects without a stamp.
"""

from typing import Final

import structlog
from aquifer_core.errors import CorruptSegmentError, RemoteResourceNotFoundError

from aquifer_storage.domain.manifest.codec import decode_manifest, encode_abandoned
from aquifer_storage.domain.object_key import SegmentKeys
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.write.upload_claims import UploadClaims

logger = structlog.get_logger(__name__)

SWEEP_REASON: Final = "left over"
"""The reason in the sweep's markers. They prove nothing. Stored by 0.1.0: such markers beside other
programs' objects.
"""


class SegmentDeleter:
    """Deletes what is provably ours, and logs what it leaves."""

    def __init__(self, objects: ObjectStore, claims: UploadClaims | None) -> None:
        """`claims` is None for a store whose uploads are private to Aquifer."""
        self._objects = objects
        self._claims = claims

    async def delete(self, keys: SegmentKeys, *, is_whole: bool = False) -> bool:
        """Delete a segment's objects and abort its uploads; returns whether any were ours.

        Idempotent.

        `is_whole` says that its manifest was seen. Its upload has then ended, and a stray second
        one is left to the sweep.
        """
        is_ours = await self._delete_objects(keys)
        if is_whole:
            return is_ours
        if is_ours or self._claims is None or await self._claims.is_claimed(keys.log):
            return await self._objects.abort_uploads(keys.log) > 0 or is_ours
        return False

    async def _delete_objects(self, keys: SegmentKeys) -> bool:
        stamps = {keys.log: await self._objects.is_stamped(keys.log)}
        if not stamps[keys.log]:
            for key in (keys.indexes, keys.manifest):
                stamps[key] = await self._objects.is_stamped(key)
        unstamped = [key for key, is_stamped in stamps.items() if is_stamped is False]
        if not unstamped:
            # The manifest is deleted twice: a concurrent copy or rewrap may write it after its first deletion.
            await self._objects.delete([*keys.all, keys.manifest])
            return any(stamps.values())
        if not await has_our_manifest(self._objects, keys):
            logger.warning("unproven_objects_kept", objects=len(unstamped), examples=unstamped)
            return False
        # The mark hides the segment, and preserves the proof if this deletion is interrupted.
        await self._objects.put(keys.manifest, encode_abandoned("deleted"))
        await self._objects.delete([keys.indexes, keys.log, keys.manifest])
        return True


async def has_our_manifest(objects: ObjectStore, keys: SegmentKeys) -> bool:
    """Whether a segment has our manifest, or the mark of our failed copy or interrupted deletion."""
    try:
        data = await objects.get(keys.manifest)
        decode_manifest(data, keys.manifest)
    except RemoteResourceNotFoundError, CorruptSegmentError:
        return False
    return data != encode_abandoned(SWEEP_REASON)
