"""Chooses the authoritative copy of a partition found in several log dirs."""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from aquifer_core.formats.log_dir.segment_files import LOG_SUFFIX
from aquifer_core.ids import KafkaUuid

from aquifer_broker.log.dirs.log_dir import LogDir, read_topic_id
from aquifer_broker.log.dirs.move_markers import MOVED_FROM_NAME, MOVING_TO_NAME, read_marker
from aquifer_broker.log.errors import LogStorageError


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundLog:
    """A candidate directory for a partition's log.

    Attributes:
        topic_id: The id in `partition.metadata`, or None if it cannot be read.
        moved_from: Directory id of the log dir that the log has left, or None if it was never moved.
        moving_to: Id of the log dir in which the log may have continued, or None.
        reach: Name and size of the last segment file.
    """

    log_dir: LogDir
    path: Path
    topic_id: KafkaUuid | None
    moved_from: KafkaUuid | None
    moving_to: KafkaUuid | None
    reach: tuple[str, int]

    @classmethod
    def read(cls, log_dir: LogDir, path: Path) -> FoundLog:
        """Inspects a partition's directory. Blocks.

        If the disk fails, the result has no topic id, markers or segments.
        """
        try:
            with log_dir.guard:
                segments = sorted(file for file in path.iterdir() if file.suffix == LOG_SUFFIX)
                return cls(
                    log_dir=log_dir,
                    path=path,
                    topic_id=read_topic_id(path),
                    moved_from=read_marker(path, MOVED_FROM_NAME),
                    moving_to=read_marker(path, MOVING_TO_NAME),
                    reach=(segments[-1].name, segments[-1].stat().st_size) if segments else ("", 0),
                )
        except LogStorageError:
            return cls(
                log_dir=log_dir,
                path=path,
                topic_id=None,
                moved_from=None,
                moving_to=None,
                reach=("", 0),
            )


def copies_of_one_move(logs: Iterable[FoundLog]) -> tuple[FoundLog, FoundLog] | None:
    """Finds the two copies of a log that a crash during a move has left, if there are any.

    Returns the copy to keep and the copy to set aside, or None.

    Both copies were equal when the move was to complete. Afterwards only one of them got appends:
    the new copy if the move succeeded, and the old one if it failed. So the copy with the greater
    `reach` (its last segment and that segment's size) is kept, and the new copy wins a tie.
    """
    candidates = list(logs)
    for new in candidates:
        for old in candidates:
            is_copy_of_old = new.moved_from == old.log_dir.id and new.topic_id == old.topic_id
            if old is not new and is_copy_of_old:
                return (old, new) if old.reach > new.reach else (new, old)
    return None
