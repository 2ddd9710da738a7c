"""Copies batches from segments into new WAL files, called stand-ins, during a rebuild.

A journal entry points to its batch in a WAL file. Stand-ins let the journal serve batches whose
original files are missing.
"""

import hashlib
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalSection
from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches
from aquifer_core.journal.entries import Kind
from aquifer_core.journal.placeholder import encode_placeholder
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.recovery.clients import StoredFiles
from aquifer_admin.recovery.journal.file_listing import STAND_IN_WRITER, FileListing
from aquifer_admin.recovery.journal.tiered import Segment
from aquifer_admin.services.peer import Storage

MAX_BYTES: Final = 1 << 30
"""For each log. A lagging replica of the bucket lacks seconds of WAL files, but an old gap can
precede terabytes of segments.
"""
_READ_BYTES: Final = 8 << 20


class _Planned(NamedTuple):
    file: WalFileId
    segment: Segment
    offsets: Sequence[int]


class StandIns:
    """The stand-in WAL files of one log.

    A file is added to the listing of WAL files as soon as it is planned, and `store` writes only
    the files that the log uses.
    """

    def __init__(
        self, storage: Storage, wal: StoredFiles, files: FileListing, *, epoch: int, is_dry: bool
    ) -> None:
        """`epoch` is a WAL epoch whose batches are all decided."""
        self._storage, self._wal, self._files = storage, wal, files
        self.epoch = epoch
        self._is_dry = is_dry
        self._planned: list[_Planned] = []
        self._size_bytes = 0

    def plan(self, segment: Segment, batches: Sequence[RecordBatch]) -> list[bytes] | None:
        """Plans a file with some batches of a segment, and returns journal entries that point into it.

        Returns None once the log's stand-ins would exceed `MAX_BYTES`.
        """
        size_bytes = sum(batch.size_bytes for batch in batches)
        self._size_bytes += size_bytes
        if self._size_bytes > MAX_BYTES:
            return None
        file = self._name(segment, batches)
        self._files.add_file(WalFile(id=file, size_bytes=size_bytes))
        self._planned.append(_Planned(file, segment, [batch.base_offset for batch in batches]))
        entries, position = [], 0
        for batch in batches:
            entries.append(bytes((Kind.BATCH,)) + encode_placeholder(batch.header, file, position))
            position += batch.size_bytes
        return entries

    async def store(self, offset: int) -> None:
        """Writes the planned files that have a batch at or after `offset`, unless this is a dry run.

        A plan keeps only the batches' base offsets, to save memory, so the batches are read from
        their segments again. A file's name is a digest of its content. If the batches give a name
        other than the planned one, the segment has changed.
        """
        if self._is_dry:
            return
        for file, segment, offsets in self._planned:
            if offsets[-1] < offset:
                continue
            wanted, batches = set(offsets), []
            pages = read_pages(self._storage, segment, range(offsets[0], offsets[-1] + 1))
            async with aclosing(pages):
                async for page in pages:
                    batches += [batch for batch in page if batch.base_offset in wanted]
            if self._name(segment, batches) != file:
                raise CorruptDataError(
                    f"segment {segment.segment_id.id} has changed during the rebuild; repeat it"
                )
            partition = tip_from_pb(segment.segment_id.topic_id_partition)
            await self._wal.put(file, [WalSection(partition, [each.data for each in batches])])

    def _name(self, segment: Segment, batches: Sequence[RecordBatch]) -> WalFileId:
        """Names a file by its content, so that a repeated rebuild reuses no name for other batches."""
        digest = hashlib.sha256(segment.segment_id.id.encode())
        for batch in batches:
            digest.update(batch.data)
        return WalFileId(self.epoch, *STAND_IN_WRITER, int.from_bytes(digest.digest()[:8]) >> 2)


async def read_pages(
    storage: Storage, segment: Segment, offsets: range
) -> AsyncGenerator[list[RecordBatch]]:
    """Yields the batches of a segment that begin at these offsets, a few megabytes at a time."""
    offset = max(offsets.start, segment.start_offset)
    while offset in offsets and offset <= segment.end_offset:
        pieces = await storage.fetch_records(
            metadata=segment, fetch_offset=offset, max_bytes=_READ_BYTES, min_one_batch=True
        )
        if not (batches := list(iter_batches(b"".join(piece.data for piece in pieces)))):
            return
        yield [batch for batch in batches if batch.base_offset in offsets]
        offset = batches[-1].next_offset
