"""A segment's `.log` file: vectored appends, and reads that do not block the event loop."""

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from aquifer_core.formats.batches.checksum import Buffer

from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.segments.open_files import needs_free_file

# The kernel takes at most this many pieces in one vectored write.
_MAX_PIECES = 1024
_NOWAIT_REFUSED = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})


class LogFile:
    """An append-only file, opened when first needed.

    Use it in the event loop's thread. Work in other threads holds a *pin* (see `pinned`), so that
    the descriptor stays valid until the work is done, even if the segment is deleted meanwhile.
    """

    __slots__ = ("_descriptor", "_doomed", "_pins", "path", "size_bytes", "truncations")

    _nowait_supported = hasattr(os, "RWF_NOWAIT")

    def __init__(self, path: Path, *, create: bool = False) -> None:
        """Opens an existing file lazily, or makes an empty one now.

        Raises:
            OSError: The file does not exist or cannot be made.
        """
        self.path = path
        self._descriptor = -1  # -1 while the file is not open.
        self.truncations = 0  # A count, by which other code can notice that the file was truncated.
        self._pins = 0
        self._doomed = False  # Whether to close the file when the last pin is released.
        if create:
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o644)
        self.size_bytes = 0 if create else path.stat().st_size

    @property
    def descriptor(self) -> int:
        """The open descriptor; only valid until control returns to the event loop unless pinned.

        Raises:
            TooManyOpenFilesError: No file descriptor is available.
        """
        if self._descriptor < 0:
            with needs_free_file(self.path):
                self._descriptor = os.open(self.path, os.O_RDWR)
        return self._descriptor

    @contextmanager
    def pinned(self) -> Iterator[int]:
        """Keeps the descriptor open for work in another thread; enter and leave in the event loop's thread."""
        descriptor = self.descriptor
        self._pins += 1
        try:
            yield descriptor
        finally:
            self._pins -= 1
            if self._doomed and not self._pins:
                self._close_now()

    def append(self, pieces: Sequence[Buffer], size_bytes: int) -> int:
        """Writes pieces sequentially at the end; returns the position of the first byte.

        Raises:
            OSError: The append was rolled back, if the disk allowed it.
        """
        position = self.size_bytes
        if len(pieces) > _MAX_PIECES:
            pieces = (b"".join(pieces),)
        try:
            written = os.pwritev(self.descriptor, pieces, position)
            if written != size_bytes:
                self._write_rest(pieces, position, written)
        except OSError:
            self._drop_torn_write(position)
            raise
        self.size_bytes = position + size_bytes
        return position

    def read_now(self, position: int, size: int) -> bytes:
        """Reads at most `size` bytes, waiting for the disk if need be."""
        return os.pread(self.descriptor, size, position)

    async def read(self, position: int, size: int) -> Buffer:
        """Reads at most `size` bytes: cached pages immediately, and the rest in a thread.

        Where the system cannot read from the page cache alone (RWF_NOWAIT), the whole read blocks.
        """
        if not LogFile._nowait_supported:
            return os.pread(self.descriptor, size, position)
        buffer = bytearray(size)
        read_bytes = self._read_cached(buffer, position)
        if read_bytes is None:
            return os.pread(self.descriptor, size, position)
        available_bytes = min(size, self.size_bytes - position)
        if read_bytes < available_bytes:
            with self.pinned() as descriptor:
                rest = memoryview(buffer)[read_bytes:available_bytes]
                read_bytes += await on_disk(os.preadv, descriptor, [rest], position + read_bytes)
        return buffer if read_bytes == size else memoryview(buffer)[:read_bytes]

    def truncate(self, size_bytes: int) -> None:
        self.truncations += 1
        os.ftruncate(self.descriptor, size_bytes)
        self.size_bytes = size_bytes

    def close(self) -> None:
        """Closes now, or when the last pin is released."""
        if self._pins:
            self._doomed = True
        else:
            self._close_now()

    def _read_cached(self, buffer: bytearray, position: int) -> int | None:
        """Reads into `buffer` from the page cache only, and returns the number of bytes.

        Returns None if the file system does not support such reads.
        """
        try:
            return os.preadv(self.descriptor, [buffer], position, os.RWF_NOWAIT)
        except BlockingIOError:
            return 0
        except OSError as error:
            if error.errno not in _NOWAIT_REFUSED:
                raise
            LogFile._nowait_supported = False
            return None

    def _write_rest(self, pieces: Sequence[Buffer], position: int, written: int) -> None:
        rest = memoryview(b"".join(pieces))[written:]
        position += written
        while rest:
            count = os.pwrite(self.descriptor, rest, position)
            rest, position = rest[count:], position + count

    def _drop_torn_write(self, size_bytes: int) -> None:
        try:
            os.ftruncate(self.descriptor, size_bytes)
        except OSError:
            # The original error takes the log dir offline; recovery truncates the torn batch.
            return

    def _close_now(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        self._doomed = False
        if descriptor >= 0:
            os.close(descriptor)
