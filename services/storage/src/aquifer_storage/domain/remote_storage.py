"""The RemoteStorageManager over an object store."""

import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial

from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.segment import (
    CopyResult,
    IndexType,
    LogSegmentData,
    RemoteLogSegmentMetadata,
    StoredSegment,
    VerifyProgress,
)

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.domain.limits.work_limits import Work, WorkLimits
from aquifer_storage.domain.maintenance.key_usage import KeyReference, KeySource, segment_references
from aquifer_storage.domain.maintenance.rewrapping import Rewrapped
from aquifer_storage.domain.maintenance.segment_verifier import SegmentVerifier
from aquifer_storage.domain.maintenance.store_identity import StoreIdentity
from aquifer_storage.domain.manifest.index_bundle import index_bytes
from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.ownership.safeguards import Safeguards
from aquifer_storage.domain.ports import HeldChunks, KeyRing, ObjectStore
from aquifer_storage.domain.read.chunk_reader import ChunkReader
from aquifer_storage.domain.read.chunk_tables import ChunkTables
from aquifer_storage.domain.read.index_parts import IndexParts
from aquifer_storage.domain.read.next_segments import NextSegments
from aquifer_storage.domain.read.opened_segments import OpenedSegments
from aquifer_storage.domain.read.segment_reader import SegmentReader
from aquifer_storage.domain.read.stored_chunks import StoredChunks
from aquifer_storage.domain.read.warming import SegmentWarmer, WarmProgress
from aquifer_storage.domain.store_speed import StoreSpeed
from aquifer_storage.domain.transform.data_keys import SegmentTransforms
from aquifer_storage.domain.trash.data_keys import TrashKeys
from aquifer_storage.domain.trash.intake import TrashIntake
from aquifer_storage.domain.write.segment_writer import SegmentWriter
from aquifer_storage.domain.write.upload_claims import UploadClaims


