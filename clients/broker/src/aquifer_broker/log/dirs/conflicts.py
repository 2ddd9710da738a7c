"""Partitions whose log directory is ambiguous at startup."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import structlog
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.log.dirs.discovery import FoundLog, copies_of_one_move
from aquifer_broker.log.dirs.log_dir import STRAY_SUFFIX, LogDir
from aquifer_broker.log.dirs.move_markers import MOVING_TO_NAME, remove_marker
from aquifer_broker.log.errors import LogStorageError

logger = structlog.get_logger(__name__)

_Key = tuple[str, int]


class ConflictingLogs:
    """Candidate directories of a partition's log, until the topic id, the cluster or the operator decides."""

    def __init__(self, may_be_behind: Callable[[FoundLog], bool]) -> None:
        """`may_be_behind` returns whether a log may have continued in a dir that is offline or absent."""
        self._may_be_behind = may_be_behind
        self._found: dict[_Key, list[FoundLog]] = {}

    @property
    def partitions(self) -> Collection[_Key]:
        """Partitions with unresolved conflicts."""
        return self._found.keys()

    def of(self, key: _Key) -> Collection[FoundLog]:
        """A partition's candidates."""
        return self._found.get(key, ())

    def in_dir(self, log_dir: LogDir) -> Iterable[_Key]:
        """The conflicting partitions that have a directory in a log dir."""
        for key, candidates in self._found.items():
            if any(candidate.log_dir is log_dir for candidate in candidates):
                yield key

    def sort_out(self, key: _Key, candidates: Iterable[FoundLog]) -> FoundLog | None:
        """Sets aside the leftovers of a move; returns the log if it is then unambiguous. Blocks."""
        rivals = list(candidates)
        while (copies := copies_of_one_move(rivals)) is not None:
            kept, other = copies
            logger.warning("moved_log_put_aside", path=str(other.path), kept=str(kept.path))
            _put_aside(key, other)
            rivals.remove(other)
        if len(rivals) == 1 and not self._may_be_behind(rivals[0]):
            _end_move(rivals[0])
            return rivals[0]
        self._found[key] = rivals
        return None

    def settle(
        self, topic_id_partition: TopicIdPartition, chosen: LogDir | None, *, is_all_read: bool
    ) -> FoundLog | None:
        """Sets aside directories of other topic ids and returns the partition's log, if any. Idempotent. Blocks.

        Args:
            chosen: The dir that has the current log, if that is known.
            is_all_read: Whether every entry of `log.dirs` could be read.

        Raises:
            LogStorageError: An operator must choose between the directories.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        rivals = self._found.get(key, [])
        ours = [rival for rival in rivals if rival.topic_id in (None, topic_id_partition.topic_id)]
        ours = [rival for rival in ours if chosen in (None, rival.log_dir)]
        if len(ours) == 1 and not is_all_read and self._may_be_behind(ours[0]):
            raise LogStorageError(
                f"{topic_id_partition} may have newer records in an unavailable log dir, directory"
                f" id {ours[0].moving_to}: it was being moved there from {ours[0].path}"
            )
        if len(ours) > 1:
            raise LogStorageError(
                f"{topic_id_partition} is in several log dirs,"
                f" {' and '.join(str(candidate.path) for candidate in ours)}: cannot determine which copy is"
                " current; move the outdated ones out of their log dirs and restart the broker"
            )
        kept = ours[0] if ours else None
        self.disown(key, keep=kept)
        if kept is not None:
            _end_move(kept)
        return kept

    def disown(self, key: _Key, keep: FoundLog | None = None) -> None:
        """Renames a partition's candidate directories, except `keep`, to `*-stray`. Idempotent. Blocks."""
        for candidate in self._found.pop(key, []):
            if candidate is not keep:
                logger.warning("duplicate_log_put_aside", path=str(candidate.path))
                _put_aside(key, candidate)


def _end_move(log: FoundLog) -> None:
    with suppress(LogStorageError), log.log_dir.guard:
        remove_marker(log.path, MOVING_TO_NAME)


def _put_aside(key: _Key, candidate: FoundLog) -> None:
    candidate.log_dir.checkpoints.forget(key)
    # If the dir has failed meanwhile, the directory is found again at the next start.
    with suppress(LogStorageError), candidate.log_dir.guard:
        candidate.log_dir.put_aside(candidate.path, STRAY_SUFFIX)
