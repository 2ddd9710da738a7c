"""Materialised segments: a size-bounded disk cache of the records that placeholders refer to."""

import itertools
import os
from bisect import bisect_right, insort
from collections import OrderedDict
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from aquifer_core.formats.checksum import Buffer
from aquifer_core.formats.segment_files import LOG_SUFFIX, segment_file_name

from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.segments.log_file import LogFile

_MAX_FILE_BYTES: Final = 64 << 20
_MIN_FILES: Final = 16


@dataclass(slots=True, eq=False)
class _Run:
    """Consecutive batches of one segment, as a Kafka `.log` file."""

    source: DisklessSegment
    batches: range
    file: LogFile


class SegmentCache:
    """Holds committed batches only, is never synced, and evicts the least recently used file.

    A file may start at any batch, so that reading a segment's tail does not download its head. No
    descriptor stays open. The last write is kept even if it alone exceeds the capacity.
    """

    def __init__(self, directory: Path, capacity_bytes: int) -> None:
        self.directory = directory
        self.size_bytes = 0
        self.max_file_bytes = min(_MAX_FILE_BYTES, capacity_bytes // _MIN_FILES)
        self._capacity_bytes = capacity_bytes
        self._runs: dict[DisklessSegment, list[_Run]] = {}
        self._by_age: OrderedDict[_Run, None] = OrderedDict()
        self._serials = itertools.count()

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
            pieces.append(piece)
            batches = batches[len(source.limited(batches, len(piece))) :]
        return b"".join(pieces) if len(pieces) > 1 else next(iter(pieces), None)

    async def _read_run(self, source: DisklessSegment, batches: range) -> Buffer | None:
        run = self._run_of(source, batches.start)
        if run is None:
            return None
        self._by_age.move_to_end(run)
        position = source.size_of(range(run.batches.start, batches.start))
        size = source.size_of(range(batches.start, min(batches.stop, run.batches.stop)))
        try:
            with suppress(OSError):
                if len(data := await run.file.read(position, size)) == size:
                    return data
        finally:
            run.file.close()
        self._evict(run)
        return None

    def write(self, source: DisklessSegment, batches: range, data: Buffer) -> None:
        """Stores batches that are not cached.

        Raises:
            OSError: The disk failed. The cache is then emptied, leaving the space to the logs.
        """
        while self._by_age and self.size_bytes + len(data) > self._capacity_bytes:
            self._evict(next(iter(self._by_age)))
        try:
            run = self._run_to_extend(source, batches.start) or self._create(source, batches.start)
            run.file.append([data], len(data))
        except OSError:
            self.retain(())
            raise
        run.file.close()
        run.batches = range(run.batches.start, batches.stop)
        self.size_bytes += len(data)
        self._by_age.move_to_end(run)

    def retain(self, sources: Container[DisklessSegment]) -> None:
        """Evicts the files of all other segments."""
        for run in [run for run in self._by_age if run.source not in sources]:
            self._evict(run)

    def _run_of(self, source: DisklessSegment, number: int) -> _Run | None:
        runs = self._runs.get(source, [])
        index = bisect_right(runs, number, key=_start) - 1
        return runs[index] if index >= 0 and number in runs[index].batches else None

    def _run_to_extend(self, source: DisklessSegment, number: int) -> _Run | None:
        run = self._run_of(source, number - 1)
        if run is None or run.file.size_bytes >= self.max_file_bytes:
            return None
        with suppress(FileNotFoundError):
            if os.fstat(run.file.descriptor).st_size == run.file.size_bytes:
                return run
        self._evict(run)
        return None

    def _create(self, source: DisklessSegment, number: int) -> _Run:
        if source in self._runs:
            directory = self._runs[source][0].file.path.parent
        else:
            partition = source.segment.log_file.path.parent.name
            directory = self.directory / f"{partition[-200:]}.{next(self._serials)}"
        directory.mkdir(parents=True, exist_ok=True)
        path = directory / segment_file_name(source.offsets[number], LOG_SUFFIX)
        run = _Run(source, range(number, number), LogFile(path, create=True))
        insort(self._runs.setdefault(source, []), run, key=_start)
        self._by_age[run] = None
        return run

    def _evict(self, run: _Run) -> None:
        if run not in self._by_age:
            return
        del self._by_age[run]
        self.size_bytes -= run.file.size_bytes
        run.file.close()
        with suppress(OSError):
            run.file.path.unlink()
        self._runs[run.source].remove(run)
        if not self._runs[run.source]:
            del self._runs[run.source]
            with suppress(OSError):
                run.file.path.parent.rmdir()


def _start(run: _Run) -> int:
    return run.batches.start
