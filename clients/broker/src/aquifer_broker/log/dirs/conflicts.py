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
    """Holds the candidate directories of each partition whose log is ambiguous.

    A partition has several candidates if it was found in more than one log dir. The conflict lasts
    until the topic id, the cluster or the operator decides it. To *set aside* a directory is to
    rename it to `*-stray`.
    """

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
        """Sets aside the copies that an interrupted move has left, and returns the remaining log.

        If several candidates remain, or the only one may have continued in an unavailable dir, they
        are recorded as a conflict and the result is None. Blocks.
        """
        remaining = list(candidates)
        while (copies := copies_of_one_move(remaining)) is not None:
            kept, other = copies
            logger.warning("moved_log_put_aside", path=str(other.path), kept=str(kept.path))
            _put_aside(key, other)
            remaining.remove(other)
        if len(remaining) == 1 and not self._may_be_behind(remaining[0]):
            _end_move(remaining[0])  # Removes the marker of an unfinished move.
            return remaining[0]
        self._found[key] = remaining
        return None

    def settle(
        self, topic_id_partition: TopicIdPartition, chosen: LogDir | None, *, is_all_read: bool
    ) -> FoundLog | None:
        """Ends a conflict once the partition's topic id is known, and returns its log, if any.

        A candidate directory matches if it has this topic id or an unreadable one, and is in the
        log dir `chosen`, if that is given. The one match is kept, and all other candidates are set
        aside. Idempotent. Blocks.

        Args:
            chosen: The log dir that has the current log, if that is known.
            is_all_read: Whether every entry of `log.dirs` could be read.

        Raises:
            LogStorageError: Several directories match, so an operator must choose. Or the one match
                was being moved to a log dir that is unavailable, which may have newer records.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        rivals = self._found.get(key, [])
        matching = [
            rival for rival in rivals if rival.topic_id in (None, topic_id_partition.topic_id)
        ]
        matching = [rival for rival in matching if chosen in (None, rival.log_dir)]
        if len(matching) == 1 and not is_all_read and self._may_be_behind(matching[0]):
            raise LogStorageError(
                f"{topic_id_partition} may have newer records in an unavailable log dir, directory"
                f" id {matching[0].moving_to}: it was being moved there from {matching[0].path}"
            )
        if len(matching) > 1:
            raise LogStorageError(
                f"{topic_id_partition} is in several log dirs,"
                f" {' and '.join(str(candidate.path) for candidate in matching)}: cannot determine which copy is"
                " current; move the outdated ones out of their log dirs and restart the broker"
            )
        kept = matching[0] if matching else None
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
