"""A segment of placeholders and control batches, with a summary that is rebuilt from its file."""

from typing import Final

import structlog
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    TimestampType,
    iter_batches,
    validate_crc,
)
from aquifer_core.journal.placeholder import Coordinates, coordinates_of, is_placeholder

from aquifer_broker.log.diskless.batches import PLACE, WalBatches
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.values import AppendedBatch

logger = structlog.get_logger(__name__)

# Far larger than a placeholder or control batch.
_WINDOW_BYTES: Final = 4096


class DisklessSegment(WalBatches):
    """The in-memory summary of a segment of placeholders, which serves reads without the file.

    A truncation replaces the summary.
    """

    def __init__(self, segment: LogSegment, started_ms: int) -> None:
        super().__init__(segment.base_offset, started_ms)
        self.segment = segment
        self._file_bytes = 0
        # For each broker that wrote WAL files, the highest coordinates in this segment.
        self._latest_by_writer: dict[int, Coordinates] = {}

    @classmethod
    def scan(cls, segment: LogSegment, started_ms: int) -> DisklessSegment:
        """Returns a summary of the leading placeholders and control batches of a segment. Blocks.

        The scan stops at the first batch with inline records, or at corruption. `is_complete` is
        then False.
        """
        summary = cls(segment, started_ms)
        window_start = -1
        try:
            # `_file_bytes` is how much of the file the summary covers. Read window by window, until
            # the file ends or a window adds nothing because it has no whole batch.
            while window_start < summary._file_bytes < segment.size_bytes:
                window_start = summary._file_bytes
                for batch in iter_batches(segment.log_file.read_now(window_start, _WINDOW_BYTES)):
                    if is_placeholder(batch):
                        # The caller takes `newest_epoch >= 0` to mean that the segment has
                        # placeholders. Set it before the CRC check, so that a corrupt one counts.
                        summary.newest_epoch = max(summary.newest_epoch, 0)
                    elif not batch.is_control:
                        return summary
                    validate_crc(batch)
                    if batch.is_control:
                        summary.add_marker(batch)
                    else:
                        summary.add_placeholder(
                            AppendedBatch.of(batch),
                            coordinates_of(batch),
                            batch.partition_leader_epoch,
                            is_stamped=batch.timestamp_type is TimestampType.LOG_APPEND_TIME,
                        )
        except CorruptRecordError as error:
            logger.error("segment_corrupt", path=str(segment.log_file.path), error=str(error))
        return summary

    @property
    def is_complete(self) -> bool:
        """Whether the summary covers the whole file.

        It does not if the file continues with inline records or is corrupt.
        """
        return self._file_bytes == self.segment.size_bytes

    @property
    def extra_bytes(self) -> int:
        """Logical size minus file size."""
        return self.logical_positions[-1] - self._file_bytes

    def check(self) -> None:
        if not self.is_complete:
            raise CorruptRecordError(
                f"{self.segment.log_file.path} is corrupt at position {self._file_bytes};"
                " move the leadership and replace this replica"
            )

    def add_placeholder(
        self, appended: AppendedBatch, stored: Coordinates, leader_epoch: int, *, is_stamped: bool
    ) -> None:
        """Records the next batch of the file, which is a placeholder.

        Args:
            stored: Where the real batch is in a WAL file.
            is_stamped: Whether the batch has the log's append time (LogAppendTime).
        """
        base_offset, last_offset, file_bytes, max_timestamp_ms = appended
        file, position, size_bytes, crc = stored
        place = PLACE.pack(position, crc, last_offset - base_offset, leader_epoch, is_stamped)
        self.add_stored(last_offset + 1, max_timestamp_ms, size_bytes, file, place)
        self._file_bytes += file_bytes
        latest = self._latest_by_writer.get(file.broker_id)
        if latest is None or stored > latest:
            self._latest_by_writer[file.broker_id] = stored

    def add_marker(self, batch: RecordBatch) -> None:
        """Records the next batch of the file, which is a control batch."""
        self.add_control(batch)
        self._file_bytes += batch.size_bytes

    def find(self, wanted: Coordinates) -> int | None:
        """Returns the number of the batch with these coordinates, or None.

        The usual case is a new batch, which needs no search: its coordinates are higher than all
        that this segment has from the broker that wrote its WAL file.
        """
        latest = self._latest_by_writer.get(wanted.file.broker_id)
        return None if latest is None or wanted > latest else self.search(wanted)
