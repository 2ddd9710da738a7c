"""Remembers the newest database position that a process has seen, and sends it with every request.

A database position is a point in the metadata database's history. If a caller has seen a later
position than the database has, the metadata service knows that the database has lost commits.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_core.cluster_metadata.database_position import POSITION_HEADER, DatabasePosition
from aquifer_core.errors import AquiferError, ErrorReason

from aquifer_rpc.client.position_file import flush_position, read_position, write_position
from aquifer_rpc.context_variables import set_within
from aquifer_rpc.process.supervised import SupervisedLoop

logger = structlog.get_logger(__name__)

PLUGIN_WITNESS: Final[ContextVar[DatabaseWitness | None]] = ContextVar(
    "aquifer_plugin_witness", default=None
)
"""The witness for the channels of plugins, which `DatabaseWitness.for_plugins` sets."""

_WRITE_WAIT_S: Final = 0.5
_FLUSH_INTERVAL_S: Final = 1.0


class DatabaseWitness:
    """A process's newest database position, kept in files so that it outlives the process.

    A position is written before the response that brought it is returned, and flushed within a
    second. A disk that fails or hangs does not stop the calls.
    """

    def __init__(
        self,
        directories: Sequence[Path],
        *,
        only_beside: str = ".",
        on_refused: Callable[[AquiferError], None] = lambda _error: None,
    ) -> None:
        """Configures the witness without reading its files.

        Args:
            directories: The position is stored in each of them.
            only_beside: The name of a file. A directory without that file is skipped, because it
                may be an empty mount point. The default requires no file.
            on_refused: Called whenever the service reports that its database has lost commits.
        """
        self.position: DatabasePosition | None = None
        self._directories = directories
        self._only_beside = only_beside
        self._on_refused = on_refused
        # The newest position written to the files, and the newest one flushed to the disk.
        self._written: DatabasePosition | None = None
        self._flushed: DatabasePosition | None = None
        self._writing: asyncio.Future[None] | None = None  # The write in progress.
        # Whether that write has already taken too long for callers to wait for it.
        self._is_write_stalled = False
        # Each (directory, action) whose error has been logged, and that has not succeeded since.
        self._failing: set[tuple[Path, str]] = set()
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Loads the newest position from the directories' files, and starts the periodic flush."""
        saved_positions = await asyncio.to_thread(
            lambda: list(map(read_position, self._directories))
        )
        self.position = self._written = self._flushed = max(
            filter(None, saved_positions), default=None
        )
        self._running.push_async_callback(self._close)
        await self._running.enter_async_context(
            SupervisedLoop("database position", self._flush, interval_s=_FLUSH_INTERVAL_S)
        )
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()

    def for_plugins(self) -> AbstractContextManager[None]:
        """Gives this witness to the channels of the plugins that are configured in the block.

        It cannot be passed in a plugin's properties, because those hold only text.
        """
        return set_within(PLUGIN_WITNESS, self)

    def headers(self) -> tuple[tuple[str, str], ...]:
        """Returns the headers for a request."""
        return () if self.position is None else ((POSITION_HEADER, str(self.position)),)

    async def observe(self, text: str) -> None:
        """Records the position that a response carried, and waits briefly until it is written.

        If a write takes longer than `_WRITE_WAIT_S`, no caller waits again until that write has
        ended.
        """
        position = DatabasePosition.parse(text)
        if position is None:
            return
        self.position = max(position, self.position or position)
        if not self._directories:
            return
        # A write that is already in progress may have an older position, so another may be needed.
        while not self._is_write_stalled and (self._written is None or self._written < position):
            writing = self._writing or self._start_write(self.position)
            await asyncio.wait([writing], timeout=_WRITE_WAIT_S)
            self._is_write_stalled = not writing.done()

    def failed(self, error: AquiferError) -> None:
        """Calls `on_refused` if a call failed because the database is outdated."""
        if error.reason is ErrorReason.DATABASE_OUTDATED:
            self._on_refused(error)

    def _start_write(self, position: DatabasePosition) -> asyncio.Future[None]:
        """Starts writing the position to every directory in a thread, and returns the write's future."""

        def ended(_: object) -> None:
            self._writing, self._written, self._is_write_stalled = None, position, False

        self._writing = asyncio.get_running_loop().run_in_executor(
            None, self._in_each_directory, "write", lambda path: write_position(path, position)
        )
        self._writing.add_done_callback(ended)
        return self._writing

    async def _flush(self) -> None:
        await self.observe(str(self.position))  # catches up after a stall
        if (written := self._written) != self._flushed:
            await asyncio.to_thread(self._in_each_directory, "flush", flush_position)
            self._flushed = written

    async def _close(self) -> None:
        if self._writing is not None:
            await self._writing
        await self._flush()

    def _in_each_directory(self, action: str, work: Callable[[Path], None]) -> None:
        """Calls `work` on every directory, skipping those that are missing or lack `only_beside`.

        An I/O error is not raised. It is logged once, until the same `action` succeeds there again.
        """
        for directory in self._directories:
            try:
                with suppress(FileNotFoundError):
                    if self._only_beside != ".":
                        (directory / self._only_beside).stat()
                    work(directory)
                self._failing.discard((directory, action))
            except OSError as error:
                if (directory, action) not in self._failing:
                    self._failing.add((directory, action))
                    logger.warning("position_not_saved", path=str(directory), error=str(error))
