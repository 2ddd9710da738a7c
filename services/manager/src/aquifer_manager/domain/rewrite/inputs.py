"""Reads the segments that go into a rewrite, within the byte quota.

A *stretch* is one finished segment, or several whose offsets overlap. Its `pieces` say from which
segment each range of offsets is read.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import CorruptSegmentError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction, decode_entries
from aquifer_core.ports import Clock, RemoteStorageManager
from aquifer_core.producers.outcomes import OpenAtEnd, open_at_end
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata
from aquifer_core.text.escaping import shell_arguments

from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.rewrite.stretches import Stretch

_READ_BYTES: Final = 2 << 20
_INLINE_BYTES: Final = 16 << 10
"""Splitting this much takes less time than handing it to a thread."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transactions:
    """What a stretch says about transactions.

    Attributes:
        aborted: The aborted transactions whose markers are in the stretch.
        open_at_end: The transactions that are open at its end; None if it has no producer snapshot.
    """

    aborted: Sequence[AbortedTransaction]
    open_at_end: OpenAtEnd | None


class Inputs:
    """Reads the inputs of rewrites.

    Methods raise `AquiferError` if storage is unavailable, or a segment is missing or corrupt.
    """

    def __init__(self, storage: RemoteStorageManager, quota: ByteQuota, clock: Clock) -> None:
        self._storage = storage
        self._quota = quota
        self._clock = clock

    async def pace(self, size_bytes: int) -> None:
        """Waits until the quota allows this many bytes."""
        if (wait_s := self._quota.charge(size_bytes)) > 0:
            await self._clock.sleep(wait_s)

    async def batches(
        self, stretches: Sequence[Stretch], from_offset: int
    ) -> AsyncGenerator[list[RecordBatch]]:
        """Yields the stretches' batches that end at or after `from_offset`, a few MB at a time.

        Each batch comes once, in offset order, and its CRC is verified.
        """
        for offsets, segment in (part for stretch in stretches for part in stretch.pieces()):
            # The whole segment is read in blocks, and only the batches in `offsets` are kept. A
            # block may end inside a batch, whose start is carried over in `partial_batch`.
            partial_batch, size_bytes = b"", segment.segment_size_bytes
            for position in range(0, size_bytes, _READ_BYTES):
                end = min(position + _READ_BYTES, size_bytes)
                await self.pace(end - position)
                async with closing(
                    self._storage.fetch_log_segment(segment, position, end - 1)
                ) as stream:
                    buffers = [part async for part in stream]
                if sum(map(len, buffers)) != end - position:
                    raise _corrupt(segment, "is shorter than its metadata says")
                wanted_offsets = range(max(offsets.start, from_offset), offsets.stop)
                if len(data := b"".join([partial_batch, *buffers])) <= _INLINE_BYTES:
                    batches, partial_batch = _split(data, wanted_offsets)
                else:
                    batches, partial_batch = await asyncio.to_thread(_split, data, wanted_offsets)
                # Overlapping segments hold the same batches, so a piece must begin and end between
                # two batches.
                crosses_piece_bounds = batches and (
                    batches[0].base_offset < offsets.start or batches[-1].next_offset > offsets.stop
                )
                if crosses_piece_bounds:
                    raise _corrupt(segment, "has a batch across the end of a copy that it overlaps")
                yield batches
            if partial_batch:
                raise _corrupt(segment, "ends inside a batch")

    async def transactions(self, stretch: Stretch) -> Transactions:
        """Reads a stretch's transaction indexes and producer snapshot."""
        aborted = await self.aborted(stretch)
        return Transactions(aborted=aborted, open_at_end=await self.open_at_end(stretch))

    async def aborted(self, stretch: Stretch) -> list[AbortedTransaction]:
        """Reads the aborted transactions whose markers are in a stretch."""
        aborted: list[AbortedTransaction] = []
        for offsets, segment in stretch.pieces():
            if not segment.txn_index_empty:
                data = await optional_index(self._storage, segment, IndexType.TRANSACTION)
                entries = decode_entries(data or b"")
                aborted += (entry for entry in entries if entry.last_offset in offsets)
        return aborted

    async def open_at_end(self, stretch: Stretch) -> OpenAtEnd | None:
        """Reads the transactions that are open at a stretch's end; None if it has no producer snapshot."""
        snapshot = await self.at_end(stretch, IndexType.PRODUCER_SNAPSHOT)
        return open_at_end(snapshot, stretch.stop - 1) if snapshot else None

    async def at_end(self, stretch: Stretch, index_type: IndexType) -> bytes | None:
        """Reads the producer snapshot or the leader epochs at a stretch's end. Returns None if they were not stored."""
        _, last = stretch.pieces()[-1]
        return await optional_index(self._storage, last, index_type)

    async def erased_after(self, stretches: Sequence[Stretch]) -> int:
        """Returns the highest `SegmentRewrite.erased_after` of the stretches' segments, or 0.

        When a compaction removes a tombstone or a marker from a segment, it sets that field to the
        generation that the partition had before. Only the segments' manifests have the field, so
        they are read from the store.
        """
        compacted = [
            segment for stretch in stretches for segment in stretch.segments if segment.is_compacted
        ]
        from_manifests = [
            (await self._storage.describe_segment(segment)).metadata for segment in compacted
        ]
        return max(
            (segment.rewrite.erased_after for segment in from_manifests if segment.rewrite),
            default=0,
        )


async def optional_index(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, index_type: IndexType
) -> bytes | None:
    """Fetches an index of a segment, or returns None if the segment was stored without it."""
    try:
        return await storage.fetch_index(segment, index_type)
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.INDEX_NOT_FOUND:
            raise
        return None


def _split(data: bytes, wanted: range) -> tuple[list[RecordBatch], bytes]:
    """Splits `data` into batches and verifies the CRCs of those that have a wanted offset.

    Returns those batches, and the bytes of an incomplete batch at the end of `data`.
    """
    batches, position = [], 0
    for batch in iter_batches(data):
        position += batch.size_bytes
        if batch.last_offset >= wanted.start and batch.base_offset < wanted.stop:
            validate_crc(batch)
            batches.append(batch)
    return batches, data[position:]


def _corrupt(segment: RemoteLogSegmentMetadata, problem: str) -> CorruptSegmentError:
    segment_id = str(segment.segment_id.id)
    topic = segment.topic_id_partition.topic
    return CorruptSegmentError(
        f"segment {segment_id} {problem}; run `aquifer scrub {shell_arguments(topic)}`",
        metadata={"segmentId": segment_id},
    )
