"""Rewraps segments' data keys with the key ring's active key, without rewriting their data.

An encrypted segment has its own data key. The *envelope* in its manifest holds that key, wrapped
(encrypted) with a key of the ring.

The manifest is the only object that is ever overwritten, and only conditionally: after a concurrent
deletion it would be left without its log. Both versions wrap the same data key, so a cached older
manifest stays valid while its key is in the ring. Retire a key only when no manifest names it.
"""

from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.errors import ConcurrentUpdateError, RemoteResourceNotFoundError
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.manifest.codec import with_envelope
from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.manifest.store import ManifestStore, segment_not_found
from aquifer_storage.domain.object_key import ObjectKeys, SegmentKeys
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.transform.data_keys import SegmentTransforms
from aquifer_storage.domain.transform.envelope import Envelope

logger = structlog.get_logger(__name__)

_ATTEMPTS: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Rewrapped:
    """Result of a rewrap; the key ids are absent for an unencrypted segment."""

    previous_key_id: str | None = None
    key_id: str | None = None

    @property
    def is_rewrapped(self) -> bool:
        """Whether the manifest was written."""
        return self.previous_key_id != self.key_id


async def with_active_key(
    data: bytes, manifest: Manifest, transforms: SegmentTransforms
) -> tuple[bytes, str]:
    """Rewraps the data key in an encrypted segment's manifest with the active key.

    `data` is the encoded form of `manifest`. Returns the new encoded form, and the active key's id.
    """
    envelope, segment_id = manifest.encryption, manifest.data_metadata.segment_id.id
    assert envelope is not None
    ring = transforms.ring_for(segment_id, envelope)
    wrapped = await ring.wrap(await transforms.unwrap(segment_id, envelope))
    return with_envelope(data, Envelope(cipher=envelope.cipher, key=wrapped)), wrapped.key_id


class Rewrapper:
    """Moves manifests to the active key."""

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        manifests: ManifestStore,
        transforms: SegmentTransforms,
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._manifests = manifests
        self._transforms = transforms

    async def rewrap(self, metadata: RemoteLogSegmentMetadata) -> Rewrapped:
        """Wrap a segment's data key with the active key. Idempotent.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store.
            CorruptSegmentError: its manifest is corrupt.
            PreconditionError: a key is missing.
            ConcurrentUpdateError: others rewrap it repeatedly.
        """
        for _ in range(_ATTEMPTS):
            if (done := await self._attempt(metadata)) is not None:
                return done
        raise ConcurrentUpdateError(
            f"the manifest of segment {metadata.segment_id} keeps being replaced concurrently"
        )

    async def _attempt(self, metadata: RemoteLogSegmentMetadata) -> Rewrapped | None:
        """Rewrap the current manifest; None if it was replaced or deleted concurrently."""
        try:
            data, stored = await self._manifests.read_encoded(self._keys.of(metadata))
        except RemoteResourceNotFoundError as error:
            raise segment_not_found(metadata) from error
        envelope = stored.manifest.encryption
        if envelope is None:
            return Rewrapped()
        ring = self._transforms.ring_for(metadata.segment_id.id, envelope)
        previous = envelope.key.key_id
        if await ring.active_key_id() == previous:
            return Rewrapped(previous_key_id=previous, key_id=previous)
        renewed, key_id = await with_active_key(data, stored.manifest, self._transforms)
        if not await self._manifests.replace(metadata, renewed, found=data):
            return None
        await self._withdraw_if_deleted(metadata, stored.keys)
        logger.info(
            "segment_rewrapped",
            segment_id=str(metadata.segment_id),
            previous_key_id=previous,
            key_id=key_id,
        )
        return Rewrapped(previous_key_id=previous, key_id=key_id)

    async def _withdraw_if_deleted(
        self, metadata: RemoteLogSegmentMetadata, keys: SegmentKeys
    ) -> None:
        """Deletes the manifest that was just written, if the segment's log is gone.

        In a store without conditional writes, the write can bring back the manifest of a segment
        that another process is deleting. A deletion removes the manifest, the indexes, the log, and
        then the manifest again. So either that deletion removes the new manifest too, or the log is
        already gone here.

        Raises:
            RemoteResourceNotFoundError: The segment was deleted.
        """
        if await self._objects.size_bytes(keys.log) is None:
            await self._objects.delete([keys.manifest])
            raise segment_not_found(metadata)
