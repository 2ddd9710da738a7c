"""Copies segments into the store.

A copy can race with a deletion, so it checks that its log still exists after it has written the
manifest, even when it is cancelled. A process that is killed before that check can leave a manifest
without data. A scrub finds such a manifest. The sweep keeps it, because a log that is restored from
a backup needs it.

The *index bundle* is a segment's indexes and chunk table, concatenated. It is never overwritten,
because services with different chunk sizes make different bundles. A failed copy leaves a *marker*
at the manifest's key, which fails any other copy of the same segment id.
"""

import asyncio
from contextlib import AbstractAsyncContextManager
from functools import partial

import structlog
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import (
    ConcurrentUpdateError,
    CorruptSegmentError,
    ErrorReason,
    InvalidRequestError,
    RemoteStorageUnavailableError,
)
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndex
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.segment import CopyResult, LogSegmentData, LogSource, RemoteLogSegmentMetadata

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.limits.part_budget import PartBudget
from aquifer_storage.domain.maintenance.rewrapping import Rewrapped, Rewrapper
from aquifer_storage.domain.manifest.index_bundle import build_bundle, check_indexes, index_bytes
from aquifer_storage.domain.manifest.model import BundlePart, Manifest, StoredLog
from aquifer_storage.domain.manifest.store import ManifestStore, StoredManifest
from aquifer_storage.domain.object_key import ObjectKeys, SegmentKeys
from aquifer_storage.domain.options import MAX_SEGMENT_BYTES, StorageOptions
from aquifer_storage.domain.ownership.cluster_owner import ClusterOwner
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.store_speed import StoreSpeed
from aquifer_storage.domain.transform.chunk_transform import SegmentTransform
from aquifer_storage.domain.transform.data_keys import SegmentTransforms
from aquifer_storage.domain.trash.intake import Intake, TrashIntake
from aquifer_storage.domain.write.copy_deadline import copy_deadline
from aquifer_storage.domain.write.log_pipeline import CopiedLog, LogPipeline
from aquifer_storage.domain.write.log_upload import ConcurrentCopyError, LogUpload
from aquifer_storage.domain.write.segment_deleter import SegmentDeleter
from aquifer_storage.domain.write.stored_bytes import is_stored
from aquifer_storage.domain.write.upload_claims import UploadClaims

logger = structlog.get_logger(__name__)

_BUSY_RETRY_MS = 1_000
_SKIP_LOOKUP_MAX_BYTES = 16 << 20
_MAX_RETURNED_CHUNKS = 8192  # about 650 KB, well below the message limit
_OTHER_COPY_POLLS = 10
_OTHER_COPY_PAUSE_S = 0.3


