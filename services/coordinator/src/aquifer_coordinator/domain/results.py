"""The results of the batches whose files can still be committed, so that a resend gets the same one (J2)."""

import struct
from array import array
from typing import Final

from aquifer_core.formats.batches.batch_layout import BATCH_HEADER, TIMESTAMP_TYPE_MASK
from aquifer_core.journal.commits import Code
from aquifer_core.journal.entries import Kind, Outcome
from aquifer_core.journal.placeholder import encoded_coordinates

# Encoded coordinates begin with the file's id, and that with its WAL epoch.
_EPOCH: Final = struct.Struct(">q")
_FILE_AND_POSITION: Final = struct.Struct(">28sI")
_FIELDS: Final = 4
_RESULT_BYTES: Final = 8 * _FIELDS
_FILE_BYTES: Final = 250

Remembered = tuple[int, int, int]
"""Error code, base offset and log append time."""


def wal_epoch_of(coordinates: bytes) -> int:
    """The epoch of the file in encoded coordinates."""
    epoch: int = _EPOCH.unpack_from(coordinates)[0]
    return epoch


class RememberedResults:
    """Takes 32 bytes per batch. Only the files that a request names are indexed, until `forget_indexes`.

    Attributes:
        floor: Files of this WAL epoch and earlier ones are forgotten, and must be refused.
        size_bytes: Memory in use.
    """

    def __init__(self) -> None:
        self.floor = -1
        self.size_bytes = 0
        self._files: dict[bytes, array[int]] = {}
        self._indexes: dict[bytes, dict[int, int]] = {}

    def find(self, coordinates: bytes) -> Remembered | None:
        """The result of a batch."""
        file, position = _FILE_AND_POSITION.unpack_from(coordinates)
        if (index := self._indexes.get(file)) is None:
            known = self._files.get(file, ())
            index = self._indexes[file] = {
                known[start]: start for start in range(0, len(known), _FIELDS)
            }
        if (start := index.get(position)) is None:
            return None
        results = self._files[file]
        return results[start + 1], results[start + 2], results[start + 3]

    def add(self, coordinates: bytes, result: Remembered) -> None:
        """Remembers a result."""
        file, position = _FILE_AND_POSITION.unpack_from(coordinates)
        if (results := self._files.get(file)) is None:
            if wal_epoch_of(file) <= self.floor:
                return
            results = self._files[file] = array("q")
            self.size_bytes += _FILE_BYTES
        if (index := self._indexes.get(file)) is not None:
            index[position] = len(results)
        results.extend((position, *result))
        self.size_bytes += _RESULT_BYTES

    def add_entry(self, entry: bytes) -> None:
        """Remembers the result that a journal entry records, if any."""
        if entry[0] == Kind.BATCH:
            header = BATCH_HEADER.unpack_from(entry, 1)
            time_ms = header[8] if header[5] & TIMESTAMP_TYPE_MASK else -1
            self.add(encoded_coordinates(entry[1:]), (Code.NONE, header[0], time_ms))
        elif entry[0] == Kind.OUTCOME:
            outcome = Outcome.decode(entry)
            self.add(outcome.coordinates, outcome[1:])

    def forget_indexes(self) -> None:
        """Call after each request."""
        self._indexes.clear()

    def raise_floor(self, floor: int) -> None:
        """Drops the files at or below a floor."""
        if floor > self.floor:
            self.floor = floor
            for file in [file for file in self._files if wal_epoch_of(file) <= floor]:
                count = len(self._files.pop(file)) // _FIELDS
                self.size_bytes -= _FILE_BYTES + count * _RESULT_BYTES
