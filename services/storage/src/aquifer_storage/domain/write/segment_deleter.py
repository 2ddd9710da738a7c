"""Deletes the objects of a segment, on proof that Aquifer wrote them.

Metadata may describe segments of another plugin, and Aiven's plugin stores `.log` and `.indexes`
under exactly our keys. The proof is an object's *stamp*, the user metadata that Aquifer adds to
every write. For unstamped objects, such as those copied without their metadata, it is our manifest
beside them. For a multipart upload it is a *claim*, an object that a copy writes beforehand.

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
        """Deletes a segment's objects and aborts its uploads. Returns whether any were ours.

        It is idempotent. `is_whole` says that the caller has seen the segment's manifest. The
        upload has then ended, so none is aborted; a stray second upload is left to the sweep.
        """
        is_ours = await self._delete_objects(keys)
        if is_whole:
            return is_ours
        # Abort only uploads that are ours. The proof is that the segment's objects were ours, that
        # no other program can start uploads in this store, or that a claim exists.
        if is_ours or self._claims is None or await self._claims.is_claimed(keys.log):
            return await self._objects.abort_uploads(keys.log) > 0 or is_ours
        return False

    async def _delete_objects(self, keys: SegmentKeys) -> bool:
        """Deletes a segment's objects if they are provably ours, and returns whether any of ours existed.

        A stamp on the log is proof for all the objects. Without that, either every existing object
        must be stamped, or our manifest must be beside them.
        """
        # By key: True if stamped, False if unstamped, and None if the object does not exist.
        stamps = {keys.log: await self._objects.is_stamped(keys.log)}
        if not stamps[keys.log]:
            for key in (keys.indexes, keys.manifest):
                stamps[key] = await self._objects.is_stamped(key)
        unstamped = [key for key, is_stamped in stamps.items() if is_stamped is False]
        if not unstamped:
            # The manifest is deleted first and again last, because a concurrent copy or rewrap may
            # write it in between.
            await self._objects.delete([*keys.all, keys.manifest])
            return any(stamps.values())
        if not await has_our_manifest(self._objects, keys):
            logger.warning("unproven_objects_kept", objects=len(unstamped), examples=unstamped)
            return False
        # A marker in place of the manifest hides the segment, and preserves the proof if this
        # deletion is interrupted.
        await self._objects.put(keys.manifest, encode_abandoned("deleted"))
        await self._objects.delete([keys.indexes, keys.log, keys.manifest])
        return True


async def has_our_manifest(objects: ObjectStore, keys: SegmentKeys) -> bool:
    """Returns whether a segment has our manifest, or a marker that also proves it to be ours.

    The marker of a failed copy or an interrupted deletion is such a proof, but the sweep's is not.
    """
    try:
        data = await objects.get(keys.manifest)
        decode_manifest(data, keys.manifest)
    except RemoteResourceNotFoundError, CorruptSegmentError:
        return False
    return data != encode_abandoned(SWEEP_REASON)
