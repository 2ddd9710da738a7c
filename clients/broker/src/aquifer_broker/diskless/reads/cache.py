"""A broker's cache of byte ranges of WAL files: the newest in memory, older ones on disk.

An *extent* is one cached range, which holds whole batches. A *spill* is a local file to which
extents are moved from memory.
"""

import itertools
import os
from bisect import bisect_left, bisect_right
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from operator import attrgetter
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.formats.batches.batch_layout import ATTRIBUTES_POSITION
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from aquifer_core.formats.log_dir.segment_files import LOG_SUFFIX, segment_file_name
from aquifer_core.journal.placeholder import Coordinates
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.errors import TooManyOpenFilesError
from aquifer_broker.log.segments.log_file import LogFile

logger = structlog.get_logger(__name__)

_MEMORY_BYTES: Final = 64 << 20
_EXTENT_OVERHEAD_BYTES: Final = 512
# Each takes about 300 bytes of memory while its bytes are on disk.
_MAX_EXTENTS: Final = 1 << 19
_MAX_FILE_BYTES: Final = 64 << 20
_MIN_FILES: Final = 16
_MAX_RESERVE_BYTES: Final = 1 << 30
_MIN_FREE_INODES: Final = 1024
_CHECK_EVERY_BYTES: Final = 256 << 10
# A size limit that even empty spills exceed.
_EVICT_ALL: Final = -1
_START: Final = attrgetter("start")


@dataclass(slots=True, eq=False)
class _Extent:
    """Adjacent batches of a WAL file. They are in `data`, or else at `position` of `spill`."""

    file: WalFileId
    start: int
    end: int
    data: memoryview | None
    spill: LogFile | None = None
    position: int = 0


@dataclass(slots=True, eq=False)
class _Spill:
    """A file of extents, which is evicted whole."""

    file: LogFile
    extents: list[_Extent] = field(default_factory=list)
    newest_epoch: int = -1


