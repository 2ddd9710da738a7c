"""Remembers each batch's result while its WAL file can be committed, so that a resend gets the same result.

A batch is identified by its *coordinates*: the id of its WAL file, and its position in that file.
"""

import struct
from array import array
from itertools import groupby
from operator import itemgetter
from typing import Final

from aquifer_core.formats.batches.batch_layout import TIMESTAMP_TYPE_MASK
from aquifer_core.journal.commits import Code
from aquifer_core.journal.entries import Kind, Outcome, decode_floor
from aquifer_core.journal.logs import KEY_BYTES
from aquifer_core.journal.rounds import Round

# Encoded coordinates begin with the file's id, which begins with its WAL epoch.
_EPOCH: Final = struct.Struct(">q")
_FILE_AND_POSITION: Final = struct.Struct(">28sI")
# Of a key and a `BATCH_ENTRY`: base offset, attributes, largest timestamp, file and position.
_KEYED_BATCH: Final = struct.Struct(f">{KEY_BYTES}xxq13xh12xq28x28sI9x")
_file_of: Final = itemgetter(3)
_NONE: Final = int(Code.NONE)
_FIELDS: Final = 4
_RESULT_BYTES: Final = 8 * _FIELDS
_FILE_BYTES: Final = 250
_NO_APPEND_TIME: Final = -1

RememberedResult = tuple[int, int, int]
"""A batch's error code, base offset and log append time: a `Result` without the log start offset."""


def wal_epoch_of(coordinates: bytes) -> int:
    """Returns the WAL epoch of the file that encoded coordinates refer to."""
    epoch: int = _EPOCH.unpack_from(coordinates)[0]
    return epoch


class RememberedResults:
    """Batch results by WAL file and position, at 32 bytes each.

    A file's results are one flat array with four integers per batch: its position, error code, base
    offset and log append time. An index from position to array slot is built at the file's first
    lookup, and lasts until `forget_indexes`.

    Attributes:
        floor: Files of this WAL epoch and earlier ones are forgotten, and must be refused.
        size_bytes: The memory in use.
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
            # Build the index. Each result has four slots, and the first holds the batch's position.
            file_results = self._files.get(file, ())
            index = self._indexes[file] = {
                file_results[start]: start for start in range(0, len(file_results), _FIELDS)
            }
        if (start := index.get(position)) is None:
            return None
        results = self._files[file]
        # The other slots hold the error code, the base offset and the log append time.
        return results[start + 1], results[start + 2], results[start + 3]

    def add(self, coordinates: bytes, result: RememberedResult) -> None:
        """Remembers a batch's result, unless its file is at or below the floor."""
        file, position = _FILE_AND_POSITION.unpack_from(coordinates)
        # The direct lookup saves a call for every batch but a file's first.
        results = self._files.get(file) or self._results_of(file)
        if results is None:
            return
        if (index := self._indexes.get(file)) is not None:
            index[position] = len(results)
        results.extend((position, *result))
        self.size_bytes += _RESULT_BYTES

    def add_round(self, written: Round) -> None:
        """Remembers the results that a journal round records, and raises the floor as the round says.

        Raises:
            CorruptDataError: An entry is malformed. Nothing was added.
        """
        # A run is consecutive batch entries, or one entry of another kind. Each entry follows its
        # log's key. All runs are parsed first, so that a malformed round adds nothing.
        for run in list(written.runs()):
            if (kind := run[KEY_BYTES]) == Kind.BATCH:
                self._add_batches(run)
            elif kind == Kind.OUTCOME:  # The result of a refused or duplicate batch.
                outcome = Outcome.decode(run[KEY_BYTES:])
                result = outcome.error_code, outcome.base_offset, outcome.log_append_time_ms
                self.add(outcome.coordinates, result)
            elif kind == Kind.FLOOR:
                self.raise_floor(decode_floor(run[KEY_BYTES:]))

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

    def _add_batches(self, run: bytes) -> None:
        """Remembers a successful result for each batch entry in a run of consecutive ones.

        Each file's batches are added together for speed, because a standby does this for every
        batch of a shard that it follows.
        """
        for file, batches in groupby(_KEYED_BATCH.iter_unpack(run), _file_of):
            if (results := self._results_of(file)) is not None:
                added: list[int] = []
                for offset, attributes, time_ms, _, position in batches:
                    has_append_time = attributes & TIMESTAMP_TYPE_MASK
                    append_time_ms = time_ms if has_append_time else _NO_APPEND_TIME
                    added += (position, _NONE, offset, append_time_ms)  # `_NONE` means no error.
                results.fromlist(added)
                self.size_bytes += len(added) // _FIELDS * _RESULT_BYTES
                self._indexes.pop(file, None)  # The next lookup rebuilds it with the new batches.

    def _results_of(self, file: bytes) -> array[int] | None:
        """Returns a file's results, which may be new; None if it is at or below the floor."""
        if (results := self._files.get(file)) is None and wal_epoch_of(file) > self.floor:
            results = self._files[file] = array("q")
            self.size_bytes += _FILE_BYTES
        return results
