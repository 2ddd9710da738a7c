"""Reads and writes segment manifests.

A manifest's key may instead hold a *marker*, which says that the segment's copy failed or that a
restored segment uses the data. `decode_manifest` returns None for a marker.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Self

from aquifer_core.concurrency.fan_out import in_order
from aquifer_core.concurrency.loading_cache import LoadingCache
from aquifer_core.errors import (
    ConcurrentUpdateError,
    CorruptSegmentError,
    RemoteResourceNotFoundError,
)
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment

from aquifer_storage.domain.manifest.codec import (
    decode_manifest,
    encode_abandoned,
    encode_manifest,
    restored_as,
)
from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.object_key import (
    MANIFEST_SUFFIX,
    ObjectKeys,
    SegmentKeys,
    keys_of_manifest,
)
from aquifer_storage.domain.ports import ObjectStore

_PARSED_BYTES: Final = 8 << 10
"""Approximate memory of a parsed manifest, excluding its index bundle."""
_READS_AT_ONCE: Final = 16
"""Concurrent manifest reads in a listing: at 50 ms each, 100,000 segments take minutes, not hours."""

_Listed = tuple[str, Mapping[str, int]]
"""The key of a manifest, and the sizes of the data objects that were listed before it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredManifest:
    """A manifest with its segment's object keys and the size of the manifest's object.

    For a segment restored from the trash, the log's and the indexes' keys are those of the deleted
    segment whose data it uses. `missing_keys` names data objects that are absent or have the wrong
    size, and only a listing sets it.
    """

    manifest: Manifest
    keys: SegmentKeys
    size_bytes: int
    missing_keys: tuple[str, ...] = ()

    def stored_segment(self) -> StoredSegment:
        described = self.manifest.stored_segment(self.keys, self.size_bytes)
        return (
            replace(described, missing_keys=self.missing_keys) if self.missing_keys else described
        )

    @property
    def memory_bytes(self) -> int:
        """Approximate memory use."""
        return _PARSED_BYTES + len(self.manifest.bundle or b"")


def segment_not_found(metadata: RemoteLogSegmentMetadata) -> RemoteResourceNotFoundError:
    """Return the error for a segment that is not in the store."""
    return RemoteResourceNotFoundError(
        f"segment {metadata.segment_id} is not in the store",
        metadata={"segmentId": str(metadata.segment_id.id)},
    )


