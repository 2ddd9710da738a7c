"""Checkpoint files of a log dir: recovery points, log start offsets and high watermarks."""

import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import Final, Protocol

import structlog
from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.log_dir.offset_checkpoint import format_offsets, parse_offsets
from aquifer_core.formats.log_dir.segment_files import (
    LOG_START_OFFSET_CHECKPOINT_NAME,
    RECOVERY_POINT_CHECKPOINT_NAME,
    REPLICATION_OFFSET_CHECKPOINT_NAME,
)
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.log.atomic_file import write_atomically
from aquifer_broker.log.recovery.loader import LogCheckpoints

logger = structlog.get_logger(__name__)

_Key = tuple[str, int]


class CheckpointedLog(Protocol):
    """What the checkpoint files record about a log."""

    @property
    def topic_id_partition(self) -> TopicIdPartition:
        """The partition."""

    @property
    def directory(self) -> Path:
        """Where its files are."""

    @property
    def checkpointed_recovery_point(self) -> int:
        """Where recovery starts after a crash."""

    @property
    def log_start_offset(self) -> int:
        """First offset, remote part included."""

    @property
    def high_watermark(self) -> int:
        """Offset after the last committed record."""


_OFFSETS: Final[Mapping[str, Callable[[CheckpointedLog], int]]] = {
    RECOVERY_POINT_CHECKPOINT_NAME: lambda log: log.checkpointed_recovery_point,
    LOG_START_OFFSET_CHECKPOINT_NAME: lambda log: log.log_start_offset,
    REPLICATION_OFFSET_CHECKPOINT_NAME: lambda log: log.high_watermark,
}


class DirCheckpoints:
    """The checkpointed offsets of a dir's logs.

    `take` and `forget` update memory; `save` writes the files. Methods that block raise `OSError`
    if the disk fails.

    The files have no topic ids. A deleted log's entry must be removed (`save_forgotten`) before a
    log of the same name is created, or after a crash the new log would get the old one's start
    offset.
    """

    def __init__(self, path: Path) -> None:
        """Starts empty, without I/O. `read` loads the files."""
        self._path = path
        # File name -> topic and partition -> offset.
        self._offsets: dict[str, dict[_Key, int]] = {name: {} for name in _OFFSETS}
        # Partitions that were dropped from `_offsets`, but that the files may still list.
        self._forgotten: set[_Key] = set()
        # Only one thread may save at a time. Two would share a temporary file, and the older
        # content could be written last.
        self._saving = threading.Lock()

    def read(self) -> bool:
        """Loads the files; returns whether all of them could be read. Blocks."""
        unread = [name for name in _OFFSETS if not self._read(name)]
        return not unread

    def keep_only(self, present: Collection[_Key]) -> None:
        """Forgets partitions that have no directory: they were deleted, or moved away, before a crash."""
        named = {key for offsets in self._offsets.values() for key in offsets}
        for key in named.difference(present):
            self.forget(key)

    def of(self, key: _Key, *, clean_shutdown: bool) -> LogCheckpoints:
        """A partition's checkpoints."""
        return LogCheckpoints(
            clean_shutdown=clean_shutdown,
            recovery_point=self._offsets[RECOVERY_POINT_CHECKPOINT_NAME].get(key, 0),
            log_start_offset=self._offsets[LOG_START_OFFSET_CHECKPOINT_NAME].get(key),
            high_watermark=self._offsets[REPLICATION_OFFSET_CHECKPOINT_NAME].get(key, 0),
        )

    def forget(self, key: _Key) -> None:
        """Drops a partition, so that a later one of the same name starts clean."""
        for offsets in self._offsets.values():
            offsets.pop(key, None)
        self._forgotten.add(key)

    def take(self, logs: Iterable[CheckpointedLog]) -> None:
        """Records the current offsets of open logs."""
        for log in logs:
            key = (log.topic_id_partition.topic, log.topic_id_partition.partition)
            for name, offset in _OFFSETS.items():
                self._offsets[name][key] = offset(log)

    def save(self) -> None:
        """Replaces the files one by one, each with the latest state. Blocks."""
        with self._saving:
            forgotten = set(self._forgotten)
            for name, offsets in self._offsets.items():
                write_atomically(self._path / name, format_offsets(dict(offsets)))
            self._forgotten -= forgotten

    def save_forgotten(self, key: _Key) -> None:
        """Replaces the files if they may still name an earlier partition of this name. Blocks."""
        if key in self._forgotten:
            self.save()

    def _read(self, name: str) -> bool:
        """Loads one checkpoint file, which may be missing. Returns False if it is corrupt."""
        try:
            self._offsets[name] = parse_offsets((self._path / name).read_bytes())
        except FileNotFoundError:
            pass
        except CorruptIndexError as error:
            # The dir then counts as unclean, so its logs are recovered, which is slow but safe.
            logger.error("checkpoint_corrupt", path=str(self._path / name), error=str(error))
            return False
        return True
