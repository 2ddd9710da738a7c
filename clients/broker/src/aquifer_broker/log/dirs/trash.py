"""Keeps the logs of deleted topics while those can be restored.

Such a log is a `*-stray` directory with a note in it, which takes the place of the log dir's checkpoints. Kafka and releases up to 0.4.0 leave strays alone, and a recovery can adopt them. The note
is written before the directory leaves its place and removed after it has returned, so that a crash leaves no stray without one.
"""

import json
import time
from collections.abc import Collection, Container, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_core.formats.log_dir.segment_files import partition_directory
from aquifer_core.ids import KafkaUuid, TopicIdPartition

from aquifer_broker.log.atomic_file import fsync_directory, write_atomically
from aquifer_broker.log.dirs.checkpoints import CheckpointedLog
from aquifer_broker.log.dirs.log_dir import DELETE_SUFFIX, STRAY_SUFFIX, LogDir, read_topic_id
from aquifer_broker.log.dirs.space import is_writable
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


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashedLog:
    """The log of a deleted topic. It implements `CheckpointedLog`.

    Attributes:
        delete_delay_ms: How long its files stay for readers once it is erased.
        is_proven: The topic is known to be deleted. Otherwise the broker has only found it missing, and never erases the log.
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

    def with_offsets(self, log: CheckpointedLog, *, is_clean: bool) -> Self:
        """Returns it with the offsets of the open log."""
        return replace(
            self,
            log_start_offset=log.log_start_offset,
            checkpointed_recovery_point=log.checkpointed_recovery_point,
            high_watermark=log.high_watermark,
            is_clean=is_clean,
        )


def write_note(log: TrashedLog) -> bool:
    """Marks a log as one of a deleted topic, and returns whether that has worked. Blocks.

    A failure does not take the dir offline, since deleting a topic is how a full disk is freed.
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


class LogTrash:
    """The trashed logs of a broker, oldest first. Methods that block say so; the owner calls them one at a time."""

    def __init__(self) -> None:
        self._logs: dict[TopicIdPartition, TrashedLog] = {}

    def without(self, some: Collection[TopicIdPartition]) -> list[TrashedLog]:
        """Returns the logs apart from some of them. It looks at none if those are all."""
        logs = tuple(self._logs.values()) if len(some) != len(self._logs) else ()
        return [log for log in logs if log.topic_id_partition not in some]

    def erasable_in(self, log_dir: LogDir) -> list[TrashedLog]:
        """Returns the logs of a dir whose topics are known to be deleted, and whose leaders have had time to tell where they end."""
        now_s, logs = time.time(), tuple(self._logs.values())
        own = (log for log in logs if log.is_proven and log.log_dir is log_dir)
        return [log for log in own if abs(now_s - log.since_s) >= _REPORTING_S]

    def get(self, topic_id_partition: TopicIdPartition) -> TrashedLog | None:
        """Returns a partition's log, if it has one here."""
        return self._logs.get(topic_id_partition)

    def load(self, log_dirs: Iterable[LogDir]) -> None:
        """Finds the trashed logs that earlier processes have left. Blocks."""
        logs: list[TrashedLog] = []
        for log_dir in log_dirs:
            with suppress(LogStorageError), log_dir.guard:
                logs += filter(
                    None, (_read(log_dir, path) for path in log_dir.path.glob(f"*{STRAY_SUFFIX}"))
                )
        for log in sorted(logs, key=lambda log: log.since_s):
            self._logs[log.topic_id_partition] = log

    def add(self, log: TrashedLog) -> None:
        """Adds a directory that was just set aside, with its note if it is proven."""
        self._logs[log.topic_id_partition] = log

    def begin_use(self, log: TrashedLog) -> bool:
        """Notes that a log is open, and returns whether its disk allows that. Blocks."""
        self.add(log := replace(log, is_clean=False, is_proven=True))
        return log.log_dir.guard.online and is_writable(log.directory) and write_note(log)

    def prove(self, topic_ids: Container[KafkaUuid]) -> None:
        """Marks the logs of these topics as proven, because the topics are in the cluster's trash. Blocks."""
        for log in tuple(self._logs.values()):
            if not log.is_proven and log.topic_id_partition.topic_id in topic_ids:
                write_note(log)
                self.add(replace(log, is_proven=True))

    def disown(self, topic_ids: Container[KafkaUuid], known: Container[TopicIdPartition]) -> None:
        """Makes ordinary strays of the logs whose topic exists, but whose partition is not on this broker. Blocks."""
        for key, log in tuple(self._logs.items()):
            if key.topic_id in topic_ids and key not in known:
                del self._logs[key]
                with suppress(LogStorageError), log.log_dir.guard:
                    (log.directory / NOTE_NAME).unlink(missing_ok=True)

    def put_back(self, topic_id_partition: TopicIdPartition) -> TrashedLog | None:
        """Renames a trashed log into place and returns it, or None if there is none. Its note is removed when the log is opened. Blocks.

        Raises:
            LogStorageError: The disk failed.
        """
        log = self._logs.get(topic_id_partition)
        if log is None:
            return None
        log_dir = log.log_dir
        with log_dir.guard:
            if is_there := log.directory.exists():
                # First, so that records below the log start stay deleted after a crash.
                log_dir.checkpoints.take([log])
                log_dir.checkpoints.save()
                name = partition_directory(topic_id_partition.topic, topic_id_partition.partition)
                log.directory.rename(log_dir.path / name)
                fsync_directory(log_dir.path)
        del self._logs[topic_id_partition]
        return log if is_there else None

    def give_up(self, log: TrashedLog) -> Path | None:
        """Forgets a log. If it is proven, it is renamed for deletion, and its new path is returned. Blocks."""
        known = self._logs.get(log.topic_id_partition)
        if known is None or known.directory != log.directory:
            return None
        log = self._logs.pop(log.topic_id_partition)
        with suppress(LogStorageError), log.log_dir.guard:
            if log.is_proven and log.directory.exists():
                name = log.directory.name.removesuffix(STRAY_SUFFIX)
                return log.directory.rename(log.directory.with_name(name[:248] + DELETE_SUFFIX))
        return None


def _read(log_dir: LogDir, path: Path) -> TrashedLog | None:
    """Returns the log in a stray directory, or None if that has no valid note."""
    try:
        # Release 0.5.0 noted only the log start.
        note = {"since_s": (path / NOTE_NAME).stat().st_mtime}
        note |= json.loads((path / NOTE_NAME).read_bytes())
        if (topic_id := read_topic_id(path)) is None:
            return None
        return TrashedLog(
            topic_id_partition=TopicIdPartition(
                topic_id, str(note["topic"]), int(note["partition"])
            ),
            log_dir=log_dir,
            directory=path,
            **{name: kind(note[name]) for name, kind in _NOTED.items() if name in note},
        )
    except (FileNotFoundError, NotADirectoryError, ValueError, KeyError, TypeError):
        return None
