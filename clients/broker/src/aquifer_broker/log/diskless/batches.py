"""Where the batches of one segment are stored, and the header fields that their commits gave them."""

import copy
import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, pairwise
from typing import Final, Self

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import (
    LOG_OVERHEAD_BYTES,
    RecordBatch,
    patch_max_timestamp_and_type,
)
from aquifer_core.journal.placeholder import Coordinates

PLACE: Final = struct.Struct(">IIii?")
"""A batch's position and CRC, its last offset delta and leader epoch, and whether it has the log's append time."""
LENGTH_AND_CRC: Final = struct.Struct(">8xi5xI")
"""The header fields that tell a stored batch from another."""
_POSITION_AND_CRC: Final = struct.Struct(">II")
# Base offset, length and leader epoch, which are outside the CRC.
_HEAD: Final = struct.Struct(">qii")

ReadCached = Callable[[WalFileId, int, int], Buffer | None]
"""The bytes at a position and of a size in a WAL file, if they are at hand."""


class WalBatches:
    """An append-only index of one segment's batches in WAL files, at 49 bytes per batch.

    Batches are numbered from 0, and a parameter `batches` is a range of those numbers. To
    *materialise* a batch is to read it from its WAL file and give it the header fields that its
    commit assigned. *Logical* sizes and positions are those of the materialised batches. Control
    batches are in no WAL file, so the index holds their bytes.

    Attributes:
        offsets: Base offset of each batch, then the end offset.
        logical_positions: Position of each batch once materialised, then the total size.
        files: WAL file of each batch; None for a control batch, and for a filler that replaces a
            lost batch.
        oldest_epoch, newest_epoch: The range of the files' WAL epochs; the newest is -1 if there
            are none.
        started_ms: When the first batch was added, or a later time after a restart.
        deferred_age_ms: The age by which the segment rolls if it must wait behind other segments;
            None if it rolls when it is due.
    """

    def __init__(self, base_offset: int, started_ms: int) -> None:
        self.started_ms = started_ms
        self.deferred_age_ms: int | None = None
        self.offsets = array("q", [base_offset])
        self.logical_positions = array("q", [0])
        self.max_timestamps = array("q")
        self.files: list[WalFileId | None] = []
        self.oldest_epoch, self.newest_epoch = LONG_MAX, -1
        # One `PLACE` for each batch. A control batch's position refers to `_control`.
        self._places = bytearray()
        self._control = bytearray()

    @property
    def base_offset(self) -> int:
        """Offset of the first batch."""
        return self.offsets[0]

    @property
    def end_offset(self) -> int:
        """Offset after the last batch."""
        return self.offsets[-1]

    @property
    def logical_bytes(self) -> int:
        """Size of all batches as consumers receive them."""
        return self.logical_positions[-1]

    def check(self) -> None:
        """Raises `CorruptRecordError` unless every batch is known."""

    def add_stored(
        self, end_offset: int, max_timestamp_ms: int, size_bytes: int, file: WalFileId, place: bytes
    ) -> None:
        """Adds a batch that is in a WAL file. `place` holds its other fields, packed with `PLACE`."""
        self.files.append(file)
        self._places += place
        self.offsets.append(end_offset)
        self.max_timestamps.append(max_timestamp_ms)
        self.logical_positions.append(self.logical_positions[-1] + size_bytes)
        if (epoch := file.epoch) != self.newest_epoch:
            self.oldest_epoch = min(self.oldest_epoch, epoch)
            self.newest_epoch = max(self.newest_epoch, epoch)

    def add_control(self, batch: RecordBatch) -> None:
        """Records a control batch, which no WAL file holds. The batch must already have its offsets."""
        self.files.append(None)
        self._places += self._store_control(batch)
        self.offsets.append(batch.next_offset)
        self.max_timestamps.append(batch.max_timestamp_ms)
        self.logical_positions.append(self.logical_positions[-1] + batch.size_bytes)

    def without(self, numbers: Iterable[int]) -> Self:
        """Returns a copy of the index in which fillers replace the batches with these numbers.

        A *filler* is a control batch that spans the same offsets as the batch that it replaces.
        """
        result = copy.copy(self)
        result.files, result.max_timestamps = self.files[:], self.max_timestamps[:]
        result._places = self._places[:]
        sizes = [end - start for start, end in pairwise(self.logical_positions)]
        for number in numbers:
            place_start = number * PLACE.size
            _, _, _, leader_epoch, _ = PLACE.unpack_from(self._places, place_start)
            filler_batch = filler(self.offsets_of(number), leader_epoch)
            result._places[place_start : place_start + PLACE.size] = result._store_control(
                filler_batch
            )
            result.files[number], sizes[number] = None, filler_batch.size_bytes
            result.max_timestamps[number] = filler_batch.max_timestamp_ms
        result.logical_positions = array("q", accumulate(sizes, initial=0))
        return result

    def predates(self, wal_epoch: int, time_ms: int) -> bool:
        """Whether the first batch is from `wal_epoch` or earlier.

        A control batch has no WAL epoch, so its timestamp is compared with `time_ms` instead.
        """
        if not self.files:
            return False
        first_file = self.files[0]
        if first_file is None:
            return self.max_timestamps[0] <= time_ms
        return first_file.epoch <= wal_epoch

    def number_of(self, offset: int) -> int:
        """The number of the batch that holds an offset: 0 below the segment, and the batch count beyond it."""
        return bisect_right(self.offsets, offset, 1) - 1

    def offsets_of(self, number: int) -> range:
        """The offsets of one batch."""
        end_offset = self.offsets[number + 1]
        _, _, delta, _, _ = PLACE.unpack_from(self._places, number * PLACE.size)
        return range(end_offset - 1 - delta, end_offset)

    def append_time_of(self, number: int) -> int:
        """The log's append time of a batch; -1 if it has its producer's timestamps."""
        *_, is_stamped = PLACE.unpack_from(self._places, number * PLACE.size)
        return self.max_timestamps[number] if is_stamped else -1

    def size_of(self, batches: range) -> int:
        """Logical bytes of consecutive batches."""
        return self.logical_positions[batches.stop] - self.logical_positions[batches.start]

    def limited(self, batches: range, max_bytes: int) -> range:
        """The leading batches that fit into a logical size, but at least one."""
        limit = self.logical_positions[batches.start] + max_bytes
        return batches[: max(1, bisect_right(self.logical_positions, limit) - 1 - batches.start)]

    def stored(self, batches: range) -> Iterator[tuple[int, Coordinates]]:
        """The number and coordinates of each batch that is in a WAL file."""
        files, places, positions = self.files, self._places, self.logical_positions
        for number in batches:
            if (file := files[number]) is not None:
                position, crc = _POSITION_AND_CRC.unpack_from(places, number * PLACE.size)
                size_bytes = positions[number + 1] - positions[number]
                yield number, Coordinates(file, position, size_bytes, crc)

    def search(self, wanted: Coordinates) -> int | None:
        """Returns the number of the batch with these coordinates, or None. Searches newest first."""
        # Each entry of `_places` begins with a position and a CRC, so a byte search finds it.
        pattern = _POSITION_AND_CRC.pack(wanted.position, wanted.crc)
        end = len(self._places)
        while (start := self._places.rfind(pattern, 0, end)) >= 0:
            number, misalignment = divmod(start, PLACE.size)
            # The bytes may also match by chance in the middle of an entry.
            if not misalignment and self.files[number] == wanted.file:
                return number
            # Continue with earlier matches, including those that overlap this one.
            end = start + len(pattern) - 1
        return None

    def materialise(self, batches: range, find: ReadCached) -> bytes:
        """Returns the bytes of `batches` as a classic log would hold them.

        `find` returns cached bytes of a WAL file. The result ends before the first batch that
        `find` lacks, or whose length or CRC differs from the index.
        """
        files, places, positions = self.files, self._places, self.logical_positions
        pieces: list[Buffer] = []
        for number in batches:
            position, crc, last_offset_delta, epoch, has_append_time = PLACE.unpack_from(
                places, number * PLACE.size
            )
            size_bytes = positions[number + 1] - positions[number]
            if (file := files[number]) is None:
                pieces.append(self._control[position : position + size_bytes])
                continue
            wal_bytes = find(file, position, size_bytes)
            length = size_bytes - LOG_OVERHEAD_BYTES
            if wal_bytes is None or LENGTH_AND_CRC.unpack_from(wal_bytes) != (length, crc):
                break
            if has_append_time:
                wal_bytes = bytearray(wal_bytes)
                patch_max_timestamp_and_type(wal_bytes, 0, self.max_timestamps[number])
            base_offset = self.offsets[number + 1] - 1 - last_offset_delta
            # Replace the start of the header with the committed base offset and leader epoch.
            pieces += _HEAD.pack(base_offset, length, epoch), wal_bytes[_HEAD.size :]
        return b"".join(pieces)

    def _store_control(self, batch: RecordBatch) -> bytes:
        """Stores the bytes of a control batch, and returns its packed `PLACE`."""
        position = len(self._control)
        self._control += batch.data
        return PLACE.pack(position, 0, batch.last_offset_delta, batch.partition_leader_epoch, False)
