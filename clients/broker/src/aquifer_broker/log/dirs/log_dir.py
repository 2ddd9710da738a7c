"""One log dir: its identity, checkpoints and partition directories."""

import errno
import fcntl
import json
import os
import shutil
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import CorruptIndexError, InvalidConfigurationError
from aquifer_core.formats.log_dir.meta_properties import (
    MetaProperties,
    format_meta_properties,
    parse_meta_properties,
)
from aquifer_core.formats.log_dir.partition_metadata import (
    format_partition_metadata,
    parse_partition_metadata,
)
from aquifer_core.formats.log_dir.segment_files import (
    CLEAN_SHUTDOWN_NAME,
    LOG_SUFFIX,
    META_PROPERTIES_NAME,
    PARTITION_METADATA_NAME,
    parse_partition_directory,
    partition_directory,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.paths import exists, is_dir

from aquifer_broker.log.atomic_file import fsync_directory, write_atomically
from aquifer_broker.log.dirs.checkpoints import DirCheckpoints
from aquifer_broker.log.dirs.guard import StorageGuard
from aquifer_broker.log.recovery.remote_check import REMOTE_CHECK_NAME

logger = structlog.get_logger(__name__)

DELETE_SUFFIX: Final = "-delete"
STRAY_SUFFIX: Final = "-stray"
FUTURE_SUFFIX: Final = "-future"
_LOCK_NAME: Final = ".lock"
MAX_NAME_BYTES: Final = 255


class LogDir:
    """A log dir, locked against other processes while open.

    Methods that block raise `OSError` if the disk fails, unless they say otherwise.

    Attributes:
        id: Directory id from `meta.properties`; zero if the dir is unused.
        was_clean: Whether the last owner closed every log.
        previous_broker_epoch: The broker epoch of that clean shutdown; -1 if unknown.
        checkpoints: Offsets of its logs.
    """

    def __init__(
        self,
        path: Path,
        *,
        broker_id: int,
        cluster_id: str,
        on_offline: Callable[[StorageGuard], None],
    ) -> None:
        """Opens or creates the dir. A new dir has no id until `identify` is called. Blocks.

        Raises:
            InvalidConfigurationError: It belongs to another broker or cluster, or another process uses it.
            LogStorageError: The disk failed.
        """
        self.path = path
        self.guard = StorageGuard(path, on_offline)
        self.id = KafkaUuid.ZERO
        self.was_clean = False
        self.previous_broker_epoch = -1
        self._owner = MetaProperties(cluster_id=cluster_id, node_id=broker_id)
        self._lock = -1  # The descriptor of the lock file, while it is open.
        self.checkpoints = DirCheckpoints(path)
        try:
            with self.guard:
                _make(path)
                self._take_lock()
                self._read_identity()
                marker = path / CLEAN_SHUTDOWN_NAME
                self.was_clean = exists(marker)
                self.previous_broker_epoch = _read_broker_epoch(marker)
                # The marker is written again only if this process shuts down cleanly.
                marker.unlink(missing_ok=True)
                if not self.checkpoints.read():
                    # With a corrupt checkpoint, the logs must be recovered as after a crash.
                    self.was_clean = False
        except BaseException:
            self.close()
            raise

    def identify(self) -> None:
        """Gives the dir a new directory id. Blocks."""
        new_id = KafkaUuid.random()
        owner = replace(self._owner, directory_id=new_id)
        write_atomically(self.path / META_PROPERTIES_NAME, format_meta_properties(owner))
        self.id = new_id

    def partitions(self) -> dict[tuple[str, int], Path]:
        """Directories of live partitions. Blocks."""
        directories = {}
        for path in self.path.iterdir():
            key = parse_partition_directory(path.name)
            if key is not None and is_dir(path):
                directories[key] = path
        return directories

    def leftovers(self) -> list[Path]:
        """Directories of deleted partitions and of unfinished moves. Blocks."""
        return [
            path
            for path in self.path.iterdir()
            if is_dir(path) and path.name.endswith((DELETE_SUFFIX, FUTURE_SUFFIX))
        ]

    @cached_property
    def ignores_case(self) -> bool:
        """Whether names that differ only in case are one file, as is the default on macOS."""
        return os.path.exists(self.path / META_PROPERTIES_NAME.upper())

    def create_partition(self, topic: str, partition: int, topic_id: KafkaUuid) -> Path:
        """Creates the directory of a new partition. Blocks."""
        # After a crash, the new log must not get the checkpoints of a deleted log of the same name.
        self.checkpoints.save_forgotten((topic, partition))
        path = self.path / partition_directory(topic, partition)
        path.mkdir(exist_ok=True)
        if read_topic_id(path) != topic_id:
            write_atomically(path / PARTITION_METADATA_NAME, format_partition_metadata(topic_id))
        fsync_directory(self.path)
        return path

    def create_stray(self, partition: TopicIdPartition) -> Path:
        """Creates and returns the directory of a new replica of a hidden topic. Blocks.

        It is named `*-stray`, because another topic may have the partition's usual name.
        """
        name = partition_directory(partition.topic, partition.partition)
        path = self.path / unique_name(name, STRAY_SUFFIX)
        path.mkdir()
        write_atomically(
            path / PARTITION_METADATA_NAME, format_partition_metadata(partition.topic_id)
        )
        fsync_directory(self.path)
        return path

    def put_aside(self, path: Path, suffix: str) -> Path:
        """Renames a partition's directory so that it is no longer loaded, as Kafka does. Blocks."""
        new = path.with_name(unique_name(path.name, suffix))
        path.rename(new)
        fsync_directory(self.path)
        return new

    def make_future(self, name: str) -> Path:
        """Creates an empty directory for a log that is being moved here. Blocks."""
        path = self.path / unique_name(name, FUTURE_SUFFIX)
        path.mkdir()
        return path

    def drop_future(self, path: Path) -> None:
        """Removes what a move has left behind, if anything; a failure leaves it to the next start. Blocks."""
        shutil.rmtree(path, ignore_errors=True)

    def install_future(self, future: Path, final: Path) -> None:
        """Writes the checkpoints, including the moved log, then renames its directory into place. Blocks."""
        self.checkpoints.save()
        future.rename(final)
        fsync_directory(self.path)

    def withdraw(self, future: Path, final: Path) -> None:
        """Renames a moved log from `final` back to `future`, undoing `install_future`. Idempotent.

        The caller deletes `future` afterwards. Deleting `final` directly could leave a partial log
        under that name after a crash. A failure is logged, and leaves the whole log at `final`.
        Blocks.
        """
        if exists(future):
            # There is no rename to undo, so a directory at `final` does not belong to this move.
            return
        try:
            final.rename(future)
            fsync_directory(self.path)
        except OSError as error:
            logger.warning("moved_log_not_withdrawn", path=str(final), error=str(error))

    def mark_clean(self, broker_epoch: int) -> None:
        """Records a clean shutdown. Blocks."""
        content = json.dumps({"version": 0, "brokerEpoch": broker_epoch}, separators=(",", ":"))
        write_atomically(self.path / CLEAN_SHUTDOWN_NAME, content.encode())

    def close(self) -> None:
        """Unlocks the dir. Idempotent."""
        lock, self._lock = self._lock, -1
        if lock >= 0:
            os.close(lock)

    def _take_lock(self) -> None:
        self._lock = os.open(self.path / _LOCK_NAME, os.O_RDWR | os.O_CREAT, 0o644)
        try:
            fcntl.lockf(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self.close()
            raise InvalidConfigurationError(
                f"log.dirs={str(self.path)!r} is not valid: another process uses it; stop it or use"
                " another directory"
            ) from error

    def _read_identity(self) -> None:
        """Reads the dir's id from `meta.properties`, and checks that the dir is this broker's.

        A dir without the file is new, and keeps the zero id. A file without an id gets one.
        """
        path = self.path / META_PROPERTIES_NAME
        try:
            meta = parse_meta_properties(path.read_bytes())
        except FileNotFoundError:
            return
        except CorruptIndexError as error:
            # Treat it as an unreadable disk: owner and contents are unknown.
            raise OSError(errno.EIO, f"{path} cannot be read: {error}") from error
        owner = self._owner
        if (meta.cluster_id, meta.node_id) != (owner.cluster_id, owner.node_id):
            raise InvalidConfigurationError(
                f"log.dirs={str(self.path)!r} is not valid: it belongs to broker {meta.node_id} of"
                f" cluster {meta.cluster_id!r}, not to broker {owner.node_id} of cluster"
                f" {owner.cluster_id!r}; use an empty directory"
            )
        if meta.directory_id is None:
            self.identify()
        else:
            self.id = meta.directory_id


def _make(path: Path) -> None:
    """Creates a dir and its parents durably, so that a crash cannot lose their contents."""
    missing = [ancestor for ancestor in (path, *path.parents) if not exists(ancestor)]
    path.mkdir(parents=True, exist_ok=True)
    for created in missing:
        fsync_directory(created.parent)


def unique_name(name: str, suffix: str) -> str:
    """A unique name for a directory that is set aside; truncated if too long, as in Kafka."""
    unique = f".{os.urandom(16).hex()}{suffix}"
    return name[: MAX_NAME_BYTES - len(unique)] + unique


def read_topic_id(directory: Path) -> KafkaUuid | None:
    """The topic id in `partition.metadata`; None when there is none that can be read. Blocks."""
    try:
        return parse_partition_metadata((directory / PARTITION_METADATA_NAME).read_bytes())
    except FileNotFoundError, CorruptIndexError:
        return None


def is_emptied(directory: Path) -> bool:
    """Whether a partition's directory is missing, or has lost all its segments unexpectedly. Blocks.

    A directory with the `REMOTE_CHECK_NAME` marker does not count, because the marker is a sign
    that the broker itself has removed the last segment.
    """
    try:
        with os.scandir(directory) as entries:
            return not any(
                LOG_SUFFIX in entry.name or entry.name == REMOTE_CHECK_NAME for entry in entries
            )
    except OSError as error:
        # Only a missing directory counts. Any other failure is handled when the log is opened.
        return isinstance(error, FileNotFoundError)


def _read_broker_epoch(marker: Path) -> int:
    try:
        epoch = json.loads(marker.read_bytes())["brokerEpoch"]
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return -1
    return epoch if isinstance(epoch, int) and 0 < epoch < 2**63 else -1