class ManifestStore:
    """The manifests of a store, with a size-bounded LRU cache."""

    def __init__(self, objects: ObjectStore, keys: ObjectKeys, cache_bytes: int) -> None:
        self._objects = objects
        self._keys = keys
        self._cache: LoadingCache[str, StoredManifest] = LoadingCache(
            cache_bytes, weigh=lambda stored: stored.memory_bytes
        )

    async def get(self, metadata: RemoteLogSegmentMetadata) -> StoredManifest:
        """Return a segment's manifest.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store, or its copy was abandoned.
            CorruptSegmentError: the manifest is corrupt or another segment's.
        """
        keys = self._keys.of(metadata)
        try:
            stored = await self._cache.get(keys.manifest, lambda: self.read(keys))
        except RemoteResourceNotFoundError as error:
            raise segment_not_found(metadata) from error
        if stored.manifest.metadata.segment_id != metadata.segment_id:
            raise CorruptSegmentError(
                f"manifest {keys.manifest} belongs to {stored.manifest.metadata.segment_id}",
                metadata={"segmentId": str(metadata.segment_id.id)},
            )
        return stored

    async def read(self, keys: SegmentKeys) -> StoredManifest:
        """Read a manifest from the store, bypassing the cache.

        Raises:
            RemoteResourceNotFoundError: it is missing, or the copy was abandoned.
            CorruptSegmentError: it is corrupt.
        """
        return (await self.read_encoded(keys))[1]

    async def read_encoded(self, keys: SegmentKeys) -> tuple[bytes, StoredManifest]:
        """Return a manifest both encoded and decoded; see `read`."""
        data = await self._objects.get(keys.manifest)
        manifest = decode_manifest(data, keys.manifest)
        if manifest is None:
            raise RemoteResourceNotFoundError(f"the copy of {keys.manifest} failed")
        return data, self._stored(manifest, keys, data)

    async def find(self, metadata: RemoteLogSegmentMetadata) -> StoredManifest | None:
        """Returns a segment's manifest, bypassing the cache, or None if it has not been copied.

        Raises:
            ConcurrentUpdateError: A copy of this segment id failed.
        """
        keys = self._keys.of(metadata)
        try:
            data = await self._objects.get(keys.manifest)
        except RemoteResourceNotFoundError:
            return None
        manifest = decode_manifest(data, keys.manifest)
        if manifest is None:
            raise ConcurrentUpdateError(
                f"a copy of segment {metadata.segment_id} failed; delete the segment and copy with a new segment id"
            )
        return self._stored(manifest, keys, data)

    async def create(self, manifest: Manifest) -> StoredManifest:
        """Writes a manifest unless one exists, and returns the one that is then in the store.

        Raises:
            ConcurrentUpdateError: A copy of this segment id failed, or the segment is being
                deleted.
        """
        keys = self._keys.of(manifest.metadata)
        data = encode_manifest(manifest)
        if not await self._objects.create(keys.manifest, data):
            if (existing := await self.find(manifest.metadata)) is not None:
                return existing
            raise ConcurrentUpdateError(
                f"segment {manifest.metadata.segment_id} is being deleted; copy with a new segment id"
            )
        return self._stored(manifest, keys, data)

    async def replace(
        self, metadata: RemoteLogSegmentMetadata, data: bytes, *, found: bytes
    ) -> bool:
        """Replace a manifest if it is unchanged. Used only to rewrap its data key.

        Returns:
            False if it has changed or is missing.
        """
        written = await self._objects.replace(self._keys.of(metadata).manifest, data, found=found)
        self.forget(metadata)
        return bool(written)

    async def abandon(self, keys: SegmentKeys, reason: str) -> bool:
        """Marks a segment's copy as failed, by writing a marker where its manifest would go.

        While the marker exists, no copy of the segment can write a manifest, so every copy fails.

        Returns:
            True if this call or an earlier one wrote the marker. False if a copy has succeeded.

        Raises:
            RemoteResourceNotFoundError: the existing manifest was just deleted.
            CorruptSegmentError: it is corrupt.
        """
        is_key_free = await self._objects.size_bytes(keys.manifest) is None
        if is_key_free and await self._objects.create(keys.manifest, encode_abandoned(reason)):
            return True
        return await self.is_abandoned(keys)

    async def is_abandoned(self, keys: SegmentKeys) -> bool:
        """Whether the manifest's key holds only a failed-copy marker.

        Raises:
            RemoteResourceNotFoundError: the object does not exist.
            CorruptSegmentError: it is corrupt.
        """
        data = await self._objects.get(keys.manifest)
        return decode_manifest(data, keys.manifest) is None and restored_as(data) is None

    def forget(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Evict a segment from the cache."""
        self._cache.forget(self._keys.of(metadata).manifest)

    async def require_data(self, stored: StoredManifest) -> None:
        """Raises unless the segment's data objects exist with the sizes that the manifest gives.

        Raises:
            RemoteResourceNotFoundError: An object is missing.
            CorruptSegmentError: An object has another size.
        """
        segment_id = stored.manifest.metadata.segment_id
        for key, size_bytes in stored.manifest.data_sizes(stored.keys).items():
            part = key.rpartition(".")[2]
            details = {"segmentId": str(segment_id.id), "part": part}
            if (stored_bytes := await self._objects.size_bytes(key)) is None:
                raise RemoteResourceNotFoundError(
                    f"segment {segment_id} has a manifest, but its {part} is not in the store",
                    metadata=details,
                )
            if stored_bytes != size_bytes:
                raise CorruptSegmentError(
                    f"{key} has {stored_bytes} bytes, the manifest says {size_bytes}",
                    metadata=details,
                )

    async def list(
        self, prefix: str, reader: Self | None = None, at_once: int = _READS_AT_ONCE
    ) -> AsyncGenerator[StoredManifest]:
        """Yields every manifest whose key begins with a prefix, in the order of keys.

        Args:
            reader: Another instance for the same store, which reads the manifests over its own
                connections. This instance then only lists the keys.
            at_once: How many manifests are read concurrently.

        Raises:
            CorruptSegmentError: Some manifests are corrupt. It is raised after the others were
                yielded.
        """
        damaged: list[CorruptSegmentError] = []
        reads = in_order(self._listed(prefix), (reader or self)._read_listed, at_once)
        async with aclosing(reads):
            async for result in reads:
                if isinstance(result, CorruptSegmentError):
                    damaged.append(result)
                elif result is not None:
                    yield result
        if damaged:
            raise CorruptSegmentError(
                f"{len(damaged)} manifests are damaged, the first: {damaged[0].message}"
            )

    async def restored(self) -> AsyncGenerator[StoredManifest]:
        """Yields the manifests of segments that were restored from the trash.

        A restored segment has no log of its own: it uses the data objects of its *origin*, the
        deleted segment. So this lists the whole store, but reads only manifests without a log.
        """
        without_log = (
            (key, sizes)
            async for key, sizes in self._listed("")
            # `sizes` maps the keys listed just before the manifest to their sizes. They can be
            # another segment's, so look for this segment's own log.
            if keys_of_manifest(key).log not in sizes
        )
        async with aclosing(in_order(without_log, self._read_listed, _READS_AT_ONCE)) as reads:
            async for result in reads:
                if isinstance(result, StoredManifest) and result.manifest.origin is not None:
                    yield result

    async def following(self, metadata: RemoteLogSegmentMetadata) -> Manifest | None:
        """Return and cache the manifest of a segment that starts right after this one, if there is any."""
        start = self._keys.start_of(metadata.topic_id_partition, metadata.end_offset + 1)
        for key in [key async for key, _ in self._listed(start)]:
            with suppress(RemoteResourceNotFoundError):  # the marker of a failed copy
                stored = await self._cache.get(key, partial(self.read, keys_of_manifest(key)))
                if self._is_at_expected_key(stored):
                    return stored.manifest
        return None

    def _stored(self, manifest: Manifest, keys: SegmentKeys, data: bytes) -> StoredManifest:
        if manifest.origin is not None:
            keys = replace(self._keys.of(manifest.data_metadata), manifest=keys.manifest)
        return StoredManifest(manifest=manifest, keys=keys, size_bytes=len(data))

    def _is_at_expected_key(self, stored: StoredManifest) -> bool:
        return self._keys.of(stored.manifest.metadata).manifest == stored.keys.manifest

    async def _listed(self, prefix: str) -> AsyncIterator[_Listed]:
        """Yields each manifest's key, with a map from key to size for the segment's data objects.

        A segment's data objects sort right before its manifest. So the map simply has all data
        objects listed since the previous manifest, which can include those of a failed copy.
        """
        sizes: dict[str, int] = {}
        async for listed in self._objects.list_objects(self._keys.prefix + prefix):
            is_segment_object = self._keys.base_of(listed.key)
            if not is_segment_object:
                continue
            if listed.key.endswith(MANIFEST_SUFFIX):
                yield listed.key, sizes
                sizes = {}
            else:
                sizes[listed.key] = listed.size_bytes

    async def _read_listed(self, listed: _Listed) -> StoredManifest | CorruptSegmentError | None:
        """Reads a listed manifest, and notes which of its data objects are absent or of wrong size.

        Returns None if the manifest is gone, is a marker, or is another installation's. The error
        for a corrupt manifest is returned instead of raised, so that the listing can continue.
        """
        key, sizes = listed
        try:
            stored = await self.read(keys_of_manifest(key))
        except RemoteResourceNotFoundError:
            return None  # deleted since it was listed
        except CorruptSegmentError as error:
            return error
        # Another installation whose key prefix starts with ours has keys that look like ours.
        if not self._is_at_expected_key(stored):
            return None
        missing = [
            data_key
            for data_key, size_bytes in stored.manifest.data_sizes(stored.keys).items()
            # A listing can skip an object that is written meanwhile and still include its
            # manifest, so ask the store again.
            if sizes.get(data_key) != size_bytes
            and await self._objects.size_bytes(data_key) != size_bytes
        ]
        return replace(stored, missing_keys=tuple(missing)) if missing else stored

    async def close(self) -> None:
        """End the reads in progress."""
        await self._cache.close()
