"""Keeps the logs of deleted topics while those topics can be restored.

Such a log is a `*-stray` directory with a *note* in it: a JSON file with the offsets that the log
dir's checkpoints hold for other logs. Kafka leaves strays alone, and a recovery can adopt them. The
note is written before the directory is renamed, and removed after it has been renamed back, so that
a crash leaves no trashed log without a note. All functions block.
"""

import json
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_core.formats.log_dir.segment_files import partition_directory
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.process.paths import entries_like, exists

from aquifer_broker.log.atomic_file import fsync_directory, write_atomically
from aquifer_broker.log.dirs.checkpoints import CheckpointedLog
from aquifer_broker.log.dirs.log_dir import DELETE_SUFFIX, STRAY_SUFFIX, LogDir, read_topic_id
from aquifer_broker.log.errors import LogStorageError, TooManyOpenFilesError
from aquifer_broker.log.recovery.loader import LogCheckpoints

logger = structlog.get_logger(__name__)

NOTE_NAME: Final = "aquifer-trash"
_REPORTING_S: Final = 15.0
_NOTED: Final = {
    "log_start_offset": int,
    "checkpointed_recovery_point": int,
    "high_watermark": int,
    "is_clean": bool,
    "since_s": float,
}


@dataclass(frozen=True, slots=True)
class TrashedLog:
    """The log of a deleted topic. It implements `CheckpointedLog`.

    Attributes:
        delete_delay_ms: How long its files stay for readers once it is erased.
        is_proven: The topic is known to be deleted. Otherwise the broker has only found it missing,
            and never erases the log.
        is_clean: It was closed cleanly, and has not been opened since.
        since_s: When it was set aside.
    """

    topic_id_partition: TopicIdPartition
    log_dir: LogDir
    directory: Path
    log_start_offset: int
    delete_delay_ms: int = 0
    is_proven: bool = True
    checkpointed_recovery_point: int = 0
    high_watermark: int = 0
    is_clean: bool = False
    since_s: float = field(default_factory=time.time)

    @property
    def checkpoints(self) -> LogCheckpoints:
        """What is needed to open it."""
        return LogCheckpoints(
            clean_shutdown=self.is_clean,
            recovery_point=self.checkpointed_recovery_point,
            log_start_offset=self.log_start_offset,
            high_watermark=self.high_watermark,
        )

    @property
    def may_make_room(self) -> bool:
        """Whether the log may be erased to free disk space.

        The topic must be known to be deleted. The log must also have been set aside `_REPORTING_S`
        ago, which gives the partition's leader time to report where the log ends.
        """
        return self.is_proven and abs(time.time() - self.since_s) >= _REPORTING_S

    def with_offsets(self, log: CheckpointedLog, *, is_clean: bool) -> Self:
        """Returns a copy with the current offsets of the open `log`, and with `is_clean`."""
        return replace(
            self,
            log_start_offset=log.log_start_offset,
            checkpointed_recovery_point=log.checkpointed_recovery_point,
            high_watermark=log.high_watermark,
            is_clean=is_clean,
        )


def write_note(log: TrashedLog) -> bool:
    """Writes the note file, which marks a log as trashed. Returns whether the write succeeded.

    A failure does not take the log dir offline, since deleting a topic is how a full disk is freed.
    """
    partition = log.topic_id_partition
    note = {"topic": partition.topic, "partition": partition.partition}
    note |= {name: getattr(log, name) for name in _NOTED}
    try:
        write_atomically(log.directory / NOTE_NAME, json.dumps(note).encode())
    except (OSError, TooManyOpenFilesError) as error:
        logger.warning("trash_note_not_written", path=str(log.directory), error=str(error))
        return False
    return True


def remove_note(log: TrashedLog) -> None:
    """Makes an ordinary stray of a log."""
    with suppress(LogStorageError), log.log_dir.guard:
        (log.directory / NOTE_NAME).unlink(missing_ok=True)


def put_in_place(log: TrashedLog) -> bool:
    """Renames a trashed log back to its partition's directory. Returns False if it has vanished.

    The note file stays until the log is opened.

    Raises:
        LogStorageError: The disk failed.
    """
    log_dir, partition = log.log_dir, log.topic_id_partition
    with log_dir.guard:
        if is_there := exists(log.directory):
            # The checkpoints are saved before the rename, so that records below the log start stay
            # deleted after a crash.
            log_dir.checkpoints.take([log])
            log_dir.checkpoints.save()
            name = partition_directory(partition.topic, partition.partition)
            log.directory.rename(log_dir.path / name)
            fsync_directory(log_dir.path)
    return is_there


def mark_for_deletion(log: TrashedLog) -> Path | None:
    """Renames a log to `*-delete`, and returns its new path.

    Returns None if the topic is not known to be deleted, the directory is gone or the disk fails.
    """
    with suppress(LogStorageError), log.log_dir.guard:
        if log.is_proven and exists(log.directory):
            name = log.directory.name.removesuffix(STRAY_SUFFIX)
            # With the suffix, the name must fit in 255 bytes.
            return log.directory.rename(log.directory.with_name(name[:248] + DELETE_SUFFIX))
    return None


def find_trashed(log_dir: LogDir) -> list[TrashedLog]:
    """Returns the trashed logs that earlier processes have left."""
    with suppress(LogStorageError), log_dir.guard:
        strays = entries_like(log_dir.path, f"*{STRAY_SUFFIX}")
        return [log for path in strays if (log := _read(log_dir, path))]
    return []


def _read(log_dir: LogDir, path: Path) -> TrashedLog | None:
    """Returns the log in a stray directory, or None if that has no valid note."""
    with suppress(FileNotFoundError, NotADirectoryError, ValueError, KeyError, TypeError):
        # Stored by 0.5.0: a note that has the log start, and none of the other values.
        # For such a note, the file's modification time stands in for `since_s`.
        note = {"since_s": (path / NOTE_NAME).stat().st_mtime}
        note |= json.loads((path / NOTE_NAME).read_bytes())
        if topic_id := read_topic_id(path):
            partition = TopicIdPartition(topic_id, str(note["topic"]), int(note["partition"]))
            # `_NOTED` maps each field of `TrashedLog` that a note stores to the field's type.
            fields = {name: convert(note[name]) for name, convert in _NOTED.items() if name in note}
            return TrashedLog(partition, log_dir, path, **fields)
    return None