class WalCache:
    """Holds verified batches, is never synced, and evicts the oldest bytes.

    The disk belongs to the logs. Of the space that they leave, the cache keeps a reserve free and
    takes at most half of the rest.

    Attributes:
        size_bytes: The size of the cache's files on disk.
    """

    def __init__(self, directory: Path, capacity_bytes: int) -> None:
        self.directory = directory
        self.size_bytes = 0
        # The configured size on disk, and the part of it that the free space allows at present.
        self._capacity_bytes = self._limit_bytes = capacity_bytes
        # Each file's extents are sorted by start. No extent lies within another, so their ends are
        # in order too.
        self._extents: dict[WalFileId, list[_Extent]] = {}
        self._in_memory: deque[_Extent] = deque()
        self._memory_bytes = 0
        self._spills: deque[_Spill] = deque()
        self._spilled_extents = 0
        self._unchecked_bytes = 0  # Appended to the logs since the free space was last measured.
        self._is_failing = False  # The last write to disk failed, and that has been logged.
        self._serials = itertools.count()  # Numbers the spills' file names.

    @property
    def has_room(self) -> bool:
        """Whether the disk had any space for the cache at the last `give_way`."""
        return self._limit_bytes > 0

    def put(self, file: WalFileId, start: int, data: Buffer) -> None:
        """Caches whole batches that begin at position `start` of a WAL file.

        The new extent replaces the extents that contain it and those that it contains.
        """
        added = _Extent(file, start, start + len(data), memoryview(data))
        extents = self._extents.setdefault(file, [])
        replace_from = replace_to = bisect_left(extents, start, key=_START)
        # An extent that starts earlier contains the new one if it ends no earlier.
        while replace_from and extents[replace_from - 1].end >= added.end:
            replace_from -= 1
        # Of the other extents, one that ends no later lies within the new one, and a longer one
        # with the same start contains it.
        while replace_to < len(extents) and (
            extents[replace_to].end <= added.end or extents[replace_to].start == start
        ):
            replace_to += 1
        extents[replace_from:replace_to] = [added]
        self._in_memory.append(added)
        self._memory_bytes += len(data) + _EXTENT_OVERHEAD_BYTES
        if self._memory_bytes > _MEMORY_BYTES:
            self._free_memory()

    def has(self, file: WalFileId, position: int, size_bytes: int) -> bool:
        """Whether a range is in memory or on disk."""
        return self._extent_of(file, position, size_bytes) is not None

    def find(self, file: WalFileId, position: int, size_bytes: int) -> memoryview | None:
        """Returns a range if it is in memory."""
        extent = self._extent_of(file, position, size_bytes)
        if extent is None or extent.data is None:
            return None
        position -= extent.start
        return extent.data[position : position + size_bytes]

    async def load(self, stored: Coordinates) -> Buffer | None:
        """Returns a batch from memory or from disk, or None if it is not cached.

        A batch from disk is checked against its CRC. If it is damaged or unreadable, its extent is
        dropped and the result is None.
        """
        file, position, size_bytes, crc = stored
        extent = self._extent_of(file, position, size_bytes)
        if extent is None or extent.spill is None:
            return self.find(file, position, size_bytes)
        spill = extent.spill
        with suppress(OSError, TooManyOpenFilesError):
            data = await spill.read(extent.position + position - extent.start, size_bytes)
            if len(data) == size_bytes and crc32c(memoryview(data)[ATTRIBUTES_POSITION:]) == crc:
                return data
        self._forget(extent)
        return None

    def on_log_grown(self, size_bytes: int) -> None:
        """Counts bytes appended to the logs, and checks the free space at intervals of bytes.

        Appends may fill a small disk faster than the periodic check notices.
        """
        self._unchecked_bytes += size_bytes
        if self._spills and self._unchecked_bytes >= _CHECK_EVERY_BYTES:
            self.give_way()

    def give_way(self) -> None:
        """Measures the disk's free space, and evicts spills until the cache is within its share."""
        had_room, self._unchecked_bytes = self.has_room, 0
        self._limit_bytes = min(self._capacity_bytes, self._share_of_disk())
        self._shrink_to(self._limit_bytes)
        if had_room and not self.has_room:
            logger.warning(
                "diskless_cache_without_space",
                path=str(self.directory),
                remedy="free space in this log dir; until then records are read from the store",
            )

    def retain(self, oldest_epoch: int, floor: int) -> None:
        """Evicts the data of WAL files from epochs before `oldest_epoch`.

        Files from epochs after `floor` stay in memory, since their batches can still be committed.

        It also closes the file descriptors of all spills. If someone has deleted a spill's file, an
        open descriptor would keep its disk space in use.
        """
        for spill in tuple(self._spills):
            if spill.newest_epoch < oldest_epoch:
                self._evict(spill)
            spill.file.close()
        while self._in_memory and self._in_memory[0].file.epoch < min(oldest_epoch, floor + 1):
            extent, _ = self._pop_oldest()
            self._forget(extent)

    def move_to(self, directory: Path) -> None:
        """Deletes all spills, and writes later ones to `directory`."""
        self._shrink_to(_EVICT_ALL)
        self.directory = directory

    def _extent_of(self, file: WalFileId, position: int, size_bytes: int) -> _Extent | None:
        """Returns the extent that contains the whole range, or None."""
        if (extents := self._extents.get(file)) is None:
            return None
        extent = extents[0]
        if len(extents) > 1:
            # The last extent that starts at or before `position`, or else the first extent.
            extent = extents[bisect_right(extents, position, 1, key=_START) - 1]
        return extent if extent.start <= position <= extent.end - size_bytes else None

    def _pop_oldest(self) -> tuple[_Extent, memoryview]:
        extent = self._in_memory.popleft()
        data = extent.data
        assert data is not None
        self._memory_bytes -= len(data) + _EXTENT_OVERHEAD_BYTES
        return extent, data

    def _free_memory(self) -> None:
        """Moves the oldest extents from memory to disk, or drops them if the disk cannot take them.

        It frees 1/64 of the memory limit more than is needed, so that several extents share a
        write. The newest extent is never dropped, because its readers still need it.
        """
        self.give_way()  # Updates `_limit_bytes` from the disk's free space.
        max_spill_bytes = min(_MAX_FILE_BYTES, self._limit_bytes // _MIN_FILES)
        step_bytes = _MEMORY_BYTES // 64
        while self._memory_bytes > _MEMORY_BYTES - step_bytes:
            # Take the extents for one write, and at least one.
            extent, data = self._pop_oldest()
            taken, size_bytes = [(extent, data)], len(data)
            while self._in_memory and size_bytes < min(max_spill_bytes, step_bytes):
                extent, data = self._pop_oldest()
                taken.append((extent, data))
                size_bytes += len(data)
            if self._try_spill(taken, size_bytes, max_spill_bytes):
                continue
            # The disk cannot take the extents, so they are dropped. If memory is empty, the newest
            # extent is among them, and is put back first.
            if not self._in_memory:
                newest, data = taken.pop()
                self._in_memory.append(newest)
                self._memory_bytes += len(data) + _EXTENT_OVERHEAD_BYTES
            for extent, _ in taken:
                self._forget(extent)
            if len(self._in_memory) == 1:  # Only the newest extent is left.
                return

    def _try_spill(
        self, taken: list[tuple[_Extent, memoryview]], size_bytes: int, max_spill_bytes: int
    ) -> bool:
        """Appends the `taken` extents to a spill, evicting old spills to make room.

        Returns False if they exceed the cache's limit or the write fails. After a failed write all
        spills are deleted, which leaves the space to the logs.
        """
        if size_bytes > self._limit_bytes:
            return False
        self._shrink_to(self._limit_bytes - size_bytes)
        try:
            spill = self._spill_to_extend(max_spill_bytes)
            position = spill.file.append([data for _, data in taken], size_bytes)
        except (OSError, TooManyOpenFilesError) as error:
            if not self._is_failing:
                logger.error("diskless_cache_failed", path=str(self.directory), error=str(error))
            self._is_failing = True
            self._shrink_to(_EVICT_ALL)
            return False
        for extent, data in taken:
            extent.data, extent.spill, extent.position = None, spill.file, position
            spill.extents.append(extent)
            spill.newest_epoch = max(spill.newest_epoch, extent.file.epoch)
            position += len(data)
        self._is_failing = False
        self.size_bytes += size_bytes
        self._spilled_extents += len(taken)
        return True

    def _spill_to_extend(self, max_bytes: int) -> _Spill:
        """Returns the last spill, or a new one if the last has reached `max_bytes` or was deleted.

        Spills are evicted whole, so each must be a small part of the cache.
        """
        if self._spills:
            last = self._spills[-1]
            if last.file.size_bytes < max_bytes and exists(last.file.path):
                return last
        self.directory.mkdir(exist_ok=True)
        path = self.directory / segment_file_name(next(self._serials), LOG_SUFFIX)
        self._spills.append(_Spill(LogFile(path, create=True)))
        return self._spills[-1]

    def _share_of_disk(self) -> int:
        """Returns the bytes that the cache may use: half of what the logs and a reserve leave free.

        Returns 0 if the disk cannot be measured or is short of inodes.
        """
        try:
            disk = os.statvfs(self.directory.parent)
        except OSError:
            return 0
        # `f_files` and `f_favail` are the total and free inodes. A file system without a fixed
        # number of inodes reports a total of 0.
        if disk.f_files and disk.f_favail < min(_MIN_FREE_INODES, disk.f_files // 4):
            return 0
        reserve_bytes = min(_MAX_RESERVE_BYTES, disk.f_blocks * disk.f_frsize // 4)
        free_without_cache_bytes = disk.f_bavail * disk.f_frsize + self.size_bytes
        return max(0, free_without_cache_bytes - reserve_bytes) // 2

    def _shrink_to(self, size_bytes: int) -> None:
        """Evicts the oldest spills until the disk use and the number of extents are within limits."""
        while self._spills and (
            self.size_bytes > size_bytes or self._spilled_extents > _MAX_EXTENTS
        ):
            self._evict(self._spills[0])

    def _evict(self, spill: _Spill) -> None:
        self._spills.remove(spill)
        self.size_bytes -= spill.file.size_bytes
        self._spilled_extents -= len(spill.extents)
        for extent in spill.extents:
            self._forget(extent)
        spill.file.close()
        with suppress(OSError):
            spill.file.path.unlink()

    def _forget(self, extent: _Extent) -> None:
        if extent in (extents := self._extents.get(extent.file, [])):
            extents.remove(extent)
            if not extents:
                del self._extents[extent.file]
