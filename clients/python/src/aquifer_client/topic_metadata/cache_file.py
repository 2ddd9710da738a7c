"""The SQLite file that caches the segment metadata read from the metadata topic.

It is derived data, so it is discarded on any doubt.
"""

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
    """Runs SQLite transactions in one thread, and opens the file on first use.

    A clean shutdown writes a *shutdown record* beside the file, with the file's size and
    modification time. Only a start without that record checks the file's integrity.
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
        """Returns the connection, opening and checking the file on first use.

        Raises `sqlite3.DatabaseError` if the file is damaged, has another format, or was filled
        from a metadata topic whose id is not `topic_id`.
        """
        if self._database is None:
            # The shutdown record is checked first, since opening may change the file's time.
            was_clean = self._take_shutdown_record()
            self._database = database = sqlite3.connect(self._path or "", timeout=0)
            database.executescript(_PRAGMAS)
            (version,) = database.execute("PRAGMA user_version").fetchone()
            if version == 0:  # The file is new.
                database.executescript(SCHEMA)
            elif version != SCHEMA_VERSION:
                raise sqlite3.DatabaseError(f"it has format {version}")
            elif not was_clean:
                verdict = database.execute("PRAGMA integrity_check(1)").fetchall()
                if verdict != [("ok",)]:
                    raise sqlite3.DatabaseError("it failed the integrity check")
        # `_topic_id` remembers the last id that passed this check, which saves the query.
        if topic_id != self._topic_id:
            rows_of_other_topics = self._database.execute(
                "SELECT 1 FROM position WHERE topic_id <> ?", (topic_id,)
            ).fetchall()
            if rows_of_other_topics:
                raise sqlite3.DatabaseError("it belongs to another topic")
            self._topic_id = topic_id
        return self._database

    def _take_shutdown_record(self) -> bool:
        """Deletes the shutdown record, and returns whether there was one.

        Raises `sqlite3.DatabaseError` if the file has changed since the record was written.
        """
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
        """Closes the cache after an error, so that the next transaction starts with an empty one.

        A file with bad content is deleted, and its path is used again. If the path itself is
        unusable (locked, full, read-only or failing), the cache moves to a temporary file.
        """
        if self._database is not None:
            self._database.close()
        self._database = None
        path = self._path
        # None selects a temporary file. The path is restored below, once the bad file is deleted.
        self._path = None
        sqlite_error_name = getattr(error, "sqlite_errorname", "")
        is_path_unusable = isinstance(error, OSError) or sqlite_error_name.startswith(_UNUSABLE)
        if path is not None and not is_path_unusable:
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
