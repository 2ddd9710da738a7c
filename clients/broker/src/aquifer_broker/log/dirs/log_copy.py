"""Copies a live log to another log dir."""

import asyncio
import os
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from aquifer_core.formats.log_dir.leader_epoch_checkpoint import format_leader_epochs
from aquifer_core.formats.log_dir.partition_metadata import format_partition_metadata
from aquifer_core.formats.log_dir.segment_files import (
    LEADER_EPOCH_CHECKPOINT_NAME,
    PARTITION_METADATA_NAME,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.runtime.limits import TokenBucket
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import fsync_directory, fsync_path, write_atomically
from aquifer_broker.log.compaction.checkpoint import CleanerCheckpoint
from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.dirs.move_markers import MOVED_FROM_NAME, write_marker
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.producers.snapshots import snapshot_path
from aquifer_broker.log.recovery.remote_check import is_check_due, require_check
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import SYNCED_EPOCH_NAME

_PIECE_BYTES: Final = 4 << 20
_THROTTLE_CHECK_S: Final = 0.5


class LogCopy:
    """A log copy in progress. Call `copy_new` repeatedly, then `finish` once while appends are blocked.

    Raises an OSError for the target's disk, a `LogStorageError` for the source's.
    """

    def __init__(
        self, state: LogState, guard: LogGuard, target: Path, source_id: KafkaUuid
    ) -> None:
        """`guard` belongs to the source log, and handles failures of the source dir."""
        self._state = state
        self._guard = guard
        self._source_id = source_id
        self.target = target
        # By base offset: the segment, its count of truncations, and the bytes copied of it.
        self._copied: dict[int, tuple[LogSegment, int, int]] = {}

    @property
    def lag_bytes(self) -> int:
        """Bytes of `.log` files that are not copied yet."""
        return sum(
            max(segment.size_bytes - self._copied_bytes(segment), 0)
            for segment in self._state.segments
        )

    async def copy_new(self, throttle: TokenBucket | None = None) -> int:
        """Copies the `.log` bytes appended since the last call; returns how many."""
        throttle = throttle or TokenBucket(None)
        total = 0
        for segment in self._state.segments_in_step():
            truncations, end = segment.log_file.truncations, segment.size_bytes
            with ExitStack() as pins:
                with self._guard:
                    descriptor = pins.enter_context(segment.log_file.pinned())
                try:
                    total += await self._copy_segment(segment, descriptor, end, throttle)
                except LogStorageError:
                    # If the segment was truncated during the copy, the source only ended early, and
                    # the next call copies the segment again. Otherwise the source disk has failed.
                    if segment.log_file.truncations == truncations:
                        raise
        return total

    async def _copy_segment(
        self, segment: LogSegment, descriptor: int, end: int, throttle: TokenBucket
    ) -> int:
        """Copies a segment's remaining bytes up to the position `end`, and returns their number.

        At least one step runs even if nothing remains, which creates the file of an empty segment.
        """
        truncations = segment.log_file.truncations
        first_position = position = self._copied_bytes(segment)
        while True:
            while position < end and (delay_s := throttle.delay_s()):  # noqa: ASYNC110 (the rate may change)
                await asyncio.sleep(min(delay_s, _THROTTLE_CHECK_S))
            # A step copies at most one second's worth of the throttle's rate.
            size = min(end - position, _PIECE_BYTES, int(throttle.rate or _PIECE_BYTES))
            throttle.take(size)
            await on_disk(_copy_range, descriptor, self._path(segment), position, position + size)
            position += size
            self._copied[segment.base_offset] = (segment, truncations, position)
            if position == end:
                return end - first_position

    def _copied_bytes(self, segment: LogSegment) -> int:
        """The bytes of a segment that are copied.

        A truncation resets this to 0, because a follower may have refilled the segment.
        """
        source, truncations, size = self._copied.get(segment.base_offset, (None, 0, 0))
        return size if source is segment and truncations == segment.log_file.truncations else 0

    async def finish(self) -> None:
        """Copies the remaining records, the indexes, snapshots and checkpoints, all durably."""
        await self.copy_new()
        segments = list(self._state.segments)
        epochs = format_leader_epochs(self._state.leader_epochs.entries)
        with ExitStack() as pins:
            with self._guard:
                # As on a clean shutdown, `prepare_end` records the largest timestamp in the time
                # index. If that changes the source's index, `finished` queues it for a flush.
                active = segments[-1]
                if active.prepare_end() and active not in self._state.finished:
                    self._state.finished.append(active)
                for segment in segments:
                    segment.save_indexes()
                    pins.enter_context(segment.log_file.pinned())
            await on_disk(self._copy_rest, segments, epochs)

    def _path(self, segment: LogSegment) -> Path:
        return self.target / segment.log_file.path.name

    def _copy_rest(self, segments: list[LogSegment], epochs: bytes) -> None:
        """Flushes the copied `.log` files, and writes all other files of the log to the target. Blocks.

        `epochs` is the content of the leader epoch checkpoint.
        """
        current_names = {self._path(segment).name for segment in segments}
        for path in list(self.target.iterdir()):
            if path.name not in current_names:
                # Retention dropped the segment after it was copied.
                path.unlink()
        for segment in segments:
            fsync_path(self._path(segment))
            snapshot = snapshot_path(self._state.directory, segment.base_offset)
            # The first of a segment's files is the `.log` file, which is copied already.
            for path in (*segment.files()[1:], snapshot):
                if exists(path):
                    write_atomically(self.target / path.name, _read(path))
        topic_id = self._state.topic_id_partition.topic_id
        write_atomically(self.target / LEADER_EPOCH_CHECKPOINT_NAME, epochs)
        if exists(path := self._state.directory / SYNCED_EPOCH_NAME):
            write_atomically(self.target / path.name, _read(path))
        if self._state.was_compacted:
            # The existence of this file tells that the log was compacted.
            CleanerCheckpoint().save(self.target)
        if is_check_due(self._state.directory):
            # The log has yet to be compared with remote storage, and so has its copy.
            require_check(self.target)
        write_marker(self.target, MOVED_FROM_NAME, self._source_id)
        write_atomically(self.target / PARTITION_METADATA_NAME, format_partition_metadata(topic_id))
        fsync_directory(self.target)


def _copy_range(source: int, target: Path, start: int, end: int) -> None:
    """Copies the bytes [start, end) of `source` to `target`, after truncating that to `start`."""
    descriptor = os.open(target, os.O_WRONLY | os.O_CREAT, 0o644)
    try:
        os.ftruncate(descriptor, start)
        while start < end:
            piece = _pread(source, min(_PIECE_BYTES, end - start), start)
            if not piece:
                raise LogStorageError(f"{target.name} ends at {start}, expected {end}")
            start += os.pwrite(descriptor, piece, start)
    finally:
        os.close(descriptor)


def _pread(descriptor: int, size: int, position: int) -> bytes:
    try:
        return os.pread(descriptor, size, position)
    except OSError as error:
        raise LogStorageError(f"the source of a move cannot be read: {error}") from error


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise LogStorageError(f"the source of a move cannot be read: {error}") from error
