"""One part of a partition's local index of its remote segments, which consists of four files.

The *remote log index* (`log`) has a fixed-size *entry* for each chunk of a segment. An offset index
and a time index help to search it. The segments file has a *record* for each segment, with its
metadata; a record's *head* is the record without that metadata.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Self

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.indexes.entry_index import MAX_RELATIVE
from aquifer_core.formats.indexes.offset_index import OffsetIndex
from aquifer_core.formats.indexes.remote_log_index import (
    REMOTE_LOG_INDEX_ENTRY_BYTES,
    RemoteLogIndexEntry,
    decode_entries,
    encode_remote_offset_index,
    encode_remote_time_index,
)
from aquifer_core.formats.indexes.time_index import TimeIndex
from aquifer_core.formats.log_dir.segment_files import (
    REMOTE_LOG_INDEX_SUFFIX,
    REMOTE_OFFSET_INDEX_SUFFIX,
    REMOTE_SEGMENTS_SUFFIX,
    REMOTE_TIME_INDEX_SUFFIX,
    segment_file_name,
)
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.adapters.remote_index.index_entries import (
    clipped,
    first_reaching,
    sound_entries,
    sound_records,
)
from aquifer_manager.adapters.remote_index.segment_records import (
    RecordHead,
    decode_record,
    encode_record,
    record_heads,
)
from aquifer_manager.domain.remote_index.ports import CoveredSegment

_NO_TIMESTAMP: Final = -1


class IndexFile:
    """Four files of one base offset, named by the first offset that they cover. Every method blocks.

    `_log`, `_offsets`, `_times` and `_segments` are their paths.

    Attributes:
        base_offset: first offset covered.
        last_offset: last offset covered, inclusive; below the base offset while there is none.
        size_bytes: size of the remote log index.
        first_timestamp_ms: first timestamp of the first chunk.
        max_timestamp_ms: highest timestamp of all chunks; -1 when unknown.
        last_transactional_offset: end of the last segment that may have aborted transactions; -1 if
            none.
    """

    __slots__ = (
        "_directory",
        "_first_offsets",
        "_index_ends",
        "_indexed_offset",
        "_positions",
        "base_offset",
        "first_timestamp_ms",
        "last_offset",
        "last_transactional_offset",
        "max_timestamp_ms",
        "size_bytes",
    )

    def __init__(self, directory: Path, base_offset: int) -> None:
        """Describes an empty file without any I/O. `load` and `recover` open an existing one."""
        self._directory = directory
        # For each segment: its first offset, where its entries end in the remote log index, and
        # where its record starts in the segments file. `_positions` also has that file's end.
        self._first_offsets = array("q")
        self._index_ends = array("q")
        self._positions = array("q", [0])
        self.base_offset = base_offset
        self.last_offset = base_offset - 1
        self.size_bytes = 0
        self.first_timestamp_ms = _NO_TIMESTAMP
        self.max_timestamp_ms = _NO_TIMESTAMP
        self.last_transactional_offset = -1
        # The highest first offset of any chunk. The offset index continues after it.
        self._indexed_offset = base_offset - 1

    @classmethod
    def load(cls, directory: Path, base_offset: int) -> Self:
        """Loads a closed file; its content is verified on use.

        Raises:
            CorruptIndexError: a file is missing or corrupt.
        """
        file = cls(directory, base_offset)
        for head in file._all_records(file._read(file._segments)):
            file._note_segment(head)
        first_entry = next(
            decode_entries(file._read(file._log, 0, REMOTE_LOG_INDEX_ENTRY_BYTES)), None
        )
        last_time = TimeIndex(file._read(file._times), base_offset).last_entry
        if file._log.stat().st_size < file.size_bytes:
            raise CorruptIndexError(f"{file._log.name}: entries are missing")
        if first_entry is not None:
            _position, entry = first_entry
            file.first_timestamp_ms = entry.first_timestamp_ms
        file.max_timestamp_ms = last_time.timestamp_ms
        return file

    @classmethod
    def recover(cls, directory: Path, base_offset: int, *, below: int | None = None) -> Self:
        """Opens the active file, truncates it after its last intact segment, and rebuilds its indexes.

        Args:
            base_offset: The offset in the file names.
            below: Segments that reach this offset are removed as well.

        Raises:
            CorruptIndexError: No valid segment remains.
            OSError: A file cannot be read or written.
        """
        file = cls(directory, base_offset)
        records, log = file._read(file._segments), file._read(file._log)
        entries, intact_bytes = sound_entries(log)
        kept: list[RecordHead] = []
        for head in sound_records(records):
            if head.index_end > intact_bytes:
                break  # Some of this segment's entries are damaged or missing.
            if below is not None and head.last_offset >= below:
                break
            kept.append(head)
        if not kept:
            raise CorruptIndexError(f"{file._segments.name}: no segment is left")
        for head in kept:
            file._note_segment(head)
        kept_entries = entries[: file.size_bytes // REMOTE_LOG_INDEX_ENTRY_BYTES]
        file._rewrite(kept_entries, log, records, kept)
        return file

    def append(
        self,
        metadata: RemoteLogSegmentMetadata,
        entries: Sequence[RemoteLogIndexEntry],
        *,
        last_offset: int,
    ) -> None:
        """Appends the chunks of the next segment. Recovery truncates a partial append.

        Args:
            entries: the segment's chunks, without those that end at or before `self.last_offset`.
            last_offset: last offset that the segment serves.

        Raises:
            OSError: the write failed; `recover` truncates the partial data.
        """
        positioned, encoded = [], bytearray()
        for entry in entries:
            positioned.append((self.size_bytes + len(encoded), entry))
            encoded += entry.encode()
        offsets = encode_remote_offset_index(
            positioned, self.base_offset, after_offset=self._indexed_offset
        )
        times = encode_remote_time_index(
            clipped(entries, last_offset), self.base_offset, largest_ms=self.max_timestamp_ms
        )
        index_end = self.size_bytes + len(encoded)
        record = encode_record(
            metadata,
            first_offset=self.last_offset + 1,
            last_offset=last_offset,
            index_end=index_end,
        )
        # The segment's record is written last, because `recover` discards entries without one.
        for path, data in (
            (self._log, encoded),
            (self._offsets, offsets),
            (self._times, times),
            (self._segments, record),
        ):
            with path.open("ab") as stream:
                stream.write(data)
        self._note_entries(entries)
        # The positions in `head` are relative to `record`, and are moved to its place in the file.
        [head] = record_heads(record)
        position = self._positions[-1]
        self._note_segment(head._replace(position=position, next_position=position + len(record)))

    def takes(self, entries: Sequence[RemoteLogIndexEntry], last_offset: int) -> bool:
        """Whether the offsets of further chunks fit relative to the base offset."""
        highest = max([last_offset, *(entry.last_offset for entry in entries)])
        return highest - self.base_offset <= MAX_RELATIVE

    def delete(self) -> None:
        """Deletes the four files. Idempotent.

        The segments file goes first, because the other three are ignored without it.
        """
        for path in (
            self._segments,
            self._times,
            self._offsets,
            self._log,
        ):
            path.unlink(missing_ok=True)

    def find_by_offset(self, offset: int) -> CoveredSegment | None:
        covered = next(
            self._segments_from_number(bisect_right(self._first_offsets, offset) - 1), None
        )
        return covered if covered is not None and offset <= covered.last_offset else None

    def find_by_timestamp(self, timestamp_ms: int, min_offset: int) -> CoveredSegment | None:
        """Returns the first segment with a chunk that reaches both `timestamp_ms` and `min_offset`.

        The time index and the offset index give the position from which the entries are scanned.
        """
        times = TimeIndex(self._read(self._times), self.base_offset)
        offsets = OffsetIndex(self._read(self._offsets), self.base_offset)
        from_offset = max(times.lookup(timestamp_ms - 1).offset, min_offset)
        log = self._read(self._log)[: self.size_bytes]
        start = first_reaching(log, offsets.lookup(from_offset).position, from_offset)
        for position, entry in decode_entries(log, start):
            if entry.last_timestamp_ms >= timestamp_ms and entry.last_offset >= min_offset:
                segment_number = bisect_right(self._index_ends, position)
                covered = next(self._segments_from_number(segment_number), None)
                # A chunk may extend beyond the offsets that its segment serves.
                if covered is not None and covered.last_offset >= min_offset:
                    return covered
        return None

    def next_with_transactions(self, offset: int) -> CoveredSegment | None:
        """Returns the first segment that reaches `offset` and may have aborted transactions."""
        number = max(bisect_right(self._first_offsets, offset) - 1, 0)
        start = self._positions[number]
        data = self._read(self._segments, start, self._positions[-1] - start)
        for head in self._all_records(data):
            if head.last_offset >= offset and head.may_have_transactions:
                return _covered(data, head)
        return None

    def segments_from(self, offset: int) -> Iterator[CoveredSegment]:
        """Segments from the one that covers an offset on, read one by one.

        Raises:
            CorruptIndexError: the file is corrupt.
        """
        return self._segments_from_number(bisect_right(self._first_offsets, offset) - 1)

    def _segments_from_number(self, number: int) -> Iterator[CoveredSegment]:
        """Yields the segments from the one at index `number` in this file; none if that is negative."""
        if number < 0:
            return
        for index in range(number, len(self._first_offsets)):
            start = self._positions[index]
            data = self._read(self._segments, start, self._positions[index + 1] - start)
            for head in self._all_records(data):
                yield _covered(data, head)

    @property
    def _log(self) -> Path:
        return self._directory / segment_file_name(self.base_offset, REMOTE_LOG_INDEX_SUFFIX)

    @property
    def _offsets(self) -> Path:
        return self._directory / segment_file_name(self.base_offset, REMOTE_OFFSET_INDEX_SUFFIX)

    @property
    def _times(self) -> Path:
        return self._directory / segment_file_name(self.base_offset, REMOTE_TIME_INDEX_SUFFIX)

    @property
    def _segments(self) -> Path:
        return self._directory / segment_file_name(self.base_offset, REMOTE_SEGMENTS_SUFFIX)

    def _all_records(self, data: bytes) -> Iterator[RecordHead]:
        """Yields the heads of the records in `data`, and raises if it is empty or ends inside one."""
        end = 0
        for head in record_heads(data):
            yield head
            end = head.next_position
        if not end or end != len(data):
            raise CorruptIndexError(f"{self._segments.name} is damaged at position {end}")

    def _rewrite(
        self,
        chunks: Sequence[tuple[int, RemoteLogIndexEntry]],
        log: bytes,
        records: bytes,
        kept: Sequence[RecordHead],
    ) -> None:
        """Rewrites the four files so that they hold only the segments of `kept`.

        `chunks` are those segments' entries, each with its position. `log` and `records` are the
        old contents of the remote log index and of the segments file.
        """
        entries = [entry for _, entry in chunks]
        # A chunk may overlap the next segment, but the offsets in the time index must not decrease.
        clipped_entries, start = [], 0
        for head in kept:
            end = head.index_end // REMOTE_LOG_INDEX_ENTRY_BYTES
            clipped_entries += clipped(entries[start:end], head.last_offset)
            start = end
        self._note_entries(entries)
        self._segments.write_bytes(b"")  # no segment counts until all files are rewritten
        self._log.write_bytes(log[: self.size_bytes])
        self._offsets.write_bytes(encode_remote_offset_index(chunks, self.base_offset))
        self._times.write_bytes(encode_remote_time_index(clipped_entries, self.base_offset))
        self._segments.write_bytes(records[: kept[-1].next_position])

    def _note_segment(self, head: RecordHead) -> None:
        """Adds a segment's record to the state in memory."""
        self._first_offsets.append(head.first_offset)
        self._index_ends.append(head.index_end)
        self._positions.append(head.next_position)
        self.last_offset = head.last_offset
        self.size_bytes = head.index_end
        if head.may_have_transactions:
            self.last_transactional_offset = head.last_offset

    def _note_entries(self, entries: Sequence[RemoteLogIndexEntry]) -> None:
        if self.first_timestamp_ms == _NO_TIMESTAMP and entries:
            self.first_timestamp_ms = entries[0].first_timestamp_ms
        for entry in entries:
            self.max_timestamp_ms = max(self.max_timestamp_ms, entry.last_timestamp_ms)
            self._indexed_offset = max(self._indexed_offset, entry.first_offset)

    def _read(self, path: Path, position: int = 0, max_bytes: int = -1) -> bytes:
        try:
            with path.open("rb") as stream:
                stream.seek(position)
                return stream.read(max_bytes)
        except FileNotFoundError as error:
            raise CorruptIndexError(f"{path.name} is missing") from error


def _covered(data: bytes, head: RecordHead) -> CoveredSegment:
    return CoveredSegment(decode_record(data, head), head.first_offset, head.last_offset)
