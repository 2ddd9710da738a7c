"""The SQLite file behind the cache. It is derived data: on any doubt it is discarded."""

import asyncio
import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.concurrency.shielding import shielded

from aquifer_client.topic_metadata.errors import not_ready
from aquifer_client.topic_metadata.partition_view import SCHEMA, SCHEMA_VERSION

logger = structlog.get_logger(__name__)


_UNUSABLE: Final = tuple(
    f"SQLITE_{name}" for name in ("BUSY", "CANTOPEN", "FULL", "IOERR", "READONLY")
)
_PRAGMAS: Final = (
    "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;"
)


class CacheFile:
    """Runs transactions in one thread, opening the file on first use.

    A clean shutdown records the file's size and time beside it. Only a start without that record scans the file.
    """

    def __init__(self, path: Path | None) -> None:
        """Uses the file at `path`. Without a usable path, SQLite provides a temporary file."""
        self._path = path
        self._database: sqlite3.Connection | None = None
        self._topic_id = ""
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="metadata-cache")

    async def run[T](self, topic_id: str, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run a transaction on the cache of a metadata topic.

        Raises:
            RemoteStorageUnavailableError: the cache was discarded; the next call finds it empty.
        """
        return await asyncio.wrap_future(self._thread.submit(self._run, topic_id, work))

    async def close(self) -> None:
        """Finish queued work and close the file."""
        closing = self._thread.submit(self._close)
        self._thread.shutdown(wait=False)
        await shielded(asyncio.wrap_future(closing))

    def _run[T](self, topic_id: str, work: Callable[[sqlite3.Connection], T]) -> T:
        try:
            with self._open(topic_id) as database:
                return work(database)
        except (sqlite3.DatabaseError, OSError, UnicodeDecodeError) as error:
            self._discard(error)
            raise not_ready("its local cache is being rebuilt") from error

    def _open(self, topic_id: str) -> sqlite3.Connection:
        if self._database is None:
            # Fingerprinted first, since opening may touch the file.
            was_clean = self._take_shutdown_record()
            self._database = database = sqlite3.connect(self._path or "", timeout=0)
            database.executescript(_PRAGMAS)
            (version,) = database.execute("PRAGMA user_version").fetchone()
            if version == 0:
                database.executescript(SCHEMA)
            elif version != SCHEMA_VERSION:
                raise sqlite3.DatabaseError(f"it has format {version}")
            elif not was_clean and database.execute("PRAGMA integrity_check(1)").fetchall() != [
                ("ok",)
            ]:
                raise sqlite3.DatabaseError("it failed the integrity check")
        if topic_id != self._topic_id:
            if self._database.execute(
                "SELECT 1 FROM position WHERE topic_id <> ?", (topic_id,)
            ).fetchall():
                raise sqlite3.DatabaseError("it belongs to another topic")
            self._topic_id = topic_id
        return self._database

    def _take_shutdown_record(self) -> bool:
        if self._path is None:
            return False
        record = Path(f"{self._path}-clean")
        try:
            recorded = record.read_bytes()
            record.unlink()
            if recorded != _fingerprint(self._path):
                raise sqlite3.DatabaseError("it was modified after the last shutdown")
        except FileNotFoundError:
            return False
        return True

    def _discard(self, error: Exception) -> None:
        if self._database is not None:
            self._database.close()
        path, self._database, self._path = self._path, None, None
        is_unusable = isinstance(error, OSError) or getattr(
            error, "sqlite_errorname", ""
        ).startswith(_UNUSABLE)
        if path is not None and not is_unusable:
            with suppress(OSError):
                for suffix in ("-wal", ""):
                    Path(f"{path}{suffix}").unlink(missing_ok=True)
                self._path = path
        logger.warning(
            "metadata_cache_discarded",
            path=str(path),
            error=str(error),
            rebuilding_in=str(self._path or "a temporary file"),
        )

    def _close(self) -> None:
        if self._database is not None:
            self._database.close()
            if self._path is not None:
                with suppress(OSError):
                    Path(f"{self._path}-clean").write_bytes(_fingerprint(self._path))


def _fingerprint(path: Path) -> bytes:
    status = path.stat()
    return f"{status.st_size} {status.st_mtime_ns}\n".encode()
