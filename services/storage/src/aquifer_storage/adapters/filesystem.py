"""An object store whose objects are files under a directory.

Every write and multipart upload goes to a temporary file in `.uploads` first. A file is *stamped*
with an extended attribute, which shows that Aquifer wrote it.
"""

import errno
import hashlib
import os
import re
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from uuid import uuid4

from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    InternalError,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_rpc.process.durability import flush_path
from aquifer_rpc.process.paths import ABSENT, entries_like, exists, is_file

from aquifer_storage.adapters.long_keys import join_key, split_key
from aquifer_storage.adapters.request_record import RequestTotals
from aquifer_storage.adapters.worker_threads import WorkerThreads
from aquifer_storage.domain.ports import (
    LifecycleRule,
    ObjectInfo,
    ObjectUpload,
    Surcharges,
    Written,
)

_TEMPORARY: Final = ".uploads"
_TEMPORARY_NAME: Final = re.compile(r"(?:[0-9a-f]{32}|probe)-[0-9a-f]{32}")
_STAMP_ATTRIBUTE: Final = "user.writer"
_STAMP: Final = b"aquifer"
_RETRY_AFTER_MS: Final = 1_000
_ATTEMPTS: Final = 1_000
"""Attempts to write into a directory that concurrent deletions may remove."""


