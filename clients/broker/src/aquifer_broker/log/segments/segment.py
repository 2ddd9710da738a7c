"""A log segment: the `.log` file and its offset, time and transaction indexes."""

import os
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from aquifer_core.errors import CorruptIndexError, CorruptRecordError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.indexes import offset_index, time_index
from aquifer_core.formats.indexes.offset_index import OFFSET_INDEX_ENTRY_BYTES, OffsetIndex
from aquifer_core.formats.indexes.time_index import TIME_INDEX_ENTRY_BYTES, TimeIndex
from aquifer_core.formats.log_dir import segment_files
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import fsync_path
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.segments.batch_scan import (
    BatchLocation,
    find_batch,
    last_empty_batch,
    next_batch,
)
from aquifer_broker.log.segments.index_file import IndexFile
from aquifer_broker.log.segments.log_file import LogFile
from aquifer_broker.log.segments.recent_batches import RecentBatches
from aquifer_broker.log.segments.transaction_index_file import TransactionIndexFile
from aquifer_broker.log.values import AppendedBatch

_MAX_RELATIVE_OFFSET: Final = 2**31 - 1
_MAX_SEGMENT_BYTES: Final = 2**31 - 1


class LogSegment:
    """A segment; only the last one of a log grows.

    Attributes:
        base_offset: First offset, inclusive; names the files.
        max_timestamp_ms: Largest timestamp; -1 when no record has one.
        offset_of_max_timestamp: Last offset of the batch that holds it.
        first_timestamp_ms: Largest timestamp of the first batch, which rolling by time refers to; None when empty.
        created_ms: When the segment was made or loaded.
    """

    __slots__ = (
        "_bytes_since_index_entry",
        "_index_interval_bytes",
        "_max_index_bytes",
        "_recent",
        "_roll_jitter_ms",
        "base_offset",
        "created_ms",
        "first_timestamp_ms",
        "log_file",
        "max_timestamp_ms",
        "offset_index_file",
        "offset_of_max_timestamp",
        "time_index_file",
        "transaction_index",
    )

    def __init__(
        self, directory: Path, base_offset: int, config: LogConfig, *, now_ms: int, create: bool
    ) -> None:
        """Refers to the existing files of a segment or, with `create`, makes empty ones.

        Raises:
            OSError: A file is missing or cannot be made.
        """

        def path(suffix: str) -> Path:
            return directory / segment_files.segment_file_name(base_offset, suffix)

        if create:
            path(segment_files.TRANSACTION_INDEX_SUFFIX).unlink(missing_ok=True)
        self.base_offset = base_offset
        # Start with the steps that keep no file open, so that a failure leaks no descriptor.
        self.offset_index_file = IndexFile(
            path(segment_files.OFFSET_INDEX_SUFFIX), OFFSET_INDEX_ENTRY_BYTES, create=create
        )
        self.time_index_file = IndexFile(
            path(segment_files.TIME_INDEX_SUFFIX), TIME_INDEX_ENTRY_BYTES, create=create
        )
        self.log_file = LogFile(path(segment_files.LOG_SUFFIX), create=create)
        self.transaction_index = TransactionIndexFile(path(segment_files.TRANSACTION_INDEX_SUFFIX))
        self.max_timestamp_ms = -1
        self.offset_of_max_timestamp = base_offset
        self.first_timestamp_ms: int | None = None
        self.created_ms = now_ms
        self._bytes_since_index_entry = 0
        # The positions of the last appended batches, which spare a read near the end a search.
        self._recent: RecentBatches | None = None
        self._roll_jitter_ms = random.randint(0, min(config.segment_jitter_ms, config.segment_ms))
        self.update_config(config)

    @property
    def size_bytes(self) -> int:
        """Bytes of the `.log` file."""
        return self.log_file.size_bytes

    @property
    def largest_timestamp_ms(self) -> int:
        """Largest record timestamp; the file's modification time when no record has one."""
        if self.max_timestamp_ms >= 0:
            return self.max_timestamp_ms
        return self.last_modified_ms

    @property
    def last_modified_ms(self) -> int:
        return os.stat(self.log_file.path).st_mtime_ns // 1_000_000

    @property
    def offset_index(self) -> OffsetIndex:
        """Reader over the offset index as it is now."""
        return OffsetIndex(self.offset_index_file.data, self.base_offset)

    @property
    def time_index(self) -> TimeIndex:
        """Reader over the time index as it is now."""
        return TimeIndex(self.time_index_file.data, self.base_offset)

    def update_config(self, config: LogConfig) -> None:
        """Applies the index settings."""
        self._index_interval_bytes = config.index_interval_bytes
        self._max_index_bytes = config.segment_index_bytes

    def must_roll(
        self,
        config: LogConfig,
        *,
        added_bytes: int,
        max_timestamp_ms: int,
        last_offset: int,
        now_ms: int,
    ) -> bool:
        """Whether an append has to go into a new segment (Kafka's `LogSegment.shouldRoll`).

        It has to if `last_offset` does not fit the indexes, or if the segment is not empty and is
        too large, too old or has a full index. `added_bytes`, `max_timestamp_ms` and `last_offset`
        describe the append.
        """
        if not 0 <= last_offset - self.base_offset <= _MAX_RELATIVE_OFFSET:
            return True
        size = self.log_file.size_bytes
        if not size:
            return False
        return (
            size > min(config.segment_bytes, _MAX_SEGMENT_BYTES) - added_bytes
            or self._time_waited_ms(max_timestamp_ms, now_ms)
            > config.segment_ms - self._roll_jitter_ms
            or self._index_is_full()
        )

    def roll_after_ms(self, config: LogConfig) -> int:
        """The time after which `must_roll` holds by age."""
        started_ms = self.created_ms if self.first_timestamp_ms is None else self.first_timestamp_ms
        return started_ms + config.segment_ms - self._roll_jitter_ms

    def append(
        self, pieces: Sequence[Buffer], batches: Sequence[AppendedBatch], size_bytes: int
    ) -> None:
        """Writes batches and indexes them by Kafka's rule.

        Raises:
            OSError: Nothing was appended.
        """
        position = self.log_file.append(pieces, size_bytes)
        for batch in batches:
            self.index_batch(batch, position)
            if self._recent is None:
                self._recent = RecentBatches(batch, position)
            position += batch.size_bytes
            self._recent.add(batch.last_offset, position)

    def index_batch(self, batch: AppendedBatch, position: int) -> None:
        """Updates the timestamps for the batch at `position`, and adds index entries if they are due.

        They are due once more than `index.interval.bytes` have been written since the last entry.
        """
        if self.first_timestamp_ms is None and batch.max_timestamp_ms >= 0:
            self.first_timestamp_ms = batch.max_timestamp_ms
        if batch.max_timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms = batch.max_timestamp_ms
            self.offset_of_max_timestamp = batch.last_offset
        if self._bytes_since_index_entry > self._index_interval_bytes:
            self.offset_index_file.append(
                offset_index.encode_entry(batch.last_offset - self.base_offset, position)
            )
            self._append_time_entry()
            self._bytes_since_index_entry = 0
        self._bytes_since_index_entry += batch.size_bytes

    def prepare_end(self) -> bool:
        """Writes the final index entries and returns whether any index changed. Appends remain possible."""
        self._append_time_entry()
        changed = self.offset_index_file.save()
        return self.time_index_file.save() or changed

    def finish(self) -> bool:
        """Closes the segment for appends and completes its indexes; returns whether that changed a file."""
        changed, self._recent = self.prepare_end(), None
        self.offset_index_file.finish()
        self.time_index_file.finish()
        return changed

    def start_growing(self) -> None:
        """Makes the segment the active one.

        Raises:
            CorruptRecordError: The file does not start with a batch.
        """
        first = next_batch(self.log_file, 0)
        if first is not None and first.max_timestamp_ms >= 0:
            self.first_timestamp_ms = first.max_timestamp_ms
        self.offset_index_file.start_growing()
        self.time_index_file.start_growing()

    def find(self, offset: int) -> BatchLocation | None:
        """The first batch whose last offset is at or after an offset; None past the last batch."""
        if self._recent is not None and (position := self._recent.position_of(offset)) is not None:
            return next_batch(self.log_file, position)
        return find_batch(self.log_file, self.offset_index.lookup(offset).position, offset)

    def recent_range(self, offset: int) -> tuple[int, int] | None:
        """The start and end of the batch that `find` returns, if that is known without reading."""
        return None if self._recent is None else self._recent.range_of(offset)

    def position_of(self, offset: int) -> int:
        """Where the batch that `find` returns begins; the size of the file past the last batch."""
        if self._recent is not None and (position := self._recent.position_of(offset)) is not None:
            return position
        location = self.find(offset)
        return self.size_bytes if location is None else location.position

    def without_partial_batch(self, position: int, size: int) -> int:
        """The size of the whole batches in a range, where that is known without reading it; otherwise `size`."""
        end = 0 if self._recent is None else self._recent.boundary_below(position + size)
        return end - position if end > position else size

    def find_records(self, offset: int, bound: int) -> BatchLocation | None:
        """Returns the first batch with records from `offset` up to `bound`.

        Compaction can leave batches without records. If the range has only such empty batches, the
        last of them is returned. If the range has no batch at all, the result is None.
        """
        location = self.find(offset)
        if location is None or location.last_offset >= bound:
            return None
        if not location.is_empty:
            return location
        last_empty = last_empty_batch(self.log_file, location, bound)
        following = next_batch(self.log_file, last_empty.end_position)
        if following is None or following.last_offset >= bound:
            return last_empty
        return following

    def read_upper_bound(self, position: int, size: int, segment_end_offset: int) -> int:
        """Returns an offset above all records in a read of `size` bytes at `position`.

        It limits the search for aborted transactions, as in Kafka's RemoteLogManager.
        """
        bound = self.offset_index.fetch_upper_bound_offset(position, size)
        return segment_end_offset if bound is None else bound

    def load_state(self) -> None:
        """Derives the in-memory state from the indexes.

        Raises:
            CorruptIndexError: An index is missing or invalid; recovery rebuilds it.
        """
        if not (exists(self.offset_index_file.path) and exists(self.time_index_file.path)):
            raise CorruptIndexError(f"an index of segment {self.base_offset} is missing")
        offset_entries, time_entries = self.offset_index, self.time_index
        offset_entries.sanity_check()
        time_entries.sanity_check()
        self.transaction_index.sanity_check(self.base_offset)
        if offset_entries.last_entry.position > self.size_bytes:
            raise CorruptIndexError(f"the index of segment {self.base_offset} points past its log")
        self.max_timestamp_ms, self.offset_of_max_timestamp = time_entries.last_entry
        self._bytes_since_index_entry = self.size_bytes - offset_entries.last_entry.position

    def next_offset(self) -> int:
        """Offset after the last batch; the base offset when the segment is empty.

        Raises:
            CorruptRecordError: The file does not end with a batch.
        """
        last = self.base_offset - 1
        position = self.offset_index.last_entry.position
        while (location := next_batch(self.log_file, position)) is not None:
            last, position = location.last_offset, location.end_position
        if position < self.size_bytes:
            raise CorruptRecordError(f"{self.log_file.path.name}: incomplete batch at {position}")
        return last + 1

    def truncate(self, offset: int) -> int:
        """Drops the batch that holds `offset` and all later ones, and returns the bytes dropped."""
        location = self.find(offset)
        self._recent = None
        dropped = 0 if location is None else self.size_bytes - location.position
        self.offset_index_file.truncate(self.offset_index.truncated_size_bytes(offset))
        self.time_index_file.truncate(self.time_index.truncated_size_bytes(offset))
        self.transaction_index.truncate(offset)
        if location is not None:
            self.log_file.truncate(location.position)
        self.max_timestamp_ms, self.offset_of_max_timestamp = self.time_index.last_entry
        self._bytes_since_index_entry = self.size_bytes - self.offset_index.last_entry.position
        if not self.size_bytes:
            self.first_timestamp_ms = None
            self._bytes_since_index_entry = 0
        self._rescan_timestamps()
        return dropped

    def reset_indexes(self) -> None:
        """Empties everything that recovery rebuilds from the `.log` file."""
        for file in (self.offset_index_file, self.time_index_file):
            file.close()
            file.path.write_bytes(b"")
            file.start_growing()
        self.transaction_index.reset()
        self._recent = None
        self.max_timestamp_ms, self.offset_of_max_timestamp = -1, self.base_offset
        self.first_timestamp_ms = None
        self._bytes_since_index_entry = 0

    def parts(self) -> list[LogFile | IndexFile | TransactionIndexFile]:
        """The `.log` file, then the indexes."""
        return [self.log_file, self.offset_index_file, self.time_index_file, self.transaction_index]

    def files(self) -> list[Path]:
        """The path of every file that may exist."""
        return [part.path for part in self.parts()]

    def save_indexes(self) -> None:
        """Writes index entries that are only in memory, without fsync."""
        self.offset_index_file.save()
        self.time_index_file.save()

    def fsync_indexes(self) -> None:
        """Makes the index files durable. Blocks."""
        for path in self.files()[1:]:
            fsync_path(path)

    def mark_deleted(self) -> list[Path]:
        """Renames the files to `.deleted`; open readers continue. Returns the new paths."""
        self.save_indexes()
        moved = []
        for part in self.parts():
            new_path = part.path.with_name(part.path.name + segment_files.DELETED_SUFFIX)
            if exists(part.path):
                part.path.rename(new_path)
                moved.append(new_path)
            part.path = new_path
        return moved

    def close(self) -> None:
        """Saves the indexes and releases descriptors; they are reopened on demand."""
        self.offset_index_file.close()
        self.time_index_file.close()
        self.log_file.close()

    def release(self) -> None:
        """Releases descriptors without saving anything."""
        self.offset_index_file.release()
        self.time_index_file.release()
        self.log_file.close()

    def _append_time_entry(self) -> None:
        """Adds a time index entry if the largest timestamp has risen since the last entry."""
        if self.max_timestamp_ms > self.time_index.last_entry.timestamp_ms:
            self.time_index_file.append(
                time_index.encode_entry(
                    self.max_timestamp_ms, self.offset_of_max_timestamp - self.base_offset
                )
            )

    def _rescan_timestamps(self) -> None:
        """Scans the batches after the last time index entry for a larger timestamp."""
        position = self.offset_index.lookup(self.offset_of_max_timestamp).position
        while (location := next_batch(self.log_file, position)) is not None:
            if location.max_timestamp_ms > self.max_timestamp_ms:
                self.max_timestamp_ms = location.max_timestamp_ms
                self.offset_of_max_timestamp = location.last_offset
            position = location.end_position

    def _time_waited_ms(self, max_timestamp_ms: int, now_ms: int) -> int:
        if self.first_timestamp_ms is not None and max_timestamp_ms >= 0:
            return max_timestamp_ms - self.first_timestamp_ms
        return now_ms - self.created_ms

    def _index_is_full(self) -> bool:
        """Whether an index has reached `segment.index.bytes`.

        As in Kafka, the time index keeps room for its final entry.
        """
        return (
            self.offset_index_file.size_bytes + OFFSET_INDEX_ENTRY_BYTES > self._max_index_bytes
            or self.time_index_file.size_bytes + 2 * TIME_INDEX_ENTRY_BYTES > self._max_index_bytes
        )
