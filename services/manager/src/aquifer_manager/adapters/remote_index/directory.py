"""A partition's remote index: files on the local disk that map offsets and times to remote segments.

The index has one entry for each chunk of a segment, and is split into files by base offset.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Self

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.indexes.remote_log_index import (
    REMOTE_LOG_INDEX_ENTRY_BYTES,
    RemoteLogIndexEntry,
)
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import (
    format_leader_epochs,
    parse_leader_epochs,
)
from aquifer_core.formats.log_dir.segment_files import (
    LEADER_EPOCH_CHECKPOINT_NAME,
    REMOTE_SEGMENTS_SUFFIX,
    parse_base_offset,
)
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.process.paths import is_dir

from aquifer_manager.adapters.remote_index.index_file import IndexFile
from aquifer_manager.domain.remote_index.ports import CoveredSegment

_MAX_FILE_BYTES: Final = 0x7FFFFFFF


class IndexDirectory:
    """Implements `RemoteIndex`. Blocking and not thread-safe.

    A new file begins at `rotate_bytes`, or with a segment whose records are `rotate_ms` newer than
    the file's first record. Record timestamps are used instead of the clock, so that an index which
    is rebuilt years later has the same files. Nothing is flushed, because CRCs reveal the damage
    from a power cut, and the index is then rebuilt.
    """

    def __init__(self, path: Path, *, rotate_bytes: int, rotate_ms: int) -> None:
        """Creates an empty index. Its files are created on the first write."""
        self._path = path
        self._rotate_bytes = min(rotate_bytes, _MAX_FILE_BYTES)
        self._rotate_ms = rotate_ms
        self._files: list[IndexFile] = []
        self.lineage: tuple[LeaderEpochEntry, ...] = ()

    @classmethod
    def open(cls, path: Path, *, rotate_bytes: int, rotate_ms: int) -> Self:
        """Opens the existing index files, and repairs the last one after a crash.

        Raises:
            CorruptIndexError: The index is corrupt and must be deleted.
            OSError: The index cannot be read.
        """
        index = cls(path, rotate_bytes=rotate_bytes, rotate_ms=rotate_ms)
        bases = _bases(path)
        last = None
        while last is None and bases:
            base = bases.pop()
            try:
                last = IndexFile.recover(path, base)
            except CorruptIndexError:
                # No segment of this file is intact, so the file before it becomes the last.
                IndexFile(path, base).delete()
        if last is not None:
            index._files = [*(IndexFile.load(path, base) for base in bases), last]
            index.lineage = _read_lineage(path)
        return index

    @property
    def start_offset(self) -> int | None:
        """The first offset from which the files reach the end without a gap; None if there are none."""
        start = None
        for file in reversed(self._files):
            if start is not None and file.last_offset + 1 != start:
                break
            start = file.base_offset
        return start

    @property
    def end_offset(self) -> int:
        return self._files[-1].last_offset if self._files else -1

    def set_lineage(self, lineage: Sequence[LeaderEpochEntry]) -> None:
        self._path.mkdir(parents=True, exist_ok=True)
        checkpoint = self._path / LEADER_EPOCH_CHECKPOINT_NAME
        partial = checkpoint.with_name(f"{checkpoint.name}.tmp")
        partial.write_bytes(format_leader_epochs(lineage))
        partial.replace(checkpoint)
        self.lineage = tuple(lineage)

    def append(
        self,
        metadata: RemoteLogSegmentMetadata,
        entries: Sequence[RemoteLogIndexEntry],
        first_offset: int,
        last_offset: int,
    ) -> None:
        """Appends the chunks of a segment that serves `first_offset` to `last_offset`, in order.

        A new file begins after a gap in the offsets, and if the last file would exceed its limit of
        relative offsets, size or time. After an `OSError`, open the directory again.
        """
        chunks = [
            entry
            for entry in entries
            if entry.last_offset >= first_offset and entry.first_offset <= last_offset
        ]
        file = self._files[-1] if self._files else None
        if (
            file is None
            or file.last_offset + 1 != first_offset
            or not file.takes(chunks, last_offset)
            or file.size_bytes + len(chunks) * REMOTE_LOG_INDEX_ENTRY_BYTES > self._rotate_bytes
            or self._exceeds_time_span(file, chunks[0].first_timestamp_ms if chunks else -1)
        ):
            self._path.mkdir(parents=True, exist_ok=True)
            file = IndexFile(self._path, first_offset)
            file.delete()  # `append` would otherwise extend any leftover files of this name.
            file.append(metadata, chunks, last_offset=last_offset)
            self._files.append(file)
        else:
            file.append(metadata, chunks, last_offset=last_offset)

    def cut(self, offset: int) -> None:
        """Removes the segments that reach `offset` or lie beyond it."""
        while self._files and self._files[-1].base_offset >= offset:
            self._files.pop().delete()
        if self._files and self._files[-1].last_offset >= offset:
            base_offset = self._files.pop().base_offset
            try:
                self._files.append(IndexFile.recover(self._path, base_offset, below=offset))
            except CorruptIndexError:
                # None of the file's segments remains.
                IndexFile(self._path, base_offset).delete()

    def clean(self, log_start_offset: int) -> None:
        while self._files and self._files[0].last_offset < log_start_offset:
            self._files.pop(0).delete()

    def find_by_offset(self, offset: int) -> CoveredSegment | None:
        number = bisect_right(self._files, offset, key=lambda file: file.base_offset) - 1
        return self._files[number].find_by_offset(offset) if number >= 0 else None

    def segments_from(self, offset: int) -> Iterator[CoveredSegment]:
        number = bisect_right(self._files, offset, key=lambda file: file.base_offset) - 1
        if number >= 0:
            for file in self._files[number:]:
                yield from file.segments_from(max(offset, file.base_offset))

    @property
    def last_transactional_offset(self) -> int:
        return max((file.last_transactional_offset for file in self._files), default=-1)

    def find_by_timestamp(self, timestamp_ms: int, min_offset: int) -> CoveredSegment | None:
        for file in self._files:
            if file.last_offset >= min_offset and file.max_timestamp_ms >= timestamp_ms:
                covered = file.find_by_timestamp(timestamp_ms, min_offset)
                if covered is not None:
                    return covered
        return None

    def next_with_transactions(self, offset: int) -> CoveredSegment | None:
        for file in self._files:
            if file.last_transactional_offset >= offset:
                return file.next_with_transactions(offset)
        return None

    def _exceeds_time_span(self, file: IndexFile, timestamp_ms: int) -> bool:
        if file.first_timestamp_ms < 0 or timestamp_ms < 0:
            return False
        return timestamp_ms - file.first_timestamp_ms > self._rotate_ms


def _bases(path: Path) -> list[int]:
    """Returns the base offsets of the index files in a directory, in ascending order."""
    if not is_dir(path):
        return []
    names = [entry.name for entry in path.iterdir() if entry.name.endswith(REMOTE_SEGMENTS_SUFFIX)]
    return sorted(base for name in names if (base := parse_base_offset(name)) is not None)


def _read_lineage(path: Path) -> tuple[LeaderEpochEntry, ...]:
    try:
        return parse_leader_epochs((path / LEADER_EPOCH_CHECKPOINT_NAME).read_bytes())
    except FileNotFoundError as error:
        raise CorruptIndexError(f"{LEADER_EPOCH_CHECKPOINT_NAME} is missing") from error
