"""Materialised segments: a cache of the records that placeholders refer to, bounded by its capacity and the free disk space."""

import itertools
import os
from bisect import bisect_right, insort
from collections import OrderedDict
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.log_dir.segment_files import LOG_SUFFIX, segment_file_name

from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.errors import TooManyOpenFilesError
from aquifer_broker.log.segments.log_file import LogFile

logger = structlog.get_logger(__name__)

_MAX_FILE_BYTES: Final = 64 << 20
_MIN_FILES: Final = 16
_MAX_RESERVE_BYTES: Final = 1 << 30
_MIN_FREE_INODES: Final = 1024
_MEMORY_BYTES: Final = 32 << 20
_GATHER_BYTES: Final = 64 << 10
_CHECK_EVERY_BYTES: Final = 256 << 10


@dataclass(slots=True, eq=False)
class _Run:
    """Consecutive batches of one segment, as a Kafka `.log` file or in memory."""

    source: DisklessSegment
    batches: range
    content: LogFile | bytes


class SegmentCache:
    """Holds committed batches only, is never synced, and evicts the least recently used file.

    A file may start at any batch, so that reading a segment's tail does not download its head. No descriptor stays open.

    The disk belongs to the logs. Of the space that they leave, the cache keeps a reserve free and takes at most half of the rest.
    Memory holds the batches that the disk cannot take, long enough for the reads that wait for them. It also gathers small ones, which
    would otherwise cost several system calls each.

    Attributes:
        size_bytes: Of the files.
    """

    def __init__(self, directory: Path, capacity_bytes: int) -> None:
        self.directory = directory
        self.size_bytes = 0
        self.max_file_bytes = min(_MAX_FILE_BYTES, capacity_bytes // _MIN_FILES)
        self._capacity_bytes = capacity_bytes
        self._limit_bytes = capacity_bytes
        self._gather_bytes = min(_GATHER_BYTES, capacity_bytes >> 12)
        self._runs: dict[DisklessSegment, list[_Run]] = {}
        self._files: OrderedDict[_Run, LogFile] = OrderedDict()
        self._in_memory: OrderedDict[_Run, bytes] = OrderedDict()
        self._memory_bytes = 0
        self._unchecked_bytes = 0
        self._is_failing = False
        self._serials = itertools.count()

    @property
    def has_room(self) -> bool:
        """Whether the disk had any space for the cache at the last `give_way`."""
        return self._limit_bytes > 0

    def on_log_grown(self, size_bytes: int) -> None:
        """Gives way in step with appends, which may fill a small disk faster than a periodic check notices."""
        self._unchecked_bytes += size_bytes
        if self._files and self._unchecked_bytes >= _CHECK_EVERY_BYTES:
            self.give_way()

    def give_way(self) -> None:
        """Measures the free space, and evicts files until the cache is within its share of it."""
        had_room, self._unchecked_bytes = self.has_room, 0
        self._limit_bytes = min(self._capacity_bytes, self._share_of_disk())
        self._shrink_to(self._limit_bytes)
        if had_room and not self.has_room:
            logger.warning(
                "diskless_cache_without_space",
                path=str(self.directory),
                remedy="free space in this log dir; until then records are read from the store",
            )

    def file_bytes_of(self, source: DisklessSegment) -> int:
        """The part of `size_bytes` that holds a segment's batches."""
        runs = self._runs.get(source, ())
        return sum(self._files[run].size_bytes for run in runs if run in self._files)

    def missing(self, source: DisklessSegment, batches: range) -> range:
        """The first gap within a range; empty if all of it is cached."""
        start = batches.start
        for run in self._runs.get(source, ()):
            if run.batches.start > start:
                return range(start, min(batches.stop, run.batches.start))
            start = max(start, run.batches.stop)
        return range(start, batches.stop)

    async def read(self, source: DisklessSegment, batches: range) -> Buffer | None:
        """One or more leading batches of a range; None if the first is not cached."""
        pieces: list[Buffer] = []
        while batches and (piece := await self._read_run(source, batches)) is not None:
            if not pieces and len(piece) == source.size_of(batches):
                return piece
            pieces.append(piece)
            batches = batches[len(source.limited(batches, len(piece))) :]
        return b"".join(pieces) if len(pieces) > 1 else next(iter(pieces), None)

    async def _read_run(self, source: DisklessSegment, batches: range) -> Buffer | None:
        run = self._run_of(source, batches.start)
        if run is None:
            return None
        position = source.size_of(range(run.batches.start, batches.start))
        size = source.size_of(range(batches.start, min(batches.stop, run.batches.stop)))
        if isinstance(run.content, bytes):
            self._in_memory.move_to_end(run)
            return run.content[position : position + size]
        self._files.move_to_end(run)
        try:
            with suppress(OSError):
                if len(data := await run.content.read(position, size)) == size:
                    return data
        finally:
            run.content.close()
        self._evict(run)
        return None

    def write(self, source: DisklessSegment, batches: range, data: Buffer) -> None:
        """Stores batches that are not cached."""
        before = self._run_of(source, batches.start - 1)
        if (
            before
            and isinstance(before.content, bytes)
            and len(before.content) < self._gather_bytes
        ):
            added_bytes = len(data)
            batches, data = range(before.batches.start, batches.stop), before.content + data
            if len(data) < self._gather_bytes and self._memory_bytes + added_bytes <= _MEMORY_BYTES:
                before.batches = batches
                before.content = self._in_memory[before] = data
                self._in_memory.move_to_end(before)
                self._memory_bytes += added_bytes
                return
            self._evict(before)
        if len(data) >= self._gather_bytes and self._try_disk(source, batches, data):
            return
        while self._in_memory and self._memory_bytes + len(data) > _MEMORY_BYTES:
            oldest, content = next(iter(self._in_memory.items()))
            self._evict(oldest)
            if len(content) < self._gather_bytes:
                self._try_disk(oldest.source, oldest.batches, content)
        content = bytes(data)
        self._in_memory[self._add(source, batches, content)] = content
        self._memory_bytes += len(content)

    def retain(self, sources: Container[DisklessSegment]) -> None:
        """Evicts the batches of all other segments."""
        for run in (*self._files, *self._in_memory):
            if run.source not in sources:
                self._evict(run)

    def _try_disk(self, source: DisklessSegment, batches: range, data: Buffer) -> bool:
        """After a disk error the files are deleted, leaving the space to the logs."""
        self.give_way()
        if len(data) > self._limit_bytes:
            return False
        self._shrink_to(self._limit_bytes - len(data))
        try:
            self._write_file(source, batches, data)
        except (OSError, TooManyOpenFilesError) as error:
            if not self._is_failing:
                logger.error("diskless_cache_failed", path=str(self.directory), error=str(error))
            self._is_failing = True
            self._shrink_to(-1)
        else:
            self._is_failing = False
        return not self._is_failing

    def _share_of_disk(self) -> int:
        try:
            disk = os.statvfs(self.directory.parent)
        except OSError:
            return 0
        # A file system without a fixed number of inodes reports none.
        if disk.f_files and disk.f_favail < min(_MIN_FREE_INODES, disk.f_files // 4):
            return 0
        reserve_bytes = min(_MAX_RESERVE_BYTES, disk.f_blocks * disk.f_frsize // 4)
        return max(0, disk.f_bavail * disk.f_frsize + self.size_bytes - reserve_bytes) // 2

    def _shrink_to(self, size_bytes: int) -> None:
        while self._files and self.size_bytes > size_bytes:
            self._evict(next(iter(self._files)))

    def _write_file(self, source: DisklessSegment, batches: range, data: Buffer) -> None:
        run = self._run_to_extend(source, batches.start) or self._create(source, batches.start)
        file = self._files[run]
        file.append([data], len(data))
        file.close()
        run.batches = range(run.batches.start, batches.stop)
        self.size_bytes += len(data)
        self._files.move_to_end(run)

    def _run_of(self, source: DisklessSegment, number: int) -> _Run | None:
        runs = self._runs.get(source, [])
        index = bisect_right(runs, number, key=_start) - 1
        return runs[index] if index >= 0 and number in runs[index].batches else None

    def _run_to_extend(self, source: DisklessSegment, number: int) -> _Run | None:
        run = self._run_of(source, number - 1)
        if run is None or run not in self._files:
            return None
        file = self._files[run]
        # Files are evicted whole, so each must be a small part of the cache.
        if file.size_bytes >= min(self.max_file_bytes, self._limit_bytes // _MIN_FILES):
            return None
        with suppress(FileNotFoundError):
            if os.fstat(file.descriptor).st_size == file.size_bytes:
                return run
        self._evict(run)
        return None

    def _create(self, source: DisklessSegment, number: int) -> _Run:
        sibling = next(filter(None, map(self._files.get, self._runs.get(source, ()))), None)
        if sibling is not None:
            directory = sibling.path.parent
        else:
            partition = source.segment.log_file.path.parent.name
            directory = self.directory / f"{partition[-200:]}.{next(self._serials)}"
        directory.mkdir(parents=True, exist_ok=True)
        try:
            file = LogFile(
                directory / segment_file_name(source.offsets[number], LOG_SUFFIX), create=True
            )
        except OSError:
            _remove_if_empty(directory)
            raise
        run = self._add(source, range(number, number), file)
        self._files[run] = file
        return run

    def _add(self, source: DisklessSegment, batches: range, content: LogFile | bytes) -> _Run:
        run = _Run(source, batches, content)
        insort(self._runs.setdefault(source, []), run, key=_start)
        return run

    def _evict(self, run: _Run) -> None:
        if (file := self._files.pop(run, None)) is not None:
            self.size_bytes -= file.size_bytes
            file.close()
            with suppress(OSError):
                file.path.unlink()
            _remove_if_empty(file.path.parent)
        elif (content := self._in_memory.pop(run, None)) is not None:
            self._memory_bytes -= len(content)
        else:
            return
        self._runs[run.source].remove(run)
        if not self._runs[run.source]:
            del self._runs[run.source]


def _remove_if_empty(directory: Path) -> None:
    with suppress(OSError):
        directory.rmdir()


def _start(run: _Run) -> int:
    return run.batches.start
