"""A segment of placeholders and control batches, with a summary that is rebuilt from its file."""

import copy
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate, pairwise
from typing import Final

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc
from aquifer_core.journal.placeholder import Coordinates, coordinates_of, is_placeholder

from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.values import AppendedBatch

logger = structlog.get_logger(__name__)

# Far larger than a placeholder or control batch.
_WINDOW_BYTES: Final = 4096
_DIGEST_BYTES: Final = 4
_NO_DIGEST: Final = bytes(_DIGEST_BYTES)


class DisklessSegment:
    """Summarizes a segment in 44 bytes per batch. Batches are numbered from 0.

    It only grows; truncation replaces it, which also invalidates what is cached for it.

    Attributes:
        offsets: Base offset of each batch, then the end offset.
        logical_positions: Position of each batch once materialised, then the total size.
        files: WAL file of each batch; None for a control batch, and for one that is given up.
        newest_epoch: Highest WAL epoch of the files; -1 if there are none.
        started_ms: When the first placeholder was appended, or a later time after a restart.
    """

    def __init__(self, segment: LogSegment, started_ms: int) -> None:
        self.segment = segment
        self.started_ms = started_ms
        self.offsets = array("q", [segment.base_offset])
        self.logical_positions = array("q", [0])
        self.max_timestamps = array("q")
        self.files: list[WalFileId | None] = []
        self.newest_epoch = -1
        self._positions = array("q", [0])
        self._digests = bytearray()
        self._fillers: dict[int, RecordBatch] = {}
        self._latest_by_writer: dict[int, Coordinates] = {}

    @classmethod
    def scan(cls, segment: LogSegment, started_ms: int) -> "DisklessSegment":
        """Summarizes the leading placeholders and control batches of a segment. Blocks."""
        found, position = cls(segment, started_ms), -1
        try:
            while position < found._positions[-1] < segment.size_bytes:
                position = found._positions[-1]
                for batch in iter_batches(segment.log_file.read_now(position, _WINDOW_BYTES)):
                    if is_placeholder(batch):
                        found.newest_epoch = max(found.newest_epoch, 0)
                    elif not batch.is_control:
                        return found
                    validate_crc(batch)
                    stored = None if batch.is_control else coordinates_of(batch)
                    found.add(AppendedBatch.of(batch), stored)
        except CorruptRecordError as error:
            logger.error("segment_corrupt", path=str(segment.log_file.path), error=str(error))
        return found

    def without(self, numbers: Iterable[int]) -> "DisklessSegment":
        """A summary to replace this one, in which fillers stand for these batches. The file stays as it is. Blocks."""
        other = DisklessSegment(self.segment, self.started_ms)
        vars(other).update(
            {name: copy.copy(value) for name, value in vars(self).items() if name != "segment"}
        )
        sizes = [end - start for start, end in pairwise(self.logical_positions)]
        for number in numbers:
            (lost,) = self.read(range(number, number + 1))
            batch = filler(range(lost.base_offset, lost.next_offset), lost.partition_leader_epoch)
            other._fillers[number], other.files[number], sizes[number] = (
                batch,
                None,
                batch.size_bytes,
            )
            other.max_timestamps[number] = batch.max_timestamp_ms
        other.logical_positions = array("q", accumulate(sizes, initial=0))
        return other

    @property
    def is_complete(self) -> bool:
        """False if the file continues with inline records or is corrupt."""
        return self._positions[-1] == self.segment.size_bytes

    @property
    def end_offset(self) -> int:
        """Offset after the last batch."""
        return self.offsets[-1]

    @property
    def extra_bytes(self) -> int:
        """Logical size minus file size."""
        return self.logical_positions[-1] - self._positions[-1]

    def predates(self, wal_epoch: int, time_ms: int) -> bool:
        """Whether the first batch is from that WAL epoch or, if it is a marker, that time, or earlier."""
        if not self.files:
            return False
        first = self.files[0]
        return self.max_timestamps[0] <= time_ms if first is None else first.epoch <= wal_epoch

    def check(self) -> None:
        """Raises `CorruptRecordError` unless every batch is known."""
        if not self.is_complete:
            raise CorruptRecordError(
                f"{self.segment.log_file.path} is corrupt at position {self._positions[-1]};"
                " move the leadership and replace this replica"
            )

    def add(self, appended: AppendedBatch, stored: Coordinates | None) -> None:
        """Records the next batch of the file: a placeholder with its coordinates, or a control batch."""
        file, size_bytes, digest = None, appended.size_bytes, _NO_DIGEST
        if stored is not None:
            file, size_bytes, digest = stored.file, stored.size_bytes, _digest(stored)
            self.newest_epoch = max(self.newest_epoch, file.epoch)
            latest = self._latest_by_writer.get(file.broker_id)
            if latest is None or stored > latest:
                self._latest_by_writer[file.broker_id] = stored
        self.files.append(file)
        self._digests += digest
        self.offsets.append(appended.last_offset + 1)
        self.max_timestamps.append(appended.max_timestamp_ms)
        self.logical_positions.append(self.logical_positions[-1] + size_bytes)
        self._positions.append(self._positions[-1] + appended.size_bytes)

    def number_of(self, offset: int) -> int:
        """The batch that holds an offset; 0 below the segment, the batch count beyond it."""
        return max(0, bisect_right(self.offsets, offset) - 1)

    def size_of(self, batches: range) -> int:
        """Logical bytes of consecutive batches."""
        return self.logical_positions[batches.stop] - self.logical_positions[batches.start]

    def limited(self, batches: range, max_bytes: int) -> range:
        """The leading batches that fit into a logical size, but at least one."""
        limit = self.logical_positions[batches.start] + max_bytes
        return batches[: max(1, bisect_left(self.logical_positions, limit + 1) - 1 - batches.start)]

    def read(self, batches: range) -> list[RecordBatch]:
        """Reads placeholders and control batches.

        Raises:
            CorruptRecordError: The file is damaged.
        """
        start, end = self._positions[batches.start], self._positions[batches.stop]
        found = list(iter_batches(self.segment.log_file.read_now(start, end - start)))
        if len(found) != len(batches):
            raise CorruptRecordError(f"{self.segment.log_file.path} is corrupt after {start}")
        for batch in found:
            validate_crc(batch)
        return list(map(self._fillers.get, batches, found)) if self._fillers else found

    def __contains__(self, wanted: Coordinates) -> bool:
        is_latest = self._latest_by_writer.get(wanted.file.broker_id) == wanted
        return is_latest or self.find(wanted) is not None

    def find(self, wanted: Coordinates) -> RecordBatch | None:
        """The placeholder with these coordinates. Takes constant time for a commit that arrives in order."""
        latest = self._latest_by_writer.get(wanted.file.broker_id)
        if latest is None or wanted > latest:
            return None
        digest, end = _digest(wanted), len(self._digests)
        while (start := self._digests.rfind(digest, 0, end)) >= 0:
            # A match may be a collision or straddle two digests.
            number, end = start // _DIGEST_BYTES, start + _DIGEST_BYTES - 1
            if self.files[number] == wanted.file:
                (batch,) = self.read(range(number, number + 1))
                if coordinates_of(batch) == wanted:
                    return batch
        return None


def _digest(stored: Coordinates) -> bytes:
    return (hash(stored) & 0xFFFF_FFFF).to_bytes(_DIGEST_BYTES)
