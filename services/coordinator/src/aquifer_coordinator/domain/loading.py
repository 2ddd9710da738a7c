"""Loads a shard's logs and their producers from the checkpoint in the database.

A log's *producers* are its producer state (epochs, sequences and open transactions), which is
stored as a snapshot. Loading runs in steps in background tasks, independently of the requests that
need it.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Final

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import CorruptIndexError, NotLeaderError
from aquifer_core.journal.logs import NO_LOG, LogKey, log_name
from aquifer_core.journal.store import JournalStore

from aquifer_coordinator.domain.log import CoordinatedLog
from aquifer_coordinator.domain.sequencer import Sequencer

logger = structlog.get_logger(__name__)

_LOGS_PER_READ: Final = 1_000
_BYTES_PER_READ: Final = 4 << 20
_RETRY_S: Final = 0.2


class _Wait:
    """One caller's wait for some keys. `left` is the number of keys that are still to be read."""

    __slots__ = ("done", "error", "left")

    def __init__(self, left: int) -> None:
        self.left = left
        self.error: Exception | None = None
        self.done = asyncio.Event()


class _Queue:
    """Reads the data for queued log keys in the background, one page of keys at a time.

    The queue is read from its end, so the key that was wanted last comes first, and a small request
    does not wait for an earlier large one.
    """

    def __init__(
        self,
        tasks: TaskOwner,
        read: Callable[[Sequence[LogKey]], Awaitable[None]],
        size_of: Callable[[LogKey], int],
    ) -> None:
        self._tasks = tasks
        self._read = read
        self._size_of = size_of
        self._queued: OrderedDict[LogKey, None] = OrderedDict()
        # Each key that is queued or being read -> the callers that wait for it.
        self._waits: dict[LogKey, list[_Wait]] = {}
        self._is_running = False

    def __contains__(self, key: LogKey) -> bool:
        return key in self._waits

    def want(self, keys: Iterable[LogKey], *, is_urgent: bool = True) -> None:
        """Queues keys, and starts the reading task if needed.

        The queue is read from its end. An urgent key is put at the end, even if it was already
        queued, so the last of `keys` is read first. A new key that is not urgent goes to the start.
        """
        queued = self._queued
        for key in keys:
            if key not in self._waits:
                self._waits[key] = []
                queued[key] = None
                queued.move_to_end(key, last=is_urgent)
            elif is_urgent and key in queued:
                queued.move_to_end(key)
        if queued and not self._is_running:
            self._is_running = True
            # `_abandon` fails the waiting callers if the task is cancelled.
            self._tasks.start(self._run(), self._abandon)

    async def read(self, keys: Collection[LogKey], *, is_urgent: bool = True) -> None:
        """Queues the keys, which must be distinct, and waits until all are read.

        If a page with one of them fails, its error is raised. Cancelling the wait does not stop the
        reading.
        """
        if not keys:
            return
        self.want(keys, is_urgent=is_urgent)
        wait = _Wait(len(keys))
        for key in keys:
            self._waits[key].append(wait)
        await wait.done.wait()
        if wait.error is not None:
            raise wait.error

    async def _run(self) -> None:
        """Reads pages until the queue is empty. A failed page fails its waiters, and is not retried."""
        while self._queued:
            page = self._next_page()
            try:
                await self._read(page)
            except Exception as error:
                logger.warning("logs_not_loaded", logs=len(page), error=str(error))
                self._finish(page, error)
                await asyncio.sleep(_RETRY_S)
            else:
                self._finish(page, None)
        self._is_running = False

    def _next_page(self) -> list[LogKey]:
        """Takes keys from the end of the queue, up to the limits of a page, but at least one."""
        page: list[LogKey] = []
        room = _BYTES_PER_READ
        while self._queued and len(page) < _LOGS_PER_READ:
            key = next(reversed(self._queued))
            room -= self._size_of(key)
            if page and room < 0:
                break
            del self._queued[key]
            page.append(key)
        return page

    def _finish(self, keys: Iterable[LogKey], error: Exception | None) -> None:
        """Counts keys as done, and wakes each waiter that has all its keys or gets an error."""
        for key in keys:
            for wait in self._waits.pop(key):
                wait.left -= 1
                wait.error = wait.error or error
                if error is not None or not wait.left:
                    wait.done.set()

    def _abandon(self) -> None:
        self._is_running = False
        self._queued.clear()
        self._finish(
            tuple(self._waits), NotLeaderError("this coordinator no longer owns the shard")
        )


