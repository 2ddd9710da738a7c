"""Reads parts of a segment's index bundle."""

from functools import partial
from typing import Final

from aquifer_core.concurrency.loading_cache import LoadingCache
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_storage.domain.manifest.custom_metadata import decode_location
from aquifer_storage.domain.manifest.model import Manifest, PartLocation
from aquifer_storage.domain.manifest.store import segment_not_found
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.ports import ObjectStore

_HEAD_BYTES: Final = 6 << 20
"""Covers Kafka's densest offset and time indexes of a 1 GiB segment."""
_CACHE_BYTES: Final = 32 << 20
_LARGE_SEGMENT_BYTES: Final = 16 << 20


class IndexParts:
    """Reads the parts of a segment's index bundle, which is its indexes concatenated.

    The bundle is inside the manifest or in the `.indexes` object. `prefetch` caches that object's
    *head*, its first `_HEAD_BYTES`. `encrypts` says whether this service has a key ring.
    """

    def __init__(self, objects: ObjectStore, keys: ObjectKeys, *, encrypts: bool) -> None:
        self._objects = objects
        self._keys = keys
        self._encrypts = encrypts
        self._heads: LoadingCache[str, bytes] = LoadingCache(_CACHE_BYTES, weigh=len)

    def prefetch(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Starts reading the head of the `.indexes` object, without waiting for the manifest.

        A segment with small indexes has no such object, so the read is started only if the object
        probably exists. A location in the custom metadata proves that it does. Encrypted segments
        have no custom metadata, so a service that encrypts tries the read for every large segment.
        """
        location = decode_location(metadata.custom_metadata)
        is_large = metadata.segment_size_bytes >= _LARGE_SEGMENT_BYTES
        if location is not None or (self._encrypts and is_large):
            key = self._keys.of(metadata).indexes
            self._heads.prefetch(key, partial(self._objects.get, key, 0, _HEAD_BYTES))

    def forget(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Drop what `prefetch` has read."""
        self._heads.forget(self._keys.of(metadata).indexes)

    async def close(self) -> None:
        """Cancel reads in progress."""
        await self._heads.close()

    async def get(
        self, metadata: RemoteLogSegmentMetadata, manifest: Manifest, part: PartLocation
    ) -> bytes:
        """Returns the stored bytes of a part, truncated at the object's end.

        A segment restored from the trash (one with an `origin`) uses the deleted segment's object.

        Raises:
            RemoteResourceNotFoundError: The `.indexes` object is not in the store.
        """
        if manifest.bundle is not None:
            return manifest.bundle[part.position : part.position + part.size_bytes]
        if manifest.origin is not None:
            metadata = manifest.data_metadata
        return await self.read(metadata, part.position, part.size_bytes)

    async def read(
        self, metadata: RemoteLogSegmentMetadata, position: int, size_bytes: int
    ) -> bytes:
        """Returns a range of the `.indexes` object, from the prefetched head if that covers it.

        Raises:
            RemoteResourceNotFoundError: The object is not in the store.
        """
        if not size_bytes:
            return b""
        key, end_position = self._keys.of(metadata).indexes, position + size_bytes
        try:
            if end_position <= _HEAD_BYTES and key in self._heads:
                head = await self._heads.get(key, partial(self._objects.get, key, 0, _HEAD_BYTES))
                return head[position:end_position]
            return await self._objects.get(key, position, size_bytes)
        except RemoteResourceNotFoundError as error:
            raise segment_not_found(metadata) from error
