"""Splits a streamed log into chunks at record batch boundaries."""

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.errors import CorruptRecordError, ErrorReason, InvalidRequestError
from aquifer_core.formats.batches.batch_layout import CODEC_MASK, Field
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import (
    BATCH_HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    BatchHeader,
    check_crc,
    iter_headers,
)
from aquifer_core.segment import RemoteLogSegmentMetadata

_LENGTH: Final = struct.Struct(">i")
_LENGTH_POSITION: Final = 8


@dataclass(slots=True, kw_only=True)
class Chunk:
    """Whole record batches, adjacent in the log.

    Attributes:
        position: where the chunk starts in the log.
        compressed_bytes: how much of it is in batches that their producer compressed.
        pieces: its bytes, as immutable pieces.
    """

    position: int
    first_offset: int
    first_timestamp_ms: int
    last_offset: int = -1
    max_timestamp_ms: int = -1
    size_bytes: int = 0
    compressed_bytes: int = 0
    pieces: list[Buffer] = field(default_factory=list)

    def append(self, piece: memoryview) -> None:
        """Add the bytes of whole batches."""
        self.pieces.append(piece)
        self.size_bytes += len(piece)


class Chunker:
    """Splits a log, fed in pieces of any size, into chunks.

    A chunk ends at the first batch boundary at or after the chunk size. Read-only pieces are kept, not
    copied; others are copied, as their owner may write to them again. Only a batch that is in several pieces
    is joined.
    """

    def __init__(self, metadata: RemoteLogSegmentMetadata, chunk_size_bytes: int) -> None:
        self._metadata = metadata
        self._chunk_size_bytes = chunk_size_bytes
        # The position in the log after the last whole batch, and that batch's last offset.
        self._position = 0
        self._last_offset = metadata.start_offset - 1
        # The chunk that is being filled.
        self._chunk: Chunk | None = None
        # The beginning of a batch whose rest is in a later piece.
        self._partial_batch = bytearray()

    def feed(self, piece: Buffer) -> Iterator[Chunk]:
        """Take the next bytes of the log and yield the chunks that they complete.

        Raises:
            CorruptRecordError: a batch is malformed, fails its CRC, or its offsets do not rise.
            InvalidRequestError: an offset is outside the segment.
        """
        view = memoryview(piece)
        if not view.readonly:
            view = memoryview(bytes(view))
        start = 0
        if self._partial_batch:
            # The previous piece ended inside a batch, so complete that batch first.
            start = self._extend_partial_batch(view)
            if self._missing_bytes():
                return
            joined, self._partial_batch = self._partial_batch, bytearray()
            yield from self._take(memoryview(joined).toreadonly())
        yield from self._take(view[start:])

    def finish(self) -> Chunk | None:
        """Return the last chunk, if bytes are left for one.

        Raises:
            CorruptRecordError: the log ends inside a batch.
        """
        if self._partial_batch:
            raise self._corrupt(
                f"the log ends {len(self._partial_batch)} bytes into a record batch"
            )
        chunk, self._chunk = self._chunk, None
        return chunk

    def _extend_partial_batch(self, view: memoryview) -> int:
        """Appends bytes from `view` to the partial batch until it is whole; returns how many."""
        start = 0
        while start < len(view) and (missing := self._missing_bytes()):
            taken = view[start : start + missing]
            self._partial_batch += taken
            start += len(taken)
            self._check_claimed_size()
        return start

    def _missing_bytes(self) -> int:
        """Bytes needed to complete the partial batch, or first its header."""
        have = len(self._partial_batch)
        if have < BATCH_HEADER_BYTES:
            return BATCH_HEADER_BYTES - have
        return max(0, self._claimed_size_bytes() - have)

    def _claimed_size_bytes(self) -> int:
        (length,) = _LENGTH.unpack_from(self._partial_batch, _LENGTH_POSITION)
        return LOG_OVERHEAD_BYTES + int(length)

    def _check_claimed_size(self) -> None:
        """Reject a batch longer than the log before allocating memory for it."""
        if len(self._partial_batch) < BATCH_HEADER_BYTES:
            return
        claimed = self._claimed_size_bytes()
        if claimed > self._metadata.segment_size_bytes - self._position:
            raise self._corrupt(f"a record batch of {claimed} bytes does not fit into the log")

    def _take(self, view: memoryview) -> Iterator[Chunk]:
        """Adds the whole batches at the start of `view` to chunks, and yields each chunk that fills up.

        An incomplete batch at the end becomes the partial batch, which the next piece continues.
        """
        # Batches are not appended one by one. `view[run_start:end]` has those that belong to the
        # open chunk, and is appended as one slice when the chunk is full or the view ends.
        run_start = end = 0
        for header, start, end in self._headers(view):
            chunk = self._chunk_for(header, run_start)
            if header[Field.ATTRIBUTES] & CODEC_MASK:
                chunk.compressed_bytes += end - start
            if chunk.size_bytes + end - run_start >= self._chunk_size_bytes:
                chunk.append(view[run_start:end])
                run_start = end
                self._chunk = None
                yield chunk
        if self._chunk is not None and end > run_start:
            self._chunk.append(view[run_start:end])
        self._position += end
        self._partial_batch += view[end:]
        self._check_claimed_size()

    def _headers(self, view: memoryview) -> Iterator[tuple[BatchHeader, int, int]]:
        """Yields each whole batch's header, start and end, after checking its CRC.

        Creating batch objects instead would double the cost for small batches.
        """
        try:
            for header, start, end in iter_headers(view):
                check_crc(view[start:end], header)
                yield header, start, end
        except CorruptRecordError as error:
            raise self._corrupt(error.message) from error

    def _chunk_for(self, header: BatchHeader, run_start: int) -> Chunk:
        """Checks a batch's offsets, notes its offsets and timestamp in the open chunk, and returns it.

        If no chunk is open, a new one starts at `run_start`, a position in the current piece. The
        caller appends the batch's bytes.
        """
        first = header[Field.BASE_OFFSET]
        last = first + header[Field.LAST_OFFSET_DELTA]
        self._check_offsets(first, last)
        chunk = self._chunk
        if chunk is None:
            chunk = self._chunk = Chunk(
                position=self._position + run_start,
                first_offset=first,
                first_timestamp_ms=header[Field.BASE_TIMESTAMP],
            )
        chunk.last_offset = self._last_offset = last
        chunk.max_timestamp_ms = max(chunk.max_timestamp_ms, header[Field.MAX_TIMESTAMP])
        return chunk

    def _check_offsets(self, first: int, last: int) -> None:
        """Raises unless a batch's offsets are within the segment and follow the previous batch's."""
        if first < self._metadata.start_offset or last > self._metadata.end_offset:
            raise InvalidRequestError(
                f"segment {self._metadata.segment_id.id} declares offsets"
                f" {self._metadata.start_offset} to {self._metadata.end_offset}, but a record batch"
                f" holds {first} to {last}",
                reason=ErrorReason.INVALID_SEGMENT,
            )
        if not self._last_offset < first <= last:
            raise self._corrupt(
                f"a record batch with offsets {first} to {last} follows offset {self._last_offset}"
            )

    def _corrupt(self, what: str) -> CorruptRecordError:
        return CorruptRecordError(
            f"segment {self._metadata.segment_id.id}, at or after position {self._position}: {what}",
            metadata={"position": str(self._position)},
        )
