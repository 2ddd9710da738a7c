"""The results of the batches whose files can still be committed, so that a resend gets the same one."""

from array import array
from typing import Final

# Encoded coordinates begin with the file's id, and that with its WAL epoch.
_EPOCH_BYTES: Final = 8
_FILE_BYTES: Final = 28
_POSITION_END: Final = 32
_FIELDS: Final = 4

Remembered = tuple[int, int, int]
"""Error code, base offset and log append time."""


def wal_epoch_of(coordinates: bytes) -> int:
    """The epoch of the file in encoded coordinates."""
    return int.from_bytes(coordinates[:_EPOCH_BYTES])


class RememberedResults:
    """Takes 32 bytes per batch. Only the files that a request names are indexed, until `forget_indexes`."""

    def __init__(self) -> None:
        self._files: dict[bytes, array[int]] = {}
        self._indexes: dict[bytes, dict[int, int]] = {}

    def find(self, coordinates: bytes) -> Remembered | None:
        """The result of a batch."""
        file = coordinates[:_FILE_BYTES]
        if (results := self._files.get(file)) is None:
            self._indexes[file] = {}
            return None
        if (index := self._indexes.get(file)) is None:
            index = self._indexes[file] = {
                results[start]: start for start in range(0, len(results), _FIELDS)
            }
        start = index.get(int.from_bytes(coordinates[_FILE_BYTES:_POSITION_END]))
        if start is None:
            return None
        return results[start + 1], results[start + 2], results[start + 3]

    def add(self, coordinates: bytes, result: Remembered) -> None:
        """Remembers a result."""
        file = coordinates[:_FILE_BYTES]
        position = int.from_bytes(coordinates[_FILE_BYTES:_POSITION_END])
        if (results := self._files.get(file)) is None:
            results = self._files[file] = array("q")
        if (index := self._indexes.get(file)) is not None:
            index[position] = len(results)
        results.extend((position, *result))

    def forget_indexes(self) -> None:
        """Call after each request."""
        self._indexes.clear()

    def forget_files(self, floor: int) -> None:
        """Drops the files at or below the floor."""
        self._files = {
            file: results for file, results in self._files.items() if wal_epoch_of(file) > floor
        }