class RemoteStorage(RemoteStorageManager):
    """Implements `RemoteStorageManager`: copies, reads, verifies, lists and deletes segments.

    It owns the object store and closes it. Set `claim_uploads` for a store where other programs can
    start multipart uploads. `deleting` is the view of the store through which segments are deleted.
    `held_chunks` is the disk cache. `identity` and `safeguards` decide whether this process may
    change the store, which `require_identity` enforces.
    """

    def __init__(
        self,
        objects: ObjectStore,
        *,
        options: StorageOptions,
        writer_version: str,
        key_prefix: str = "",
        key_ring: KeyRing | None = None,
        held_chunks: HeldChunks | None = None,
        limits: WorkLimits | None = None,
        claim_uploads: bool = False,
        identity: StoreIdentity | None = None,
        safeguards: Safeguards | None = None,
        speed: StoreSpeed | None = None,
        trash: TrashIntake | None = None,
        deleting: ObjectStore | None = None,
    ) -> None:
        speed = speed or StoreSpeed()
        limits = limits or WorkLimits()
        fetches = limits.of(Work.FETCH)
        keys = ObjectKeys(key_prefix)
        # Three views of the same store, each with the rate and concurrency limits of its work.
        copying, fetching, verifying = (
            LimitedObjectStore(objects, limits, work)
            for work in (Work.COPY, Work.FETCH, Work.VERIFY)
        )
        self._objects = objects
        self._held_chunks = held_chunks
        self.options = options
        self._manifests = ManifestStore(objects, keys, options.manifest_cache_bytes)
        self.identity = identity
        self.safeguards = safeguards
        self._threads = CpuThreads(options.cpu_threads)
        self._transforms = SegmentTransforms(key_ring, options)
        self.trash_keys = TrashKeys(objects, keys, self._transforms)
        self.key_sources: list[KeySource] = [
            partial(segment_references, self._manifests),
            self.trash_keys.references,
        ]
        """The listings of the keys in use, one for each kind of encrypted data in the store."""
        opened = OpenedSegments(self._manifests, self._transforms)
        parts = IndexParts(fetching, keys, encrypts=key_ring is not None)
        self._tables = ChunkTables(parts, opened, options.table_cache_chunks)
        self.chunks = ChunkReader(
            StoredChunks(fetching, keys, self._threads, held_chunks),
            NextSegments(self._manifests, self._tables),
            options,
            speed=speed,
            max_requests=lambda: min(speed.connections, fetches.limit.concurrency or math.inf),
        )
        self._warmer = SegmentWarmer(self._tables, self.chunks)
        self.writer = SegmentWriter(
            copying,
            keys,
            self._manifests,
            self._transforms,
            options,
            threads=self._threads,
            writer_version=writer_version,
            speed=speed,
            claims=UploadClaims(copying, key_prefix) if claim_uploads else None,
            owner=identity.owner if identity else None,
            trash=trash,
            deleting=deleting,
        )
        self._reader = SegmentReader(
            parts, opened, self._tables, self.chunks, threads=self._threads
        )
        self._verifier = SegmentVerifier(
            verifying, keys, self._manifests, opened, options, threads=self._threads
        )

    @property
    def encryption(self) -> str:
        """Encryption of new segments, `none` or the cipher."""
        return self._transforms.encryption

    async def require_identity(self) -> None:
        """Raises unless the store may be changed; see `StoreIdentity.require` and `Safeguards.require`."""
        if self.identity is not None:
            await self.identity.require()
        if self.safeguards is not None:
            await self.safeguards.require()

    @property
    def refusal(self) -> str | None:
        """Cause and remedy, if the store is known not to be changeable by this process."""
        refusal = self.identity.refusal if self.identity else None
        return refusal or (self.safeguards.refusal if self.safeguards else None)

    async def require_store(self) -> None:
        """Raises unless this is the store that metadata describes.

        A rebuild's listings need that; see `StoreIdentity.require_store`.
        """
        if self.identity is not None:
            await self.identity.require_store()

    async def active_key_id(self) -> str | None:
        """The key that wraps new data keys; None without encryption."""
        ring = self._transforms.key_ring
        return None if ring is None else await ring.active_key_id()

    async def key_ids(self) -> list[str]:
        """The keys of the ring, if there is one."""
        ring = self._transforms.key_ring
        return [] if ring is None else sorted(await ring.fingerprints())

    async def key_references(self) -> AsyncGenerator[KeyReference]:
        """Everything in the store that needs a key; raises if the listing may be incomplete."""
        await self.require_identity()
        for source in self.key_sources:
            async with aclosing(source()) as references:
                async for reference in references:
                    yield reference

    async def configure(self, configs: Mapping[str, str]) -> None:
        """No-op: the constructor takes all options."""

    async def copy_log_segment_data(
        self,
        metadata: RemoteLogSegmentMetadata,
        data: LogSegmentData,
        owner: SegmentOwner | None = None,
    ) -> CopyResult:
        """Copies a segment. Without `owner`, the metadata service says whose it is."""
        await self.require_identity()
        async with self.writer.room(metadata, index_bytes(data)):
            return await self.writer.copy(metadata, data, owner)

    async def copy_received(
        self,
        metadata: RemoteLogSegmentMetadata,
        small_bytes: int,
        receive: Callable[[], Awaitable[LogSegmentData]],
    ) -> CopyResult:
        """Copies a segment whose indexes have yet to be received, after reserving memory for them.

        Args:
            small_bytes: The size of all the segment's parts besides the log.
            receive: Receives those parts, and returns the segment's data.
        """
        await self.require_identity()
        async with self.writer.room(metadata, small_bytes):
            return await self.writer.copy(metadata, await receive())

    def fetch_log_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int,
        end_position: int | None = None,
        *,
        may_continue: bool = False,
    ) -> AsyncGenerator[memoryview]:
        """Yields the log's bytes in a range of positions, whose end is inclusive.

        With `may_continue`, it also reads ahead past the end of the range.
        """
        return self._reader.fetch_log_segment(
            metadata, start_position, end_position, may_continue=may_continue
        )

    async def fetch_records(
        self,
        metadata: RemoteLogSegmentMetadata,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        pieces = self.fetch_positioned_records(
            metadata,
            fetch_offset,
            max_bytes,
            min_one_batch=min_one_batch,
            next_segment=next_segment,
        )
        async with aclosing(pieces):
            async for _, data in pieces:
                yield data

    def fetch_positioned_records(
        self,
        metadata: RemoteLogSegmentMetadata,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncGenerator[tuple[int, memoryview]]:
        """Yields whole batches from `fetch_offset` on, as pairs of position in the log and bytes."""
        return self._reader.fetch_records(
            metadata,
            fetch_offset,
            max_bytes,
            min_one_batch=min_one_batch,
            next_segment=next_segment,
        )

    async def fetch_index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        return await self._reader.fetch_index(metadata, index_type)

    async def fetch_seek_index(self, metadata: RemoteLogSegmentMetadata) -> bytes:
        """Returns an offset index for lookups only, which finds a batch without the chunk before it."""
        return await self._reader.fetch_seek_index(metadata)

    async def delete_log_segment_data(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Moves the segment to the trash, or deletes every object of it; idempotent."""
        await self.delete_segment(metadata)

    async def delete_segment(self, metadata: RemoteLogSegmentMetadata) -> bool:
        """Moves a segment to the trash or deletes it, and drops it from all caches.

        Returns whether the store had objects of the segment that Aquifer wrote.
        """
        await self.require_identity()
        was_ours = await self.writer.delete(metadata)
        self._manifests.forget(metadata)
        cached = self._tables.peek(metadata)
        self._tables.forget(metadata)
        if cached is not None:
            # The chunks of a segment restored from the trash are cached under the id of the deleted
            # segment, which the cached table has.
            metadata = cached.metadata
        self.chunks.forget(metadata)
        if self._held_chunks is not None:
            await self._held_chunks.forget(metadata.segment_id.id)
        return was_ours

    def warm_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int = 0,
        end_position: int | None = None,
    ) -> AsyncGenerator[WarmProgress]:
        """Loads as much of a byte range into the caches as fits."""
        return self._warmer.warm(metadata, start_position, end_position)

    async def rewrap_segment(self, metadata: RemoteLogSegmentMetadata) -> Rewrapped:
        """Wraps the segment's data key with the active key; only the manifest is written. Idempotent.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store.
            PreconditionError: the key that wrapped the data key, or the active one, is missing.
        """
        await self.require_identity()
        return await self.writer.rewrap(metadata)

    async def describe_segment(self, metadata: RemoteLogSegmentMetadata) -> StoredSegment:
        """Read a segment's manifest, bypassing the cache: another process may have rewrapped or deleted it.

        Raises:
            RemoteResourceNotFoundError: the manifest or a data object is not in the store.
            CorruptSegmentError: the manifest is corrupt, or a data object has another size.
        """
        self._manifests.forget(metadata)
        stored = await self._manifests.get(metadata)
        await self._manifests.require_data(stored)
        return stored.stored_segment()

    def verify_segment(self, metadata: RemoteLogSegmentMetadata) -> AsyncIterator[VerifyProgress]:
        return self._verifier.verify(metadata)

    async def list_stored_segments(self, prefix: str = "") -> AsyncIterator[StoredSegment]:
        """Segments found by listing the store, with the data objects that each lacks."""
        async with aclosing(self._manifests.list(prefix)) as listing:
            async for stored in listing:
                yield stored.stored_segment()

    async def list_owned_segments(
        self, prefix: str = ""
    ) -> AsyncIterator[tuple[StoredSegment, SegmentOwner | None]]:
        """Yields each stored segment under a prefix, with the owner that its manifest names."""
        async with aclosing(self._manifests.list(prefix)) as listing:
            async for stored in listing:
                yield stored.stored_segment(), stored.manifest.owner

    async def close(self) -> None:
        """Wait for cleanups, stop reads and close the store; idempotent."""
        await self.writer.close()
        await self.chunks.close()
        if self._held_chunks is not None:
            await self._held_chunks.close()
        await self._tables.close()
        await self._manifests.close()
        await self._transforms.close()
        self._threads.close()
        await self._objects.close()
