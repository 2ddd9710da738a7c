"""A broker's log dirs and the placement of partitions in them."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.segment_files import partition_directory
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.dirs.admission import admit_log_dirs
from aquifer_broker.log.dirs.checkpoints import CheckpointedLog
from aquifer_broker.log.dirs.conflicts import ConflictingLogs
from aquifer_broker.log.dirs.discovery import FoundLog
from aquifer_broker.log.dirs.log_dir import LogDir, read_topic_id
from aquifer_broker.log.dirs.move_markers import MOVING_TO_NAME, has_marker
from aquifer_broker.log.dirs.trash import NOTE_NAME
from aquifer_broker.log.errors import LogStorageError, TooManyOpenFilesError
from aquifer_broker.log.segments.open_files import needs_free_file

logger = structlog.get_logger(__name__)

_Key = tuple[str, int]


class LogDirSet:
    """The broker's log dirs, in the order configured, and the log dir of each partition.

    A *log dir* is an entry of `log.dirs`, and a *directory* is one partition's folder in it. A
    `key` is a topic name and a partition number. A partition is *unsettled* while it is not known
    which of its directories holds its log. Methods that block say so.

    Attributes:
        broker_epoch: The epoch to record in the clean-shutdown markers.
        leftovers: Directories found at the start that are to be removed.
    """

    def __init__(
        self,
        paths: Sequence[Path],
        *,
        broker_id: int,
        cluster_id: str,
        on_offline: Callable[[Path], None],
    ) -> None:
        """Creates the set for `paths`, the entries of `log.dirs`. Nothing is read before `open`."""
        self._paths = list(dict.fromkeys(path.absolute() for path in paths))
        self._broker_id = broker_id
        self._cluster_id = cluster_id
        self._on_offline = on_offline
        self._dirs: list[LogDir] = []
        # The log dirs that were unreadable at the start. Any log may be in one of them.
        self._unreadable_paths: Sequence[str] = ()
        self._dir_by_partition: dict[_Key, LogDir] = {}
        # The partitions of each log dir, including new ones whose directory is not created yet.
        self._partitions_in: defaultdict[LogDir, set[_Key]] = defaultdict(set)
        # The topic id in each partition's directory; None if it cannot be read.
        self._topic_ids: dict[_Key, KafkaUuid | None] = {}
        self._conflicts = ConflictingLogs(self._may_be_behind)
        # The error message of each partition that could not be given a directory.
        self._refusal_reasons: dict[_Key, str] = {}
        # The partitions that were found with an unfinished move at the start.
        self._moving: set[_Key] = set()
        self.broker_epoch = -1
        self.leftovers: list[Path] = []

    def open(self) -> None:
        """Locks and reads every dir. Blocks.

        Raises:
            InvalidConfigurationError: A dir belongs to another broker, or no dir is usable.
        """
        self._dirs = admit_log_dirs(self._paths, self._open_dir)
        locations: defaultdict[_Key, list[tuple[LogDir, Path]]] = defaultdict(list)
        for log_dir in self.online:
            with suppress(LogStorageError), log_dir.guard:
                for key, path in self._scan_dir(log_dir):
                    locations[key].append((log_dir, path))
        self._unreadable_paths = [
            str(path) for path, _, is_online in self.states() if not is_online
        ]
        for key, places in locations.items():
            self._adopt(key, places)
        if not self.online:
            for opened in self._dirs:
                opened.close()
            text = ",".join(map(str, self._paths))
            raise InvalidConfigurationError(
                f"log.dirs={text!r} is not valid: no directory can be used; list at least one writable directory"
            )

    @property
    def online(self) -> list[LogDir]:
        return [log_dir for log_dir in self._dirs if log_dir.guard.online]

    def states(self) -> list[tuple[Path, KafkaUuid, bool]]:
        """Returns (path, directory id, is online) for each log dir, in the order configured.

        A log dir that could not be opened has the zero id.
        """
        known = {log_dir.path: log_dir for log_dir in self._dirs}
        return [
            (path, known[path].id, known[path].guard.online)
            if path in known
            else (path, KafkaUuid.ZERO, False)
            for path in self._paths
        ]

    def previous_broker_epoch(self) -> int:
        """The broker epoch in which every dir was closed cleanly; -1 if there is none."""
        epochs = {
            log_dir.previous_broker_epoch if log_dir.was_clean else -1 for log_dir in self._dirs
        }
        return epochs.pop() if len(epochs) == 1 and not self._unreadable_paths else -1

    def stored(self) -> dict[_Key, KafkaUuid | None]:
        """Every partition that has one directory, with its topic id where it can be read."""
        return dict(self._topic_ids)

    def unsettled(self) -> Collection[_Key]:
        """Partitions with several candidate directories."""
        return self._conflicts.partitions

    def has(self, key: _Key) -> bool:
        """Whether a partition has one directory."""
        return key in self._dir_by_partition

    def topic_id_of(self, key: _Key) -> KafkaUuid | None:
        """The topic id in a partition's directory, where it can be read."""
        return self._topic_ids[key]

    def dir_of(self, key: _Key) -> LogDir:
        """The dir that holds a partition."""
        return self._dir_by_partition[key]

    def copies(self, partition: TopicIdPartition) -> list[tuple[LogDir, Path]]:
        """Returns each directory with the partition's name that may hold its log, with its log dir.

        A directory of another topic id is left out. A directory is also left out if its log was
        being moved to a log dir that is offline or absent, because the log may have continued
        there.
        """
        key = (partition.topic, partition.partition)
        # A topic id of None could not be read, so it may be this partition's.
        matching_ids = (None, partition.topic_id)
        if (log_dir := self._dir_by_partition.get(key)) is not None:
            id_matches = self._topic_ids.get(key) in matching_ids
            return [(log_dir, log_dir.path / partition_directory(*key))] if id_matches else []
        # The partition is unsettled, or has no directory at all.
        candidates = (found for found in self._conflicts.of(key) if found.topic_id in matching_ids)
        return [
            (found.log_dir, found.path) for found in candidates if not self._may_be_behind(found)
        ]

    def check_online(self, key: _Key) -> None:
        """Raises `LogStorageError` if a partition's log dir is offline, or if the partition was refused a directory."""
        if (log_dir := self._dir_by_partition.get(key)) is not None:
            log_dir.guard.check()
        elif key in self._refusal_reasons:
            raise LogStorageError(self._refusal_reasons[key])

    def settle(self, topic_id_partition: TopicIdPartition, chosen: LogDir | None = None) -> None:
        """Decides which directory holds the log of an unsettled partition. Idempotent. Blocks.

        Directories of other topic ids are renamed to `*-stray`, as are all outside the log dir
        `chosen`, if that is given.

        Raises:
            LogStorageError: Several directories have this topic id; an operator must choose.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        try:
            kept = self._conflicts.settle(
                topic_id_partition, chosen, is_all_read=not self._unreadable_paths
            )
        except LogStorageError as error:
            self._refuse(key, error.message)  # Remembers the reason, and raises.
        if kept is not None:
            self._set_dir(key, kept.log_dir)
            self._topic_ids[key] = kept.topic_id

    def disown(self, key: _Key) -> None:
        """Renames all directories of an unsettled partition to `*-stray`. Idempotent. Blocks."""
        self._conflicts.disown(key)

    def choose(
        self, topic_id_partition: TopicIdPartition, wanted: Path | None, *, is_new: bool = False
    ) -> LogDir:
        """Returns the log dir for a partition.

        That is the log dir that holds it, else `wanted`, else the one with the fewest partitions.

        Args:
            wanted: The log dir to use if none has the partition yet.
            is_new: The partition has certainly never been on this broker.

        Raises:
            LogStorageError: The chosen dir is offline, or all are; or the log may be in an
                unreadable dir; or another partition has its directory name.
            InvalidConfigurationError: `wanted` is not in `log.dirs`.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        log_dir = self._dir_by_partition.get(key)
        if log_dir is not None:
            log_dir.guard.check()
            return log_dir
        if self._unreadable_paths and not is_new:
            self._refuse(
                key,
                f"{topic_id_partition} is not in any online log dir, and may be in {', '.join(self._unreadable_paths)}",
            )
        if wanted is not None:
            log_dir = self.find(wanted)
            self._check_name_is_free(log_dir, key)
            return log_dir
        if not self.online:
            raise LogStorageError("every log dir is offline")
        log_dir = min(self.online, key=lambda online: len(self._partitions_in[online]))
        self._check_name_is_free(log_dir, key)
        # The partition is counted at once, so that concurrent creations spread over the log dirs.
        self._count_in(log_dir, key)
        return log_dir

    def prepare(self, log_dir: LogDir, topic_id_partition: TopicIdPartition) -> Path:
        """The partition's directory, created if needed. Blocks.

        Raises:
            OSError: The disk failed.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        path = log_dir.create_partition(*key, topic_id_partition.topic_id)
        # A log that has returned from the trash still has the trash's note file.
        (path / NOTE_NAME).unlink(missing_ok=True)
        self._set_dir(key, log_dir)
        self._topic_ids[key] = topic_id_partition.topic_id
        self._refusal_reasons.pop(key, None)
        return path

    def prepare_stray(self, topic_id_partition: TopicIdPartition) -> tuple[LogDir, Path]:
        """Creates an empty `*-stray` directory for a partition, in the dir with the fewest partitions. Blocks.

        Raises:
            LogStorageError: The log may be in an unreadable dir, or no dir can take it.
        """
        if self._unreadable_paths or not self.online:
            raise LogStorageError(f"{topic_id_partition} may be in a log dir that is offline")
        log_dir = min(self.online, key=lambda online: len(self._partitions_in[online]))
        with log_dir.guard, needs_free_file(log_dir.path):
            return log_dir, log_dir.create_stray(topic_id_partition)

    def put_aside(self, key: _Key, suffix: str) -> Path | None:
        """Renames a partition's directory with `suffix`, and forgets the partition. Blocks.

        Returns the new path, or None if there was no directory.

        Raises:
            LogStorageError: The log dir is offline; the partition is forgotten anyway.
            TooManyOpenFilesError: The directory was renamed, but not durably.
        """
        log_dir = self._dir_by_partition.pop(key, None)
        self._topic_ids.pop(key, None)
        if log_dir is None:
            return None
        self._partitions_in[log_dir].discard(key)
        log_dir.checkpoints.forget(key)
        with log_dir.guard:
            path = log_dir.path / partition_directory(*key)
            return log_dir.put_aside(path, suffix) if exists(path) else None

    def find(self, path: Path) -> LogDir:
        """Finds an online log dir.

        Raises:
            InvalidConfigurationError: It is not in `log.dirs`.
            LogStorageError: It is offline.
        """
        for log_dir in self._dirs:
            if log_dir.path == path.absolute():
                log_dir.guard.check()
                return log_dir
        if path.absolute() in self._paths:
            raise LogStorageError(f"log dir {path} is offline")
        raise InvalidConfigurationError(f"{path} is not one of log.dirs")

    def record_move(self, key: _Key, log_dir: LogDir) -> None:
        """Records that a partition was moved to another dir."""
        self._dir_by_partition[key].checkpoints.forget(key)
        self._set_dir(key, log_dir)

    def close(self, logs: Collection[CheckpointedLog], failed: Collection[Path]) -> None:
        """Writes the checkpoints, marks dirs clean and unlocks them. Blocks.

        Args:
            logs: The logs that were open.
            failed: Dirs in which a log could not be closed; they need recovery.
        """
        for log_dir in self._dirs:
            try:
                if log_dir.guard.online:
                    self._finish(log_dir, logs, failed)
            except (LogStorageError, TooManyOpenFilesError) as error:
                logger.error("log_dir_not_closed", log_dir=str(log_dir.path), error=str(error))
            finally:
                log_dir.close()

    def _set_dir(self, key: _Key, log_dir: LogDir) -> None:
        self._dir_by_partition[key] = log_dir
        self._count_in(log_dir, key)

    def _count_in(self, log_dir: LogDir, key: _Key) -> None:
        self._partitions_in[log_dir].add(key)
        for other in self._dirs:
            if other is not log_dir:
                self._partitions_in[other].discard(key)

    def _finish(
        self, log_dir: LogDir, logs: Collection[CheckpointedLog], failed: Collection[Path]
    ) -> None:
        """Writes a log dir's checkpoints at shutdown, and marks it clean if no log needs recovery."""
        open_logs_here = [log for log in logs if log.directory.parent == log_dir.path]
        opened = {
            (log.topic_id_partition.topic, log.topic_id_partition.partition)
            for log in open_logs_here
        }
        stored = {key for key, holder in self._dir_by_partition.items() if holder is log_dir}
        unopened = stored.union(self._conflicts.in_dir(log_dir)) - opened
        with log_dir.guard:
            log_dir.checkpoints.take(open_logs_here)
            log_dir.checkpoints.save()
            # A log that was never opened has not been recovered, so an unclean dir stays unclean.
            if log_dir.path not in failed and (log_dir.was_clean or not unopened):
                log_dir.mark_clean(self.broker_epoch)

    def _open_dir(self, path: Path) -> LogDir:
        return LogDir(
            path,
            broker_id=self._broker_id,
            cluster_id=self._cluster_id,
            on_offline=lambda guard: self._on_offline(guard.path),
        )

    def _check_name_is_free(self, log_dir: LogDir, key: _Key) -> None:
        """Refuses a partition whose directory name differs only in case from one in the log dir.

        This matters only on a file system that ignores case.
        """
        if not log_dir.ignores_case:
            return
        topic, partition = key
        for other_topic, other_partition in tuple(self._partitions_in[log_dir]):
            if (
                other_partition == partition
                and other_topic != topic
                and other_topic.lower() == topic.lower()
            ):
                self._refuse(
                    key,
                    f"topics {topic!r} and {other_topic!r} would share a directory in {log_dir.path}, whose"
                    " file system ignores case: delete the new topic and choose another name",
                )

    def _refuse(self, key: _Key, why: str) -> NoReturn:
        self._refusal_reasons[key] = why
        raise LogStorageError(why)

    def _scan_dir(self, log_dir: LogDir) -> Iterable[tuple[_Key, Path]]:
        """Yields the key and directory of each partition in a log dir, at the start.

        It also records their topic ids, their unfinished moves and the log dir's leftovers.
        """
        self.leftovers += log_dir.leftovers()
        partitions = log_dir.partitions()
        log_dir.checkpoints.keep_only(partitions)
        for key, path in partitions.items():
            self._topic_ids[key] = read_topic_id(path)
            if has_marker(path, MOVING_TO_NAME):
                self._moving.add(key)
            yield key, path

    def _adopt(self, key: _Key, places: Sequence[tuple[LogDir, Path]]) -> None:
        """Records the log dir of a partition that was found in `places` at the start.

        Each place is a log dir and the partition's directory in it. With several places or an
        unfinished move, the partition may remain unsettled.
        """
        if len(places) == 1 and key not in self._moving:
            only_log_dir, _ = places[0]
            self._set_dir(key, only_log_dir)
            return
        # The scan has recorded the topic id of the last place, which may not be the one to keep.
        del self._topic_ids[key]
        kept = self._conflicts.sort_out(
            key, [FoundLog.read(log_dir, path) for log_dir, path in places]
        )
        if kept is not None:
            self._set_dir(key, kept.log_dir)
            self._topic_ids[key] = kept.topic_id

    def _may_be_behind(self, candidate: FoundLog) -> bool:
        """Whether the log may have continued in a dir that is offline or absent."""
        return candidate.moving_to not in {None, *(log_dir.id for log_dir in self.online)}
