"""Root directory of the local remote indexes."""

import fcntl
import itertools
import shutil
import time
from collections.abc import Collection
from pathlib import Path
from typing import BinaryIO, Final, Self

import structlog
from aquifer_core.errors import CorruptIndexError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.process.paths import exists, is_dir

from aquifer_manager.adapters.remote_index.directory import IndexDirectory

logger = structlog.get_logger(__name__)

_DIRECTORY_NAME: Final = "remote-log-index"


class IndexStore:
    """Implements `RemoteIndexStore`: a directory `<topic id>-<partition>` for each partition. Every method blocks.

    Managers that share a directory each claim the first free subdirectory on entering the context.
    """

    def __init__(self, directory: Path, *, rotate_bytes: int, rotate_ms: int) -> None:
        """The store is a folder in `directory`. See `IndexDirectory` for the other arguments."""
        self._directory = directory / _DIRECTORY_NAME
        self._lock: BinaryIO | None = None
        self._rotate_bytes = rotate_bytes
        self._rotate_ms = rotate_ms

    def __enter__(self) -> Self:
        """Locks the first index directory that no other manager holds, and uses it from here on."""
        shared = self._directory.parent
        shared.mkdir(parents=True, exist_ok=True)
        for number in itertools.count():
            name = f"{_DIRECTORY_NAME}-{number}" if number else _DIRECTORY_NAME
            lock = (shared / f"{name}.lock").open("ab")
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                lock.close()
                continue
            self._lock, self._directory = lock, shared / name
            break
        return self

    def __exit__(self, *_: object) -> None:
        if self._lock is not None:
            self._lock.close()

    def open(self, tip: TopicIdPartition) -> IndexDirectory:
        """Opens a partition's index. A corrupt index is deleted, and an empty one is returned."""
        path = self._directory / _name(tip)
        try:
            return IndexDirectory.open(
                path, rotate_bytes=self._rotate_bytes, rotate_ms=self._rotate_ms
            )
        except CorruptIndexError as error:
            logger.warning("remote_index_is_damaged", partition=str(tip), error=str(error))
            self.delete(tip)
            return IndexDirectory(path, rotate_bytes=self._rotate_bytes, rotate_ms=self._rotate_ms)

    def delete(self, tip: TopicIdPartition) -> None:
        path = self._directory / _name(tip)
        if exists(path):
            shutil.rmtree(path)

    def delete_unused(self, used: Collection[TopicIdPartition], unused_for_s: float) -> int:
        """Deletes the indexes outside `used` that were not written for `unused_for_s`.

        Returns how many it has deleted.
        """
        if not is_dir(self._directory):
            return 0
        names = {_name(tip) for tip in used}
        before_s = time.time() - unused_for_s
        old = [
            path
            for path in self._directory.iterdir()
            if path.name not in names and _written_s(path) < before_s
        ]
        for path in old:
            shutil.rmtree(path)
        return len(old)


def _name(tip: TopicIdPartition) -> str:
    return f"{tip.topic_id}-{tip.partition}"


def _written_s(path: Path) -> float:
    return max(entry.stat().st_mtime for entry in (path, *path.iterdir()))