class FilesystemObjectStore:
    """Objects are files under a root directory; implements `domain.ports.ObjectStore`.

    An object appears by an atomic rename of a synced file, so that readers and a crash see all of it or nothing.
    """

    backend: Final = "filesystem"

    def __init__(self, root: Path, *, threads: int = 8) -> None:
        self._root = root
        self._temporary = root / _TEMPORARY
        self._threads = WorkerThreads(threads, "filesystem")
        self._replacing = threading.Lock()
        self.totals = RequestTotals(self.backend)

    async def put(self, key: str, data: Buffer) -> Written:
        await self.request("put_object", key, lambda: self._write(key, data), len(data))
        return Written.YES

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        """Write an object unless it exists. No checksum is confirmed, because checking a file's size is cheap."""
        is_written = await self.request(
            "put_object", key, lambda: self._write(key, data, replace=False), len(data)
        )
        return Written.YES if is_written else Written.NOT

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        """Replace an object if it is unchanged. Only another process can race with the check."""
        is_written = await self.request(
            "put_object", key, lambda: self._replace(key, data, found), len(data)
        )
        return Written.YES if is_written else Written.NOT

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        target = self._path(key)
        path = self._temporary_file(key)
        await self.request("create_upload", key, lambda: _make_file(path))
        return _FileUpload(self, key, path, target, part_size_bytes)

    async def abort_uploads(self, key: str) -> int:
        paths = await self.request("list_uploads", key, lambda: self._uploads(key))
        for path in paths:
            await self.request("abort_upload", key, lambda: path.unlink(missing_ok=True))  # noqa: B023
        return len(paths)

    async def upload_keys(self, prefix: str) -> AsyncIterator[str]:
        """Yield nothing: uploads are private temporary files, never another program's."""
        keys: tuple[str, ...] = ()
        for key in keys:
            yield key

    async def abort_stale_uploads(self, older_than_s: float) -> int:
        """Deletes Aquifer's temporary files that were last written over `older_than_s` ago.

        Their age is measured by the file system's clock. Returns how many were deleted.
        """
        touched_before_s = await self.store_time_ms() / 1000 - older_than_s
        paths = await self.request(
            "list_uploads", "", lambda: self._stale_uploads(touched_before_s)
        )
        for path in paths:
            await self.request("abort_upload", path.name, lambda: path.unlink(missing_ok=True))  # noqa: B023
        return len(paths)

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        path = self._path(key)
        return await self.request("get_object", key, lambda: _read(path, position, length_bytes))

    async def read(
        self, key: str, position: int, lengths_bytes: Sequence[int]
    ) -> AsyncGenerator[bytes]:
        for length_bytes in lengths_bytes:
            yield await self.get(key, position, length_bytes)
            position += length_bytes

    async def size_bytes(self, key: str) -> int | None:
        path = self._path(key)
        try:
            return await self.request("head_object", key, lambda: path.stat().st_size)
        except RemoteResourceNotFoundError:
            return None

    async def is_stamped(self, key: str) -> bool | None:
        """Whether Aquifer wrote an object; None if it does not exist. False without extended attributes."""
        path = self._path(key)
        try:
            return await self.request("head_object", key, lambda: _is_stamped(path))
        except RemoteResourceNotFoundError:
            return None

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects in order, and any directories left empty."""
        for key in keys:
            path = self._path(key)
            await self.request("delete_object", key, lambda: self._unlink(path))  # noqa: B023

    async def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        for info in await self.request("list_objects", prefix, lambda: self._find(prefix)):
            yield info

    async def check(self) -> None:
        """Check that the root directory is writable, creating it if needed."""
        await self.request("head_bucket", "", self._probe)

    async def store_time_ms(self) -> int:
        """The file system's time, which may be a remote machine's."""
        return await self.request("head_bucket", "", self._probe)

    async def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        """A directory has none."""
        return {}

    async def lifecycle_rules(self, kept_key: str) -> Sequence[LifecycleRule]:
        """A directory has none."""
        return ()

    async def refuses_damage(self, key: str) -> bool:
        """Always true: there is no network transfer to corrupt."""
        return True

    async def close(self) -> None:
        self._threads.close()

    async def request[T](
        self, operation: str, key: str, call: Callable[[], T], sent_bytes: int = 0
    ) -> T:
        """Runs a blocking operation in a worker thread, records it as a request, and translates its error."""
        with self.totals.record(operation, key, body_bytes=sent_bytes) as record:
            try:
                answer = await self._threads.run(call)
            except (OSError, ValueError) as error:
                raise _translated(error, operation, key) from error
            record.sent(sent_bytes)
            record.received(len(answer) if isinstance(answer, bytes) else 0)
            return answer

    def publish(self, temporary: Path, path: Path, *, replace: bool) -> bool:
        """Makes a temporary file durable and visible at `path`. Blocks.

        With `replace`, the file is renamed over any existing one. Otherwise it is hard-linked,
        which fails atomically if `path` exists; the result is then False. The loop repeats only if
        a concurrent deletion has removed the parent directory.
        """
        flush_path(temporary)
        for _ in range(_ATTEMPTS):
            with suppress(FileExistsError, FileNotFoundError):  # deletions remove empty directories
                path.parent.mkdir(parents=True, exist_ok=True)
            try:
                if replace:
                    temporary.replace(path)
                else:
                    path.hardlink_to(temporary)
            except FileExistsError:
                # The existing file's writer may not have synced its directory entry yet.
                _sync_names(path, self._root)
                return False
            except FileNotFoundError:
                if not exists(temporary):  # The upload was aborted.
                    raise
                continue  # a concurrent deletion removed the directory
            _sync_names(path, self._root)
            return True
        raise RemoteStorageUnavailableError(
            f"cannot create directory {path.parent}", retry_after_ms=_RETRY_AFTER_MS
        )

    def _path(self, key: str) -> Path:
        path = self._root / split_key(key)
        if ".." in path.parts or not path.is_relative_to(self._root):
            raise InternalError(f"object key {key!r} points outside the store")
        return path

    def _temporary_file(self, key: str) -> Path:
        return self._temporary / f"{_digest(key)}-{uuid4().hex}"

    def _uploads(self, key: str) -> list[Path]:
        return entries_like(self._temporary, f"{_digest(key)}-*")

    def _stale_uploads(self, touched_before_s: float) -> list[Path]:
        """Returns Aquifer's temporary files that were last written before the given time."""
        stale = []
        for path in entries_like(self._temporary, "*"):
            with suppress(FileNotFoundError):
                if _TEMPORARY_NAME.fullmatch(path.name) and path.stat().st_mtime < touched_before_s:
                    stale.append(path)
        return stale

    def _write(self, key: str, data: Buffer, *, replace: bool = True) -> bool:
        """Writes an object through a temporary file; returns False if it exists and `replace` is off."""
        path = self._path(key)
        temporary = self._temporary_file(key)
        _make_file(temporary)
        try:
            temporary.write_bytes(data)
            return self.publish(temporary, path, replace=replace)
        finally:
            temporary.unlink(missing_ok=True)

    def _replace(self, key: str, data: Buffer, found: bytes) -> bool:
        path = self._path(key)
        with self._replacing:
            return is_file(path) and path.read_bytes() == found and self._write(key, data)

    def _unlink(self, path: Path) -> None:
        """Deletes a file and the directories that this leaves empty, and syncs the first one that stays."""
        path.unlink(missing_ok=True)
        for folder in path.parents:
            if folder == self._root or not _is_removed(folder):
                _sync_directory(folder)
                return

    def _find(self, prefix: str) -> list[ObjectInfo]:
        """Returns the objects whose keys begin with `prefix`, sorted by key.

        It walks the deepest directory that can hold all of them, and skips the temporary files.
        """
        # A key's parts that are too long for a file name are split on disk, and joined again below.
        folder = (self._root / split_key(prefix)).parent if "/" in prefix else self._root
        objects = []
        for directory, subdirectories, files in os.walk(folder, onerror=_fail_listing):
            if Path(directory) == self._root:
                subdirectories[:] = [name for name in subdirectories if name != _TEMPORARY]
            for name in files:
                path = Path(directory) / name
                key = join_key(path.relative_to(self._root).as_posix())
                if key.startswith(prefix):
                    with suppress(FileNotFoundError):
                        objects.append(_listed(key, path.stat()))
        return sorted(objects, key=lambda listed: listed.key)

    def _probe(self) -> int:
        """Writes and deletes an empty file, and returns its modification time in ms."""
        self._temporary.mkdir(parents=True, exist_ok=True)
        probe = self._temporary / f"probe-{uuid4().hex}"
        probe.write_bytes(b"")
        written_ms = probe.stat().st_mtime_ns // 1_000_000
        probe.unlink()
        return written_ms


