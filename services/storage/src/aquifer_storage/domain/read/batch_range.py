"""Chooses whole record batches of a chunk."""

import struct
from bisect import bisect_right, insort
from collections.abc import Iterator
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import BATCH_HEADER_BYTES, LOG_OVERHEAD_BYTES

# Base offset, length and last offset delta. The other fields were validated during the copy.
_HEADER: Final = struct.Struct(">qi11xi")
_MIN_LENGTH: Final = BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES
_INTERVAL_BYTES: Final = 64 * 1024
_MAX_BOUNDARIES: Final = 1024


class BatchRange(NamedTuple):
    """Positions in a chunk: of the first batch, and after the last."""

    start: int
    end: int


class ChunkBatches:
    """The batches of one chunk, with a sparse index built while scanning their headers.

    A reader that takes a chunk in small pieces therefore scans it only once. At most 1024 boundaries are kept.
    """

    def __init__(self, chunk: bytes) -> None:
        self._chunk = chunk
        # (first offset after the boundary, its position)
        self._boundaries: list[tuple[int, int]] = []

    def choose(self, fetch_offset: int, max_bytes: int, *, min_one_batch: bool) -> BatchRange:
        """Returns the byte range of as many whole batches as fit in `max_bytes`.

        The range starts at the batch that holds `fetch_offset`, or at the next one if none does.

        Args:
            min_one_batch: Include the first batch even if it is larger than `max_bytes`.

        Raises:
            CorruptRecordError: The chunk does not consist of batches.
        """
        start = self._start(fetch_offset)
        size_bytes = len(self._chunk)
        if size_bytes - start <= max_bytes:
            return BatchRange(start, size_bytes)
        end = self._last_boundary(start, start + max_bytes)
        if end == start and min_one_batch:  # Not even the first batch fits.
            _, end = next(self._walk(start))
        return BatchRange(start, end)

    def _start(self, fetch_offset: int) -> int:
        """Returns the position of the first batch that ends at or after `fetch_offset`.

        Returns the chunk's length if there is no such batch.
        """
        # Scan from the last indexed (offset, position) pair whose offset is at most `fetch_offset`.
        # The chunk's length is the highest position, so a pair with an equal offset is included.
        boundary_index = bisect_right(self._boundaries, (fetch_offset, len(self._chunk))) - 1
        position = self._boundaries[boundary_index][1] if boundary_index >= 0 else 0
        for last_offset, end in self._scan_and_index(position):
            if last_offset >= fetch_offset:
                return position
            position = end
        return position

    def _last_boundary(self, start: int, limit: int) -> int:
        """Returns the end of the last batch that fits between the positions `start` and `limit`.

        Returns `start` if no batch fits. The result is added to the index, because the reader's
        next fetch will probably start there.
        """
        # Scan from the last indexed (offset, position) pair whose position is at most `limit`.
        boundary_index = bisect_right(self._boundaries, limit, key=lambda boundary: boundary[1]) - 1
        position = max(start, self._boundaries[boundary_index][1]) if boundary_index >= 0 else start
        last_offset = None
        for batch_last_offset, end in self._scan_and_index(position):
            if end > limit:
                break
            position, last_offset = end, batch_last_offset
        if last_offset is not None:
            self._add_boundary(last_offset + 1, position)
        return position

    def _scan_and_index(self, position: int) -> Iterator[tuple[int, int]]:
        """Scan from a batch boundary, adding sparse index entries."""
        indexed = position
        for last_offset, end in self._walk(position):
            if end - indexed >= _INTERVAL_BYTES:
                self._add_boundary(last_offset + 1, end)
                indexed = end
            yield last_offset, end

    def _walk(self, position: int) -> Iterator[tuple[int, int]]:
        """Yields the last offset and the end position of each batch, from the one at `position` on."""
        chunk, size_bytes, unpack = self._chunk, len(self._chunk), _HEADER.unpack_from
        while position < size_bytes:
            if position + BATCH_HEADER_BYTES > size_bytes:
                raise _malformed(position)
            base_offset, length, delta = unpack(chunk, position)
            end = position + LOG_OVERHEAD_BYTES + length
            if length < _MIN_LENGTH or end > size_bytes:
                raise _malformed(position)
            yield base_offset + delta, end
            position = end

    def _add_boundary(self, next_offset: int, position: int) -> None:
        boundary = (next_offset, position)
        at = bisect_right(self._boundaries, boundary)
        if len(self._boundaries) < _MAX_BOUNDARIES and self._boundaries[at - 1 : at] != [boundary]:
            insort(self._boundaries, boundary)


def _malformed(position: int) -> CorruptRecordError:
    return CorruptRecordError(f"no record batch begins at position {position} of a chunk")