class LogLoader:
    """Loads logs into a sequencer. Large producer snapshots have a queue of their own, so they hold up no other log.

    Attributes:
        damaged: The logs whose stored producers are corrupt.
    """

    def __init__(self, shard: int, sequencer: Sequencer, store: JournalStore) -> None:
        self.damaged: set[LogKey] = set()
        self._shard = shard
        self._sequencer = sequencer
        self._logs = sequencer.logs
        self._store = store
        self._tasks = TaskOwner()
        self._log_queue = _Queue(self._tasks, self._read_logs, lambda _: 0)
        self._producer_queue = _Queue(
            self._tasks, self._read_producers, lambda key: self._logs[key].stored_bytes
        )

    def is_loading_producers(self, key: LogKey) -> bool:
        """Whether a log's producers are being loaded. Such a log must stay in the sequencer."""
        return key in self._producer_queue

    async def load(self, keys: Iterable[LogKey]) -> None:
        """Returns once the logs that exist are loaded, though perhaps without their producers."""
        logs = self._logs
        if missing := {key for key in keys if key not in logs} - {NO_LOG}:
            await self._log_queue.read(missing)

    def request_producers(self, logs: Iterable[CoordinatedLog], *, is_urgent: bool = True) -> None:
        """Starts to load the producers of logs that lack them."""
        self._producer_queue.want(self._lacking(logs), is_urgent=is_urgent)

    async def load_producers(
        self, logs: Collection[CoordinatedLog], *, is_urgent: bool = True
    ) -> None:
        """Returns once the logs have their producers, or are `damaged`."""
        await self._producer_queue.read(self._lacking(logs), is_urgent=is_urgent)

    async def close(self) -> None:
        """Stops loading, and fails those who wait."""
        await self._tasks.close()

    def _lacking(self, logs: Iterable[CoordinatedLog]) -> list[LogKey]:
        """Returns the keys of the undamaged logs that lack their producers.

        The smallest snapshot comes last, so that the queue reads it first.
        """
        sizes = {log.key: log.stored_bytes for log in logs if not log.has_producers}
        return sorted(sizes.keys() - self.damaged, key=lambda key: (sizes[key], key), reverse=True)

    async def _read_logs(self, keys: Sequence[LogKey]) -> None:
        self._sequencer.load(await self._store.brief_logs(self._shard, keys))

    async def _read_producers(self, keys: Sequence[LogKey]) -> None:
        """Reads the logs' producer snapshots and loads them. A log with a corrupt one becomes `damaged`."""
        snapshots = {log.key: log.producers for log in await self._store.logs(self._shard, keys)}
        for key in keys:
            try:
                # A deleted topic's log is no longer stored, so it gets an empty snapshot.
                await in_steps(self._logs[key].load_producers(snapshots.pop(key, b"")))
            except CorruptIndexError as error:
                logger.error("producers_corrupt", log=log_name(key), error=error.message)
                self._logs[key].give_up_producers()
                self.damaged.add(key)
            await asyncio.sleep(0)


def damage_of(keys: Collection[LogKey]) -> str:
    """Describes logs whose stored producers are corrupt."""
    return (
        f"the database has corrupt producers for {len(keys)} partitions, such as"
        f" {log_name(min(keys))}; run `aquifer metadata rebuild` on an empty database"
    )


async def in_steps(steps: Iterable[None]) -> None:
    """Runs a generator, and lets other tasks run whenever it yields."""
    for _ in steps:
        await asyncio.sleep(0)
