"""Remembers each batch's result while its WAL file can be committed, so that a resent commit gets the same result."""

import struct
from array import array
from typing import Final

from aquifer_core.formats.batches.batch_layout import BATCH_HEADER, TIMESTAMP_TYPE_MASK, Field
from aquifer_core.journal.commits import Code
from aquifer_core.journal.entries import Kind, Outcome
from aquifer_core.journal.placeholder import encoded_coordinates

# Encoded coordinates begin with the file's id, which begins with its WAL epoch.
_EPOCH: Final = struct.Struct(">q")
_FILE_AND_POSITION: Final = struct.Struct(">28sI")
_FIELDS: Final = 4
_RESULT_BYTES: Final = 8 * _FIELDS
_FILE_BYTES: Final = 250

RememberedResult = tuple[int, int, int]
"""A batch's error code, base offset and log append time: a `Result` without the log start offset."""


def wal_epoch_of(coordinates: bytes) -> int:
    """Returns the WAL epoch of the file that encoded coordinates refer to."""
    epoch: int = _EPOCH.unpack_from(coordinates)[0]
    return epoch


class RememberedResults:
    """Batch results by WAL file and position, at 32 bytes each. A file is indexed only from its first lookup until `forget_indexes`.

    Attributes:
        floor: Files of this WAL epoch and earlier ones are forgotten, and must be refused.
        size_bytes: Memory in use.
    """

    def __init__(self) -> None:
        self.floor = -1
        self.size_bytes = 0
        self._files: dict[bytes, array[int]] = {}
        self._indexes: dict[bytes, dict[int, int]] = {}

    def find(self, coordinates: bytes) -> RememberedResult | None:
        """Returns the result of the batch at these coordinates, if it has one."""
        file, position = _FILE_AND_POSITION.unpack_from(coordinates)
        if (index := self._indexes.get(file)) is None:
            stored = self._files.get(file, ())
            index = self._indexes[file] = {
                stored[start]: start for start in range(0, len(stored), _FIELDS)
            }
        if (start := index.get(position)) is None:
            return None
        results = self._files[file]
        return results[start + 1], results[start + 2], results[start + 3]

    def add(self, coordinates: bytes, result: RememberedResult) -> None:
        """Remembers a batch's result, unless its file is at or below the floor."""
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
            is_log_append_time = header[Field.ATTRIBUTES] & TIMESTAMP_TYPE_MASK
            time_ms = header[Field.MAX_TIMESTAMP] if is_log_append_time else -1
            result = Code.NONE, header[Field.BASE_OFFSET], time_ms
            self.add(encoded_coordinates(entry[1:]), result)
        elif entry[0] == Kind.OUTCOME:
            outcome = Outcome.decode(entry)
            self.add(outcome.coordinates, outcome[1:])

    def forget_indexes(self) -> None:
        """Frees the lookup indexes. Call it after each request."""
        self._indexes.clear()

    def raise_floor(self, floor: int) -> None:
        """Drops the files at or below a floor."""
        if floor > self.floor:
            self.floor = floor
            for file in [file for file in self._files if wal_epoch_of(file) <= floor]:
                count = len(self._files.pop(file)) // _FIELDS
                self.size_bytes -= _FILE_BYTES + count * _RESULT_BYTES
