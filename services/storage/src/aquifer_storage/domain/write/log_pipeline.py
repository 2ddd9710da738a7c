"""Copy pipeline: chunk the log, transform chunks in threads, upload them."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from aquifer_core.formats.indexes.remote_data_id import RemoteDataId
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndexEntry
from aquifer_core.segment import LogSource, RemoteLogSegmentMetadata

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.limits.part_budget import PartBudget
from aquifer_storage.domain.ports import StoredChunk
from aquifer_storage.domain.transform.chunk_transform import SegmentTransform
from aquifer_storage.domain.write.chunker import Chunk, Chunker
from aquifer_storage.domain.write.log_upload import LogUpload

_INLINE_BYTES = 8 << 10
"""A chunk up to this size costs less to encode than a thread does."""


@dataclass(slots=True)
class CopiedLog:
    """State of the `.log` object being written."""

    chunks: list[RemoteLogIndexEntry] = field(default_factory=list)
    sha256: str = ""
    stored_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class _EncodedChunk:
    """A chunk without its original bytes."""

    chunk: Chunk
    stored: StoredChunk
    crc32c: int


class LogPipeline:
    """Copies one log: splits it into chunks, encodes (compresses and encrypts) them, uploads them.

    While one chunk is encoded, the next is received and the previous is written to the upload
    buffers. So up to two chunks are in memory outside the buffers. The memory that the copy already
    holds covers one, and the other is reserved from the budget. Without that reservation the steps
    run sequentially.

    Bytes are received only while the upload has buffer space, so copies that wait for budget hold
    almost no memory. For the same reason, `del` frees each chunk before the next wait.
    """

    def __init__(
        self,
        metadata: RemoteLogSegmentMetadata,
        transform: SegmentTransform,
        chunk_size_bytes: int,
        threads: CpuThreads,
        budget: PartBudget,
    ) -> None:
        self._metadata = metadata
        self._transform = transform
        self._chunk_size_bytes = chunk_size_bytes
        self._threads = threads
        self._budget = budget
        self._ahead_bytes = 0  # The budget that is reserved for the second chunk, if any.
        self._digest = hashlib.sha256()
        self._log = CopiedLog()

    async def run(self, source: LogSource, upload: LogUpload) -> CopiedLog:
        """Uploads the log, makes its object visible, and returns its chunk table, digest and size.

        Raises:
            CorruptRecordError: The log is not a sequence of complete, valid batches with increasing
                offsets.
            InvalidRequestError: The log's size differs from the one in the segment's metadata.
        """
        try:
            async with aclosing(self._encoded(source, upload)) as encoded:
                async for encoded_chunk in encoded:
                    self._log.chunks.append(self._entry(encoded_chunk, upload.stored_bytes))
                    await upload.append(encoded_chunk.stored.pieces)
                    del encoded_chunk
        finally:
            self._budget.give_back(self._ahead_bytes)
        self._log.sha256 = self._digest.hexdigest()
        # The log's digest is also the object's only if nothing was compressed or encrypted.
        await upload.complete(self._log.sha256 if self._transform.is_identity else None)
        self._log.stored_bytes = upload.stored_bytes
        return self._log

    async def _encoded(self, source: LogSource, upload: LogUpload) -> AsyncGenerator[_EncodedChunk]:
        """Yields the encoded chunks in order.

        If the budget has room for a second chunk, it works one chunk ahead: it starts encoding
        chunk 5 before it yields chunk 4. Otherwise it yields each chunk before it receives the next.
        """
        encoding: asyncio.Task[_EncodedChunk] | None = None
        number = 0
        try:
            async with aclosing(self._chunks(source, upload)) as chunks:
                async for chunk in chunks:
                    previous = None if encoding is None else await encoding
                    encoding = asyncio.create_task(self._encode(number, chunk))
                    del chunk
                    number += 1
                    if previous is not None:
                        yield previous
                        del previous
                    if not self._may_work_ahead():
                        yield await encoding
                        encoding = None
            if encoding is not None:
                yield await encoding
        finally:
            if encoding is not None:
                encoding.cancel()
                await asyncio.wait([encoding])

    def _may_work_ahead(self) -> bool:
        """Tries to reserve budget for a second chunk, and returns whether that reservation is held."""
        if not self._ahead_bytes and self._budget.try_reserve(self._chunk_size_bytes):
            self._ahead_bytes = self._chunk_size_bytes
        return bool(self._ahead_bytes)

    async def _chunks(self, source: LogSource, upload: LogUpload) -> AsyncGenerator[Chunk]:
        """Receives the log and yields its chunks, waiting for upload buffer space before each piece.

        Raises:
            InvalidRequestError: The log's size differs from the one in the segment's metadata.
        """
        chunker = Chunker(self._metadata, self._chunk_size_bytes)
        announced = self._metadata.segment_size_bytes
        received = 0
        if announced:
            await upload.make_room()
        async for piece in source.chunks():
            received += len(piece)
            if received > announced:
                break
            for chunk in chunker.feed(piece):
                yield chunk
            del piece
            if received < announced:
                await upload.make_room()
        if received != announced:
            more = "more than " if received > announced else ""
            raise InvalidRequestError(
                f"segment {self._metadata.segment_id.id} declares {announced} bytes, but"
                f" {more}{min(received, announced)} were received"
            )
        last = chunker.finish()
        if last is not None:
            yield last

    async def _encode(self, number: int, chunk: Chunk) -> _EncodedChunk:
        if chunk.size_bytes <= _INLINE_BYTES:
            stored, crc = self._encode_now(number, chunk)
        else:
            stored, crc = await self._threads.run(self._encode_now, number, chunk)
        chunk.pieces = []  # frees the original bytes, which the budget no longer covers
        return _EncodedChunk(chunk=chunk, stored=stored, crc32c=crc)

    def _encode_now(self, number: int, chunk: Chunk) -> tuple[StoredChunk, int]:
        for piece in chunk.pieces:
            self._digest.update(piece)
        stored = self._transform.encode(number, chunk)
        return stored, _crc32c(stored.pieces)

    def _entry(self, encoded: _EncodedChunk, position: int) -> RemoteLogIndexEntry:
        """Returns the chunk table's entry for a chunk that is stored at `position` of the object."""
        chunk, stored = encoded.chunk, encoded.stored
        return RemoteLogIndexEntry(
            first_offset=chunk.first_offset,
            last_offset=chunk.last_offset,
            first_timestamp_ms=chunk.first_timestamp_ms,
            last_timestamp_ms=chunk.max_timestamp_ms,
            data_length_bytes=chunk.size_bytes,
            data_id=RemoteDataId(
                segment_id=self._metadata.segment_id.id,
                position=position,
                stored_length_bytes=sum(len(piece) for piece in stored.pieces),
                crc32c=encoded.crc32c,
                is_compressed=stored.is_compressed,
                is_encrypted=stored.is_encrypted,
            ),
        )


def _crc32c(pieces: Sequence[Buffer]) -> int:
    crc = 0
    for piece in pieces:
        crc = crc32c(piece, crc)
    return crc
