"""On-disk chunk cache with a size limit shared by all worker processes."""

import asyncio
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from sqlite3 import DatabaseError as IndexDamage
from sqlite3 import Error as IndexFailure
from typing import Final

import structlog
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.paths import entries_like, exists

from aquifer_storage.adapters.disk_cache.index import DiskCacheIndex, is_damage
from aquifer_storage.domain.read.chunk_cache import ChunkKey

logger = structlog.get_logger(__name__)


_READ_THREADS: Final = 4
_MAX_WAITING_PUTS: Final = 16
_MAX_TOUCHED: Final = 1000
_OLD_PART_S: Final = 3600.0
_TIMEOUT_S: Final = 10.0
_BYPASS_S: Final = 30.0


class DiskCache:
    """Implements `domain.ports.HeldChunks` over a folder.

    Each chunk is a file, written under a temporary name and renamed. A SQLite index holds sizes and last use,
    so neither startup nor eviction scans the directory. Reads never wait for the index, and an open file
    survives eviction. A failing disk only disables the cache: after one timeout it is bypassed for a while.

    An entry is indexed before its file is created and until it is deleted, so a crash leaves no
    untracked file.

    Reads run in a pool of threads. All changes, and every use of the index, run in one writer
    thread. A read only *touches* its entry: it notes the time in memory, for the index to get later.
    """

    def __init__(self, root: Path, capacity_bytes: int, *, timeout_s: float = _TIMEOUT_S) -> None:
        """Open or create the folder. Any excess over the capacity is evicted on the next write."""
        self._chunks = root / "chunks"
        self._chunks.mkdir(parents=True, exist_ok=True)
        self._capacity_bytes = capacity_bytes
        self._index = DiskCacheIndex(root / "index.sqlite3", self._forget_all)
        self._readers = ThreadPoolExecutor(_READ_THREADS, thread_name_prefix="disk-read")
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="disk-write")
        self._lock = threading.Lock()  # Guards `_touched` and `_waiting_puts`.
        # Entry name -> time of its last read in ns, for the reads that the index does not have yet.
        self._touched: dict[str, int] = {}
        self._waiting_puts = 0  # Writes that are queued for the writer thread.
        self._timeout_s = timeout_s
        self._bypassed_until_s = 0.0  # Until this monotonic time, reads skip the disk.
        self._writer.submit(self._guarded, self._open)

    async def get(self, key: ChunkKey) -> bytes | None:
        """The bytes of an entry; None if it is missing or unreadable."""
        if time.monotonic() < self._bypassed_until_s:
            return None
        name = _name(key)
        data = await self._run(self._readers, lambda: self._read(name))
        if data is not None:
            self._touch(name)
        return data

    def put(self, key: ChunkKey, data: bytes) -> None:
        """Queue a write; it is dropped if the disk cannot keep up."""
        with self._lock:
            if self._waiting_puts >= _MAX_WAITING_PUTS:
                return
            self._waiting_puts += 1
        self._writer.submit(self._guarded, lambda: self._write(_name(key), data))

    async def drop(self, key: ChunkKey) -> None:
        await self._run(self._writer, lambda: self._guarded(lambda: self._remove_one(_name(key))))

    async def forget(self, segment_id: KafkaUuid) -> None:
        prefix = segment_id.raw.hex()
        await self._run(self._writer, lambda: self._guarded(lambda: self._remove_all(prefix)))

    async def close(self) -> None:
        """Flush queued writes and close. Idempotent."""
        with suppress(RuntimeError):  # closed already
            await self._run(self._writer, lambda: self._guarded(self._close))
        self._writer.shutdown(wait=False)
        self._readers.shutdown(wait=False)

    async def _run[T](self, pool: ThreadPoolExecutor, call: Callable[[], T]) -> T | None:
        """Runs a call in a thread of `pool`, and returns its result; None if the disk times out.

        A call that has started keeps running. After a read has timed out, reads bypass the cache
        for `_BYPASS_S`.
        """
        running = asyncio.get_running_loop().run_in_executor(pool, call)
        done, _ = await asyncio.wait([running], timeout=self._timeout_s)
        if done:
            return running.result()
        if pool is self._readers:
            running.cancel()
            self._bypassed_until_s = time.monotonic() + _BYPASS_S
        logger.warning("disk_cache_does_not_answer", folder=str(self._chunks))
        return None

    def _guarded(self, action: Callable[[], None]) -> None:
        """Runs an action of the writer thread, and logs a failure of the disk or the index.

        A corrupt index is recreated. The action is not repeated.
        """
        try:
            try:
                action()
            except IndexDamage as error:
                if not is_damage(error):
                    raise
                self._index.renew(error)
        except (OSError, IndexFailure) as error:
            logger.warning("disk_cache_failed", folder=str(self._chunks), error=repr(error))

    def _open(self) -> None:
        """Opens the index, and deletes old temporary files that unfinished writes have left."""
        self._index.open()
        old_s = time.time() - _OLD_PART_S
        for part in entries_like(self._chunks, "*.part"):
            with suppress(FileNotFoundError):  # its process has just finished it
                if part.stat().st_mtime < old_s:
                    part.unlink()

    def _close(self) -> None:
        self._flush_touched()
        self._index.close()

    def _path(self, name: str) -> Path:
        return self._chunks / name[:2] / name

    def _read(self, name: str) -> bytes | None:
        try:
            return self._path(name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            logger.warning("disk_cache_failed", entry=name, error=repr(error))
            return None

    def _write(self, name: str, data: bytes) -> None:
        """Stores a chunk, after evicting the least recently used entries to make room.

        The entry is indexed first. The data is then written to a temporary file, which is renamed
        only if the entry still exists. A chunk that is larger than the whole cache is dropped.
        """
        with self._lock:
            self._waiting_puts -= 1
        self._flush_touched()
        if len(data) > self._capacity_bytes:
            return
        with self._index.transaction():
            self._make_room(len(data))
            self._index.add(name, len(data), time.time_ns())
        temporary = self._chunks / f"{name}.{os.getpid()}.part"
        target = self._path(name)
        try:
            target.parent.mkdir(exist_ok=True)
            temporary.write_bytes(data)
            with self._index.transaction():
                if self._index.holds(name):  # else another process has evicted it already
                    temporary.replace(target)
        except OSError:
            with self._index.transaction():
                if not exists(target):  # a missing file must not count toward the capacity
                    self._index.remove(name)
            raise
        finally:
            temporary.unlink(missing_ok=True)

    def _make_room(self, size_bytes: int) -> None:
        while self._index.used_bytes() + size_bytes > self._capacity_bytes:
            oldest = self._index.oldest()
            if oldest is None:
                return
            self._remove(oldest)

    def _remove(self, name: str) -> None:
        self._path(name).unlink(missing_ok=True)
        self._index.remove(name)

    def _remove_one(self, name: str) -> None:
        with self._index.transaction():
            self._remove(name)

    def _remove_all(self, prefix: str) -> None:
        with self._index.transaction():
            for name in self._index.names_of(prefix):
                self._remove(name)

    def _forget_all(self) -> None:
        """Delete all files after the index was recreated; untracked files would never be evicted."""
        for path in self._chunks.glob("??/*"):
            path.unlink(missing_ok=True)

    def _touch(self, name: str) -> None:
        """Notes that an entry was read, and has the index updated once `_MAX_TOUCHED` entries wait."""
        with self._lock:
            self._touched[name] = time.time_ns()
            is_many = len(self._touched) == _MAX_TOUCHED
        if is_many:
            self._writer.submit(self._guarded, self._flush_touched)

    def _flush_touched(self) -> None:
        with self._lock:
            touched, self._touched = self._touched, {}
        if touched:
            self._index.touch(touched)


def _name(key: ChunkKey) -> str:
    return f"{key.segment_id.raw.hex()}-{key.number}"
