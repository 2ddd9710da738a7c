"""Reads a stored segment back and checks every checksum.

A segment's *bundle* is its indexes and its chunk table, concatenated. The bundle is either inside
the manifest or an object of its own. A *transform* undoes the segment's compression and encryption.
"""

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import (
    complete_batches_size,
    iter_batches,
    validate_crc,
)
from aquifer_core.segment import RemoteLogSegmentMetadata, VerifyFinding, VerifyProgress

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.manifest.index_bundle import opened_part
from aquifer_storage.domain.manifest.model import LOG_PART, BundlePart, Manifest
from aquifer_storage.domain.manifest.store import ManifestStore, StoredManifest, segment_not_found
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.read.chunk_tables import parse_table
from aquifer_storage.domain.read.opened_segments import OpenedSegments
from aquifer_storage.domain.read.readable_segment import ReadableSegment
from aquifer_storage.domain.transform.chunk_transform import SegmentTransform

INDEXES_PART = "indexes"
MANIFEST_PART = "manifest"


class SegmentVerifier:
    """Verifies one segment, bypassing all caches, and reports corruption as findings.

    Raises only if the store is unavailable, or the segment or its key is missing.
    """

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        manifests: ManifestStore,
        opened: OpenedSegments,
        options: StorageOptions,
        *,
        threads: CpuThreads,
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._manifests = manifests
        self._opened = opened
        self._options = options
        self._threads = threads

    async def verify(self, metadata: RemoteLogSegmentMetadata) -> AsyncIterator[VerifyProgress]:
        """Checks the manifest, the bundle and the log, and yields the progress with any findings.

        The last item has `done` set. The log is skipped if its chunk table cannot be read.
        """
        keys = self._keys.of(metadata)
        try:
            stored = await self._manifests.read(keys)
        except RemoteResourceNotFoundError as error:
            raise segment_not_found(metadata) from error
        except CorruptDataError as error:
            yield VerifyProgress(
                verified_bytes=0,
                total_bytes=0,
                findings=(_finding(MANIFEST_PART, error.message),),
                done=True,
            )
            return
        manifest = stored.manifest
        transform = (await self._opened.open(manifest)).transform
        total = stored.stored_segment().stored_bytes
        findings = list(_manifest_findings(metadata, manifest))
        bundle, bundle_findings = await self._read_bundle(stored, transform)
        findings += bundle_findings
        # A bundle inside the manifest is already part of the manifest's size.
        verified = stored.size_bytes + (0 if manifest.bundle is not None else len(bundle))
        yield VerifyProgress(verified_bytes=verified, total_bytes=total, findings=tuple(findings))
        if (segment := _readable(manifest, bundle, transform)) is not None:
            async with aclosing(self._verify_log(segment, manifest)) as steps:
                async for read_bytes, found in steps:
                    verified += read_bytes
                    yield VerifyProgress(verified_bytes=verified, total_bytes=total, findings=found)
        yield VerifyProgress(verified_bytes=verified, total_bytes=total, done=True)

    async def _read_bundle(
        self, stored: StoredManifest, transform: SegmentTransform
    ) -> tuple[bytes, list[VerifyFinding]]:
        """Reads the bundle and checks each of its parts. Returns its bytes and the findings."""
        manifest = stored.manifest
        bundle = manifest.bundle  # None unless the bundle is inside the manifest.
        if bundle is None and not manifest.bundle_bytes:  # The segment has no bundle at all.
            return b"", []
        if bundle is None:
            try:
                bundle = await self._objects.get(stored.keys.indexes)
            except RemoteResourceNotFoundError:
                return b"", [_finding(INDEXES_PART, f"{stored.keys.indexes} is not in the store")]
        findings = []
        if len(bundle) != manifest.bundle_bytes:
            findings.append(
                _finding(
                    INDEXES_PART, f"{len(bundle)} bytes, the manifest says {manifest.bundle_bytes}"
                )
            )
        for part, location in manifest.parts.items():
            data = bundle[location.position : location.position + location.size_bytes]
            try:
                data = await self._threads.run(opened_part, transform, part, location, data)
                if part is BundlePart.REMOTE_LOG_INDEX:  # This part is the chunk table.
                    parse_table(manifest.data_metadata, data)
            except CorruptDataError as error:
                findings.append(_finding(INDEXES_PART, error.message, position=location.position))
        return bundle, findings

    async def _verify_log(
        self, segment: ReadableSegment, manifest: Manifest
    ) -> AsyncGenerator[tuple[int, tuple[VerifyFinding, ...]]]:
        """Checks the log's size, each of its chunks, and then its SHA-256.

        It reads several chunks per request, and yields the number of bytes read and the findings.
        """
        key = self._keys.of(segment.metadata).log
        found_bytes = await self._objects.size_bytes(key)
        if found_bytes is None:
            yield 0, (_finding(LOG_PART, f"{key} is not in the store"),)
            return
        if found_bytes != manifest.log.stored_bytes:
            message = f"{found_bytes} bytes, the manifest says {manifest.log.stored_bytes}"
            yield 0, (_finding(LOG_PART, message),)
        digest = hashlib.sha256()
        all_chunks_intact = True
        for chunk_numbers in self._groups(segment):
            read_bytes = 0
            findings: list[VerifyFinding] = []
            entries = [segment.table.entries[number] for number in chunk_numbers]
            lengths = [entry.data_id.stored_length_bytes for entry in entries]
            async with aclosing(
                self._objects.read(key, entries[0].data_id.position, lengths)
            ) as pieces:
                remaining_numbers = iter(chunk_numbers)
                async for data in pieces:
                    read_bytes += len(data)
                    finding = await self._threads.run(
                        self._check, segment, next(remaining_numbers), data, digest
                    )
                    if finding is not None:
                        findings.append(finding)
            all_chunks_intact = all_chunks_intact and not findings
            yield read_bytes, tuple(findings)
        if all_chunks_intact and digest.hexdigest() != manifest.log.sha256:
            yield 0, (_finding(LOG_PART, "the log does not match its SHA-256"),)

    def _check(
        self, segment: ReadableSegment, number: int, data: bytes, digest: hashlib._Hash
    ) -> VerifyFinding | None:
        """Checks a chunk and its batches, and returns a finding if they are corrupt.

        It also adds the chunk's content to `digest`. It runs in a worker thread.
        """
        try:
            chunk = segment.verified_chunk(number, data)
            digest.update(chunk)
            if complete_batches_size(chunk) != len(chunk):
                raise CorruptDataError("the chunk ends inside a record batch")
            for batch in iter_batches(chunk):
                validate_crc(batch)
        except CorruptDataError as error:
            position = segment.table.entries[number].data_id.position
            return _finding(LOG_PART, error.message, chunk=number, position=position)
        return None

    def _groups(self, segment: ReadableSegment) -> Iterator[list[int]]:
        """Yields the chunk numbers in groups of about `read_size_bytes`, one group per request."""
        group: list[int] = []
        size_bytes = 0
        for number, entry in enumerate(segment.table.entries):
            group.append(number)
            size_bytes += entry.data_id.stored_length_bytes
            if size_bytes >= self._options.read_size_bytes:
                yield group
                group, size_bytes = [], 0
        if group:
            yield group


