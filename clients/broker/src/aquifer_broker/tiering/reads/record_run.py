"""Splits the batches of one remote read across fetch responses."""

import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import (
    BATCH_HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    TRANSACTIONAL_MASK,
)

Piece = bytes | memoryview

# Base offset, length, attributes and last offset delta. Storage has validated the other fields.
_HEADER: Final = struct.Struct(">qi9xhi")
_BOUNDARY_INTERVAL_BYTES: Final = 64 * 1024


class RunPart(NamedTuple):
    """Whole batches; `end_offset` is exclusive."""

    pieces: Sequence[Piece]
    size_bytes: int
    end_offset: int
    may_have_transactions: bool = False


class _Boundary(NamedTuple):
    end_offset: int
    """Offset after the batch that ends here."""
    position: int


class RecordRun:
    """Whole record batches, split into arbitrary pieces that are never joined, to avoid copying."""

    def __init__(self, fetch_offset: int, pieces: Sequence[Piece]) -> None:
        """Indexes the batches. `pieces` are in order and not empty, and `fetch_offset` is the first
        offset that may be asked for.

        Raises:
            CorruptRecordError: the bytes are not whole batches.
        """
        self._pieces = pieces
        self._attributes = 0
        self._starts: list[int] = []
        size_bytes = 0
        for piece in pieces:
            self._starts.append(size_bytes)
            size_bytes += len(piece)
        self.size_bytes = size_bytes
        self._boundaries = [_Boundary(fetch_offset, 0)]
        end_offset, noted = fetch_offset, 0
        for end_offset, end in self._walk(0):
            if end - noted >= _BOUNDARY_INTERVAL_BYTES:
                self._boundaries.append(_Boundary(end_offset, end))
                noted = end
        self.end_offset = end_offset

    def part(self, fetch_offset: int, max_bytes: int, *, min_one_batch: bool) -> RunPart:
        """Returns the batches that fit in `max_bytes`, from the first that reaches an offset.

        With `min_one_batch` there is at least one.
        """
        start = self._position_of(fetch_offset)
        limit = start + max_bytes
        if limit >= self.size_bytes:
            return self._between(start, self.size_bytes, self.end_offset)
        known = bisect_right(self._boundaries, limit, key=lambda boundary: boundary.position) - 1
        end_offset, end = self._boundaries[known]
        if end < start:
            end_offset, end = fetch_offset, start
        for next_offset, next_end in self._walk(end):
            if next_end > limit and not (min_one_batch and end == start):
                break
            end_offset, end = next_offset, next_end
        return self._between(start, end, end_offset)

    def _position_of(self, fetch_offset: int) -> int:
        """Position of the first batch that ends after an offset."""
        known = (
            bisect_right(self._boundaries, fetch_offset, key=lambda boundary: boundary.end_offset)
            - 1
        )
        position = self._boundaries[max(known, 0)].position
        for end_offset, end in self._walk(position):
            if end_offset > fetch_offset:
                break
            position = end
        return position

    def _walk(self, position: int) -> Iterator[tuple[int, int]]:
        """Next offset and end position of each batch, from a batch boundary."""
        size_bytes, unpack = self.size_bytes, _HEADER.unpack_from
        number = bisect_right(self._starts, position) - 1
        while position < size_bytes:
            if position + BATCH_HEADER_BYTES > size_bytes:
                raise _malformed(position)
            while position - self._starts[number] >= len(self._pieces[number]):
                number += 1
            piece, at = self._pieces[number], position - self._starts[number]
            if at + _HEADER.size > len(piece):
                piece = b"".join(self._cut(position, position + _HEADER.size))
                at = 0
            base_offset, length, attributes, delta = unpack(piece, at)
            self._attributes |= attributes
            end = position + LOG_OVERHEAD_BYTES + length
            if length < BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES or end > size_bytes:
                raise _malformed(position)
            yield base_offset + delta + 1, end
            position = end

    def _between(self, start: int, end: int, end_offset: int) -> RunPart:
        return RunPart(
            list(self._cut(start, end)),
            end - start,
            end_offset,
            bool(self._attributes & TRANSACTIONAL_MASK),
        )

    def _cut(self, start: int, end: int) -> Iterator[Piece]:
        number = bisect_right(self._starts, start) - 1
        while start < end:
            piece, at = self._pieces[number], start - self._starts[number]
            size_bytes = min(len(piece) - at, end - start)
            yield piece if size_bytes == len(piece) else memoryview(piece)[at : at + size_bytes]
            start += size_bytes
            number += 1


def starts_with_empty_batch(pieces: Sequence[Piece]) -> bool:
    """Whether compaction left only the header of the first of some whole batches."""
    head = b""
    for piece in pieces:
        head += piece[: _HEADER.size]
        if len(head) >= _HEADER.size:
            _, length, _, _ = _HEADER.unpack_from(head)
            return int(length) == BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES
    return False


def _malformed(position: int) -> CorruptRecordError:
    return CorruptRecordError(f"no record batch begins at position {position} of a remote read")