class SegmentWriter:
    """Copies and deletes segments.

    The `.log` object goes first, then `.indexes` unless it is small enough for the manifest, and
    `.manifest` last: without it nothing counts as copied.
    """

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        manifests: ManifestStore,
        transforms: SegmentTransforms,
        options: StorageOptions,
        *,
        threads: CpuThreads,
        writer_version: str,
        claims: UploadClaims | None,
        speed: StoreSpeed,
        owner: ClusterOwner | None = None,
        trash: TrashIntake | None = None,
        deleting: ObjectStore | None = None,
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._manifests = manifests
        self._transforms = transforms
        self._options = options
        self._threads = threads
        self._writer_version = writer_version
        # Records which multipart uploads are ours; None if no other program can start any.
        self._claims = claims
        self._speed = speed
        # Tells which cluster to name in a new manifest. Without a metadata service, this and the
        # trash are None.
        self._owner = owner
        self._trash = trash
        self._deleter = SegmentDeleter(deleting or objects, claims)
        self._rewrapper = Rewrapper(objects, keys, manifests, transforms)
        self.budget = PartBudget(
            options.upload_budget_bytes, options.ahead_bytes, options.held_bytes
        )
        # Within this process, a segment's copy, rewrap and deletion exclude each other.
        self._locks: KeyedLocks[RemoteLogSegmentId] = KeyedLocks()
        # Owns the clean-ups of failed copies, which continue if their caller is cancelled.
        self._cleanups = TaskOwner()

    def room(
        self, metadata: RemoteLogSegmentMetadata, small_bytes: int
    ) -> AbstractAsyncContextManager[None]:
        """Returns a context that reserves a copy's memory, apart from its upload buffers.

        A copy holds its indexes and other small parts (`small_bytes`) throughout. In addition it
        first holds one chunk of the log, and afterwards the index bundle. Building the bundle takes
        one more copy of the small parts, or two if they are encrypted.
        """
        topic = self._options.of_topic(metadata.topic_id_partition.topic)
        chunk_bytes = min(metadata.segment_size_bytes, topic.chunk_size_bytes)
        bundle_bytes = small_bytes if self._transforms.key_ring is None else 2 * small_bytes
        return self.budget.hold(small_bytes + max(chunk_bytes, bundle_bytes))

    async def copy(
        self,
        metadata: RemoteLogSegmentMetadata,
        data: LogSegmentData,
        owner: SegmentOwner | None = None,
    ) -> CopyResult:
        """Copies a segment, or returns the result of an earlier successful copy with the same id.

        The caller must have reserved memory with `room`.

        Raises:
            ConcurrentUpdateError: An earlier copy of the same segment id failed.
        """
        _check_size(metadata, data.log_segment)
        check_indexes(metadata, data)
        async with self._locks.hold(metadata.segment_id):
            needs_lookup = not self._may_skip_lookup(metadata)
            copied = await self._manifests.find(metadata) if needs_lookup else None
            if copied is None:
                return await self._copy(metadata, data, owner)
            # The log is not needed, but its stream is still read to the end.
            async for _ in data.log_segment.chunks():
                pass
            logger.info("segment_was_copied_before", segment_id=str(metadata.segment_id))
        return _copy_result(copied)

    async def rewrap(self, metadata: RemoteLogSegmentMetadata) -> Rewrapped:
        """Wrap a segment's data key with the active key; see `rewrapping`."""
        async with self._locks.hold(metadata.segment_id):
            return await self._rewrapper.rewrap(metadata)

    async def delete(self, metadata: RemoteLogSegmentMetadata) -> bool:
        """Moves a segment to the trash, or erases it if the trash does not keep it.

        Returns whether the store had objects of the segment that Aquifer wrote.
        """
        keys = self._keys.of(metadata)
        async with self._locks.hold(metadata.segment_id):
            self._manifests.forget(metadata)
            intake = await self._trash.keep(metadata) if self._trash else Intake.UNWANTED
            is_kept = intake is Intake.KEPT
            was_ours = is_kept or await self._deleter.delete(
                keys, is_whole=intake is Intake.UNWANTED_AND_WHOLE
            )
        logger.info(
            "segment_deleted", segment_id=str(metadata.segment_id), found=was_ours, in_trash=is_kept
        )
        return was_ours

    async def close(self) -> None:
        """Wait for the cleanup of failed copies; each has a deadline."""
        await self._cleanups.drain()

    def _may_skip_lookup(self, metadata: RemoteLogSegmentMetadata) -> bool:
        """Returns whether a copy may start without first looking for an existing manifest.

        Skipping the lookup saves a request. An earlier copy is then noticed only when the log's
        conditional write fails, after a needless upload. So the log must be small. All copies of it
        must also be byte-identical, which means neither compressed nor encrypted.
        """
        largest_bytes = min(_SKIP_LOOKUP_MAX_BYTES, self._options.single_put_max_bytes)
        return metadata.segment_size_bytes <= largest_bytes and self._transforms.is_identity(
            metadata.topic_id_partition.topic
        )

    async def _copy(
        self, metadata: RemoteLogSegmentMetadata, data: LogSegmentData, owner: SegmentOwner | None
    ) -> CopyResult:
        """Uploads the log, then writes the index bundle and the manifest, all within the deadline.

        If another copy of the same segment wrote first, it returns that copy's result. After any
        other failure or a cancellation, it deletes what it wrote.
        """
        keys = self._keys.of(metadata)
        topic = self._options.of_topic(metadata.topic_id_partition.topic)
        transform = await self._transforms.begin(metadata)
        skipped_lookup = self._may_skip_lookup(metadata)
        # Encryption adds a few bytes to each chunk, so the object can be larger than the log.
        max_chunks = metadata.segment_size_bytes // topic.chunk_size_bytes + 1
        max_bytes = metadata.segment_size_bytes + max_chunks * transform.overhead_bytes
        pipeline = LogPipeline(
            metadata, transform, topic.chunk_size_bytes, self._threads, self.budget
        )
        upload = LogUpload(
            self._objects,
            keys.log,
            max_bytes,
            self.budget,
            self._options,
            speed=self._speed,
            replaces=transform.is_identity,
            is_copied=partial(self._is_copied, metadata) if skipped_lookup else None,
        )
        try:
            async with copy_deadline(self._options.copy_timeout_s):
                if self._claims is not None and not upload.is_single:
                    # Record that this multipart upload is ours, so that a sweep may abort it.
                    await self._claims.claim(keys.log)
                async with upload:
                    log = await pipeline.run(data.log_segment, upload)
                if not upload.is_confirmed:  # The store did not confirm the object's checksum.
                    await self._check_stored_size(keys.log, log.stored_bytes)
                table = RemoteLogIndex(log.chunks)
                copied = await self._finish(metadata, data, log, table, transform, owner=owner)
                await self._check_still_there(copied)
                return _copy_result(copied, table)
        except ConcurrentCopyError:
            await upload.abort()
            return _copy_result(await self._wait_for_other(metadata))
        except BaseException as error:
            logger.warning(
                "segment_copy_failed", segment_id=str(metadata.segment_id), error=repr(error)
            )
            await shielded(self._cleanups.start(self._clean_up(metadata, upload)))
            raise

    async def _wait_for_other(self, metadata: RemoteLogSegmentMetadata) -> StoredManifest:
        """Wait for another process's copy of the segment, and return its manifest."""
        for _ in range(_OTHER_COPY_POLLS):
            if (manifest := await self._manifests.find(metadata)) is not None:
                return manifest
            await asyncio.sleep(_OTHER_COPY_PAUSE_S)
        raise ConcurrentUpdateError(
            f"another copy of segment {metadata.segment_id} is in progress or has failed; delete"
            " it and copy with a new segment id"
        )

    async def _is_copied(self, metadata: RemoteLogSegmentMetadata) -> bool:
        return await self._manifests.find(metadata) is not None

    async def _check_stored_size(self, key: str, expected_bytes: int) -> None:
        stored_bytes = await self._objects.size_bytes(key)
        if stored_bytes != expected_bytes:
            raise RemoteStorageUnavailableError(
                f"{expected_bytes} bytes were written to {key}, but the store has {stored_bytes}",
                retry_after_ms=_BUSY_RETRY_MS,
            )

    async def _check_still_there(self, copied: StoredManifest) -> None:
        """Deletes the new manifest and raises if another process has deleted the log meanwhile.

        A deletion removes the manifest, the log, and then the manifest again. So a concurrent
        deletion either removes the new manifest too, or has removed the log before this check. The
        cleanup of another failed copy is no danger: it never deletes a log that has a manifest.
        """
        if await self._withdraw_if_log_missing(copied.keys):
            raise ConcurrentUpdateError(
                f"segment {copied.manifest.metadata.segment_id} was deleted while it was copied; "
                "copy with a new segment id"
            )

    async def _withdraw_if_log_missing(self, keys: SegmentKeys) -> bool:
        """Delete a manifest whose log is missing; returns whether it was."""
        if await self._objects.size_bytes(keys.log) is not None:
            return False
        await self._objects.delete([keys.manifest, keys.indexes])
        return True

    async def _finish(
        self,
        metadata: RemoteLogSegmentMetadata,
        data: LogSegmentData,
        log: CopiedLog,
        table: RemoteLogIndex,
        transform: SegmentTransform,
        *,
        owner: SegmentOwner | None,
    ) -> StoredManifest:
        """Writes the index bundle and then the manifest, which makes the segment count as copied.

        A small bundle goes inside the manifest. Without `owner`, metadata is asked who owns the
        topic.
        """
        # Small indexes are bundled on the event loop, and large ones in a thread.
        if index_bytes(data) <= self._options.manifest_bundle_max_bytes:
            bundle = build_bundle(metadata, data, table, transform)
        else:
            bundle = await self._threads.run(build_bundle, metadata, data, table, transform)
        is_bundle_inline = len(bundle.data) <= self._options.manifest_bundle_max_bytes
        if not is_bundle_inline:
            await self._write_bundle(self._keys.of(metadata).indexes, bundle.data)
        if owner is None and self._owner:
            owner = await self._owner.of_topic(metadata.topic_id_partition.topic_id)
        copied = await self._manifests.create(
            Manifest(
                metadata=metadata,
                log=StoredLog(
                    original_bytes=metadata.segment_size_bytes,
                    stored_bytes=log.stored_bytes,
                    sha256=log.sha256,
                    chunk_count=len(log.chunks),
                    codec=transform.codec,
                ),
                parts=bundle.parts,
                bundle=bundle.data if is_bundle_inline else None,
                writer_version=self._writer_version,
                encryption=await self._transforms.envelope_of(transform),
                owner=owner,
            )
        )
        logger.info(
            "segment_copied",
            segment_id=str(metadata.segment_id),
            log_bytes=metadata.segment_size_bytes,
            stored_bytes=log.stored_bytes,
            chunks=len(log.chunks),
        )
        return copied

    async def _write_bundle(self, key: str, data: bytes) -> None:
        """Writes the index bundle's object, or accepts an existing one with the same bytes.

        A service with different settings chunks the same log differently. Overwriting its bundle
        would corrupt its copy, whose manifest may already exist.

        Raises:
            ConcurrentCopyError: A different bundle exists.
        """
        if await self._objects.create(key, data):
            return
        is_same_size = await self._objects.size_bytes(key) == len(data)
        if not is_same_size or not await is_stored(self._objects, key, data):
            raise ConcurrentCopyError(f"another copy has written {key}")

    async def _clean_up(self, metadata: RemoteLogSegmentMetadata, upload: LogUpload) -> None:
        """Deletes what a failed copy wrote, unless another copy of the same id has succeeded.

        A concurrent copy of the same id uses the same keys, so this may delete that copy's log. It
        therefore first writes a marker at the manifest's key (`abandon`), which keeps any copy from
        succeeding. The marker stays until the segment is deleted or swept. Errors are only logged.
        """
        try:
            async with asyncio.timeout(self._options.cleanup_timeout_s):
                await upload.abort()
                if not upload.is_visible:  # This copy has created no object.
                    return
                keys = self._keys.of(metadata)
                if await self._manifests.abandon(keys, "copy failed"):
                    await self._objects.delete((keys.log, keys.indexes))
                else:
                    # A manifest exists. This copy may have written it, and failed before it could
                    # check that the log is still there.
                    await self._withdraw_if_log_missing(keys)
        except Exception as error:  # the copy's own error is the one to raise
            logger.warning(
                "segment_clean_up_failed", segment_id=str(metadata.segment_id), error=repr(error)
            )