def _manifest_findings(
    metadata: RemoteLogSegmentMetadata, manifest: Manifest
) -> Iterator[VerifyFinding]:
    """Yields a finding if the manifest's segment id or offsets differ from those in `metadata`."""
    stored = manifest.metadata
    if stored.segment_id != metadata.segment_id:
        yield _finding(MANIFEST_PART, f"it belongs to {stored.segment_id}")
    if (stored.start_offset, stored.end_offset) != (metadata.start_offset, metadata.end_offset):
        yield _finding(
            MANIFEST_PART, f"it covers offsets {stored.start_offset} to {stored.end_offset}"
        )


def _readable(
    manifest: Manifest, bundle: bytes, transform: SegmentTransform
) -> ReadableSegment | None:
    """Return the segment with its chunk table; None if the table is corrupt, which is already reported."""
    location = manifest.parts[BundlePart.REMOTE_LOG_INDEX]
    data = bundle[location.position : location.position + location.size_bytes]
    try:
        opened = transform.open_part(BundlePart.REMOTE_LOG_INDEX, data)
        table = parse_table(manifest.data_metadata, opened)
    except CorruptDataError:
        return None
    return ReadableSegment(metadata=manifest.data_metadata, table=table, transform=transform)


def _finding(
    part: str, message: str, *, chunk: int | None = None, position: int | None = None
) -> VerifyFinding:
    return VerifyFinding(part=part, chunk=chunk, position=position, message=message)
