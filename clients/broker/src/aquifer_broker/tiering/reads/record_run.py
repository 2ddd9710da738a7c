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
    """Whole record batches, split into arbitrary pieces that are never joined, to avoid copying.

    A *position* is a byte index into the concatenated pieces, and `_starts` has each piece's
    position. `_boundaries` is a sparse index of the positions between batches, about one per 64
    KiB. `_attributes` has the attribute bits of all batches combined.
    """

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
        end_offset, last_boundary = fetch_offset, 0
        # Walking all batches also validates them, and fills `_attributes`.
        for end_offset, end in self._walk(0):
            if end - last_boundary >= _BOUNDARY_INTERVAL_BYTES:
                self._boundaries.append(_Boundary(end_offset, end))
                last_boundary = end
        self.end_offset = end_offset

    def part(self, fetch_offset: int, max_bytes: int, *, min_one_batch: bool) -> RunPart:
        """Returns the batches that fit in `max_bytes`, from the first that reaches `fetch_offset`.

        With `min_one_batch`, the first batch is returned even if it is larger.
        """
        # `start`, `limit` and `end` are byte positions; `end_offset` is the Kafka offset at `end`.
        start = self._position_of(fetch_offset)
        limit = start + max_bytes
        if limit >= self.size_bytes:
            return self._between(start, self.size_bytes, self.end_offset)
        # The search for the end begins at the last indexed boundary within the limit.
        boundary_index = (
            bisect_right(self._boundaries, limit, key=lambda boundary: boundary.position) - 1
        )
        end_offset, end = self._boundaries[boundary_index]
        if end < start:  # That boundary is before the first wanted batch.
            end_offset, end = fetch_offset, start
        for next_offset, next_end in self._walk(end):
            is_first_batch = end == start
            if next_end > limit and not (min_one_batch and is_first_batch):
                break
            end_offset, end = next_offset, next_end
        return self._between(start, end, end_offset)

    def _position_of(self, fetch_offset: int) -> int:
        """Returns the position of the first batch with records at or after `fetch_offset`."""
        boundary_index = (
            bisect_right(self._boundaries, fetch_offset, key=lambda boundary: boundary.end_offset)
            - 1
        )
        position = self._boundaries[max(boundary_index, 0)].position
        for end_offset, end in self._walk(position):
            if end_offset > fetch_offset:
                break
            position = end
        return position

    def _walk(self, position: int) -> Iterator[tuple[int, int]]:
        """Yields, for each batch from `position` on, the offset and the position that follow it.

        `position` must be the start of a batch. Raises `CorruptRecordError` for an incomplete
        batch.
        """
        size_bytes, unpack = self.size_bytes, _HEADER.unpack_from
        piece_index = bisect_right(self._starts, position) - 1
        while position < size_bytes:
            if position + BATCH_HEADER_BYTES > size_bytes:
                raise _malformed(position)
            while position - self._starts[piece_index] >= len(self._pieces[piece_index]):
                piece_index += 1
            piece = self._pieces[piece_index]
            position_in_piece = position - self._starts[piece_index]
            if position_in_piece + _HEADER.size > len(piece):
                # The header continues in the next piece, so it is unpacked from a joined copy.
                piece = b"".join(self._cut(position, position + _HEADER.size))
                position_in_piece = 0
            base_offset, length, attributes, last_offset_delta = unpack(piece, position_in_piece)
            self._attributes |= attributes
            end = position + LOG_OVERHEAD_BYTES + length
            if length < BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES or end > size_bytes:
                raise _malformed(position)
            yield base_offset + last_offset_delta + 1, end
            position = end

    def _between(self, start: int, end: int, end_offset: int) -> RunPart:
        return RunPart(
            list(self._cut(start, end)),
            end - start,
            end_offset,
            bool(self._attributes & TRANSACTIONAL_MASK),
        )

    def _cut(self, start: int, end: int) -> Iterator[Piece]:
        """Yields the bytes between two positions, as pieces or views of pieces."""
        piece_index = bisect_right(self._starts, start) - 1
        while start < end:
            piece, position_in_piece = self._pieces[piece_index], start - self._starts[piece_index]
            size_bytes = min(len(piece) - position_in_piece, end - start)
            yield (
                piece
                if size_bytes == len(piece)
                else memoryview(piece)[position_in_piece : position_in_piece + size_bytes]
            )
            start += size_bytes
            piece_index += 1


def starts_with_empty_batch(pieces: Sequence[Piece]) -> bool:
    """Returns whether the first batch in the pieces is only a header, as compaction may leave it."""
    head = b""
    for piece in pieces:
        head += piece[: _HEADER.size]
        if len(head) >= _HEADER.size:
            _, length, _, _ = _HEADER.unpack_from(head)
            return int(length) == BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES
    return False


def _malformed(position: int) -> CorruptRecordError:
    return CorruptRecordError(f"no record batch begins at position {position} of a remote read")
