"""Manifests paired with the transforms that decode their segments."""

from dataclasses import dataclass

from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.transform.chunk_transform import SegmentTransform
from aquifer_storage.domain.transform.data_keys import SegmentTransforms


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenedSegment:
    """A manifest and the transform that reads its segment."""

    manifest: Manifest
    transform: SegmentTransform


class OpenedSegments:
    """Opens segments by their manifests."""

    def __init__(self, manifests: ManifestStore, transforms: SegmentTransforms) -> None:
        self._manifests = manifests
        self._transforms = transforms

    async def get(self, metadata: RemoteLogSegmentMetadata) -> OpenedSegment:
        """Returns a segment's manifest, and the transform that decrypts and decompresses its data.

        If the key ring lacks the key that the manifest names, the manifest is read again. Another
        process may have rewrapped the data key since the manifest was cached.

        Raises:
            RemoteResourceNotFoundError: The segment is not in the store.
            CorruptSegmentError: The manifest is corrupt.
            PreconditionError: The key that wrapped the segment's data key is missing.
        """
        manifest = (await self._manifests.get(metadata)).manifest
        try:
            return await self.open(manifest)
        except PreconditionError as error:
            if error.reason is not ErrorReason.ENCRYPTION_KEY_UNAVAILABLE:
                raise
            self._manifests.forget(metadata)
            fresh = (await self._manifests.get(metadata)).manifest
            if fresh.encryption == manifest.encryption:
                raise
            return await self.open(fresh)

    async def open(self, manifest: Manifest) -> OpenedSegment:
        """Return the transform for a loaded manifest.

        Raises:
            PreconditionError: the key that wrapped the segment's data key is missing.
        """
        segment_id = manifest.data_metadata.segment_id.id
        transform = await self._transforms.open(segment_id, manifest.encryption)
        return OpenedSegment(manifest=manifest, transform=transform)