def _check_size(metadata: RemoteLogSegmentMetadata, source: LogSource) -> None:
    if source.size_bytes > MAX_SEGMENT_BYTES:
        raise InvalidRequestError(
            f"segment {metadata.segment_id.id} has {source.size_bytes} bytes; at most {MAX_SEGMENT_BYTES} are accepted"
        )
    if source.size_bytes != metadata.segment_size_bytes:
        raise InvalidRequestError(
            f"the metadata of segment {metadata.segment_id.id} declares"
            f" {metadata.segment_size_bytes} bytes, but its log has {source.size_bytes}",
            reason=ErrorReason.INVALID_SEGMENT,
        )


def _copy_result(copied: StoredManifest, table: RemoteLogIndex | None = None) -> CopyResult:
    """Builds a copy's result from its manifest, with the chunk table if given and not too large."""
    manifest = copied.manifest
    if BundlePart.REMOTE_LOG_INDEX not in manifest.parts:
        raise CorruptSegmentError(f"manifest {copied.keys.manifest} has no remote log index")
    is_table_small_enough = table is not None and len(table) <= _MAX_RETURNED_CHUNKS
    return CopyResult(
        custom_metadata=manifest.custom_metadata,
        stored_bytes=manifest.stored_bytes(copied.size_bytes),
        log_sha256=manifest.log.sha256,
        remote_log_index=table.encode() if table is not None and is_table_small_enough else None,
    )
