"""The logs and chunks of a checkpoint as one string of bytes, which costs a fraction of a protobuf
message for each.

The string is a sequence of *items*, each a header and a body. An item is a *whole* log with all its
producers, an *amended* log with only the producers that changed, or a *chunk* of a partition's
journal entries. The string is sent in *pieces*, which may end within an item.
"""

import struct
from collections.abc import Iterator
from typing import Final

from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import KEY_BYTES
from aquifer_core.journal.store import Checkpoint, Chunk, StoredLog

_WHOLE, _AMENDED, _CHUNK = range(3)
# Each item is its kind, its fields, the size of its last field, and that field.
_LOG_HEADER: Final = struct.Struct(f">B{KEY_BYTES}siqqiqI")
_CHUNK_HEADER: Final = struct.Struct(f">B{KEY_BYTES}sqqqqI")
_PIECE_BYTES: Final = 256 << 10


def pack_checkpoint(checkpoint: Checkpoint) -> Iterator[bytes]:
    """Yields the packed checkpoint in at least one piece.

    A piece fits a message, and takes milliseconds to encode.
    """
    buffer = bytearray()
    for header, data in _items(checkpoint):
        buffer += header
        buffer += data
        while len(buffer) >= _PIECE_BYTES:
            yield bytes(buffer[:_PIECE_BYTES])
            del buffer[:_PIECE_BYTES]
    yield bytes(buffer)


def _items(checkpoint: Checkpoint) -> Iterator[tuple[bytes, bytes]]:
    """Yields the header and the body of each item: whole logs, amended logs, and then chunks."""
    for kind, logs in ((_WHOLE, checkpoint.logs), (_AMENDED, checkpoint.amended)):
        for key, bounds, end_offset, producers in logs:
            if len(key) != KEY_BYTES:
                raise _wrong_key(key)
            yield _LOG_HEADER.pack(kind, key, *bounds, end_offset, len(producers)), producers
    for key, start, end, first_epoch, last_epoch, entries in checkpoint.chunks:
        if len(key) != KEY_BYTES:
            raise _wrong_key(key)
        yield (
            _CHUNK_HEADER.pack(_CHUNK, key, start, end, first_epoch, last_epoch, len(entries)),
            entries,
        )


def _wrong_key(key: bytes) -> InvalidRequestError:
    return InvalidRequestError(f"the key of a log has {KEY_BYTES} bytes, not {len(key)}")


class CheckpointUnpacker:
    """Decodes the pieces of `pack_checkpoint` as they arrive."""

    def __init__(self) -> None:
        self.logs: list[StoredLog] = []
        self.amended: list[StoredLog] = []
        self.chunks: list[Chunk] = []
        self._rest = bytearray()

    @property
    def is_complete(self) -> bool:
        """Whether the pieces so far end with a whole item."""
        return not self._rest

    def add(self, piece: bytes) -> None:
        """Decodes the items that this piece completes, into `logs`, `amended` and `chunks`.

        The bytes of an incomplete last item stay in `_rest` until the next piece arrives.

        Raises:
            InvalidRequestError: An item is of an unknown kind.
        """
        data, start = self._rest, 0
        data += piece
        while start < len(data):
            kind = data[start]
            if kind > _CHUNK:  # The kinds are numbered from 0, and `_CHUNK` is the last.
                raise InvalidRequestError(f"a checkpoint has an item of the unknown kind {kind}")
            header = _CHUNK_HEADER if kind == _CHUNK else _LOG_HEADER
            body_at = start + header.size
            if body_at > len(data):
                break
            _, key, *numbers, size_bytes = header.unpack_from(data, start)
            if body_at + size_bytes > len(data):
                break
            start = body_at + size_bytes
            item_body = bytes(data[body_at:start])
            if kind == _CHUNK:
                self.chunks.append(Chunk._make((key, *numbers, item_body)))
            else:
                # A log's numbers are the fields of its `Bounds`, and then its end offset.
                end_offset = numbers.pop()
                logs = self.logs if kind == _WHOLE else self.amended
                logs.append(StoredLog(key, Bounds._make(numbers), end_offset, item_body))
        del data[:start]