class _FileUpload:
    """A file that is written in parts; implements `domain.ports.ObjectUpload`."""

    def __init__(
        self, store: FilesystemObjectStore, key: str, path: Path, target: Path, part_size_bytes: int
    ) -> None:
        self._store = store
        self._key = key
        self._path = path
        self._target = target
        self._part_size_bytes = part_size_bytes

    async def put_part(self, number: int, data: Buffer) -> None:
        position = (number - 1) * self._part_size_bytes
        with self._not_gone():
            await self._store.request(
                "upload_part", self._key, lambda: _write_at(self._path, position, data), len(data)
            )

    async def complete(self) -> bool:
        """Publishes the file, and returns False if the object already exists."""
        with self._not_gone():
            is_created = await self._store.request(
                "complete_upload",
                self._key,
                lambda: self._store.publish(self._path, self._target, replace=False),
            )
        await self.abort()  # Removes the temporary name, which the hard link has left in place.
        return is_created

    async def abort(self) -> None:
        await self._store.request(
            "abort_upload", self._key, lambda: self._path.unlink(missing_ok=True)
        )

    @contextmanager
    def _not_gone(self) -> Iterator[None]:
        """Report a missing temporary file as an aborted upload, and not as a missing object."""
        try:
            yield
        except RemoteResourceNotFoundError as error:
            raise ConcurrentUpdateError(
                f"the upload of {self._key} was aborted: {error.message}"
            ) from error


def _sync_names(path: Path, root: Path) -> None:
    """Fsync the directory entries of a file and of its parents, which their creator may not have synced yet."""
    for folder in path.parents:
        _sync_directory(folder)
        if folder == root:
            return


def _sync_directory(folder: Path) -> None:
    with suppress(FileNotFoundError):  # deleted meanwhile
        flush_path(folder)


def _fail_listing(error: OSError) -> None:
    """An unreadable folder must not pass for an empty one. A volume's `lost+found` holds no objects."""
    if not isinstance(error, ABSENT) and Path(error.filename).name != "lost+found":
        raise error


def _is_removed(folder: Path) -> bool:
    """Removes a directory if it is empty, and returns whether it is gone."""
    try:
        folder.rmdir()
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return True


def _make_file(path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    if sys.platform == "linux":
        with _optional_attribute():
            os.setxattr(path, _STAMP_ATTRIBUTE, _STAMP)


def _is_stamped(path: Path) -> bool:
    path.stat()  # Raises if the file does not exist.
    if sys.platform == "linux":
        with _optional_attribute():
            return os.getxattr(path, _STAMP_ATTRIBUTE) == _STAMP
    return False


@contextmanager
def _optional_attribute() -> Iterator[None]:
    """Ignore that an extended attribute is missing, unsupported or forbidden."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP, errno.EPERM, errno.EACCES):
            raise


def _write_at(path: Path, position: int, data: Buffer) -> None:
    with path.open("r+b") as file:
        file.seek(position)
        file.write(data)


def _read(path: Path, position: int, length_bytes: int | None) -> bytes:
    """Reads from `position` up to `length_bytes`, or to the end. Past the end, the result is empty."""
    with path.open("rb") as file:
        left_bytes = max(0, os.fstat(file.fileno()).st_size - position)
        if not left_bytes:
            return b""
        file.seek(position)
        # Ask for no more than is left, because `read` allocates the requested size.
        return file.read(left_bytes if length_bytes is None else min(length_bytes, left_bytes))


def _digest(key: str) -> str:
    """A digest of a key, short enough for a file name."""
    return hashlib.sha256(key.encode()).hexdigest()[:32]


def _listed(key: str, status: os.stat_result) -> ObjectInfo:
    return ObjectInfo(
        key=key, size_bytes=status.st_size, modified_ms=status.st_mtime_ns // 1_000_000
    )


def _translated(error: OSError | ValueError, operation: str, key: str) -> AquiferError:
    text = f"{operation} of {key}: {error}"
    if isinstance(error, FileNotFoundError | NotADirectoryError):
        return RemoteResourceNotFoundError(text)
    if isinstance(error, OSError):
        return RemoteStorageUnavailableError(text, retry_after_ms=_RETRY_AFTER_MS)
    return InternalError(text)
