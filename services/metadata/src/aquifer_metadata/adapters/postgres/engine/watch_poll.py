"""Wakes this process's watchers of remote partitions, and polls for missed notifications for them all.

Each change of a partition's remote segments raises its *version*, and adds an entry to the segment
*history*.
"""

import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, Protocol

from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, partition_signal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.history_tail import HistoryTail

_BATCH: Final = 1_000
"""Partitions per statement."""

MOVED: Final = text("""
SELECT q.number, p.version
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:versions AS bigint[])) WITH ORDINALITY
  AS q (topic_id, partition, version, number)
JOIN remote_log_partition p ON p.topic_id = q.topic_id AND p.partition = q.partition
WHERE p.version <> q.version
""")


class Waiter(Protocol):
    """What a change wakes, such as an `asyncio.Event`."""

    def set(self) -> None:
        """Notes that there may be a change."""


@dataclass(slots=True)
class _Watched:
    """A partition, its watches, and the version up to which they were woken."""

    tip: TopicIdPartition
    waiters: list[Waiter]
    version: int

    def wake(self) -> None:
        for waiter in self.waiters:
            waiter.set()


class WatchPoll:
    """Polls the end of the history, and wakes the watchers of the partitions that changed.

    If the history cannot tell what changed, as at the start or after an outage, it compares the
    versions of all watched partitions, a thousand per statement. It starts with the first watch,
    stops when `signal` is closed, and runs no queries without watchers.
    """

    def __init__(self, database: Database, signal: ChangeSignal, *, poll_s: float) -> None:
        self._database = database
        self._signal = signal
        self._tail = HistoryTail(database)
        self._watched: dict[str, _Watched] = {}  # by the key from `partition_signal`
        self._is_failing = False
        self._loop = SupervisedLoop(
            "poll of watched partitions", self._poll_once, interval_s=poll_s, backoff_max_s=poll_s
        )
        signal.follow(self._notified)

    def add(self, tip: TopicIdPartition, waiter: Waiter, version: int = 0) -> None:
        """Wakes `waiter` for every change of a partition from now on. It has seen those up to `version`."""
        watched = self._watched.setdefault(partition_signal(tip), _Watched(tip, [], version))
        watched.version = min(watched.version, version)
        watched.waiters.append(waiter)

    def remove(self, tip: TopicIdPartition, waiter: Waiter) -> None:
        """Undoes `add`."""
        key = partition_signal(tip)
        self._watched[key].waiters.remove(waiter)
        if not self._watched[key].waiters:
            del self._watched[key]

    def has_read(self, tip: TopicIdPartition, version: int) -> None:
        """Notes that a waiter has read this version, so that it is not woken for it.

        This has no effect if the partition has other waiters, which may not have read the version.
        """
        watched = self._watched[partition_signal(tip)]
        if len(watched.waiters) == 1:
            watched.version = version

    async def run(self) -> None:
        """Ensures that the poll is running; idempotent."""
        await self._signal.poll_with(self._loop)

    async def check(self) -> None:
        """Raises the database's error if changes go unnoticed, because it cannot be reached.

        Runs no query while polls succeed.
        """
        if self._is_failing:
            await self._database.ping()

    def _notified(self, key: str) -> None:
        if watched := self._watched.get(key):
            watched.wake()

    async def _poll_once(self) -> None:
        """Finds the watched partitions that have changed since the last poll, and wakes their waiters."""
        if not self._watched:
            self._tail.forget()
            self._is_failing = False
            return
        try:
            entries = await self._tail.read()
            if entries is None:  # The history cannot tell what has changed.
                await self._compare_all()
        except BaseException:
            self._tail.forget()
            self._is_failing = True
            raise
        self._is_failing = False
        for entry in entries or ():
            # The signal's key has only the topic id and the partition, so any topic name will do.
            tip = TopicIdPartition(KafkaUuid(entry.topic_id.bytes), "-", entry.partition)
            watched = self._watched.get(partition_signal(tip))
            # A notification may have woken the waiters for this change already. It carries no
            # version and so cannot raise `watched.version`, so they may be woken a second time.
            if watched and entry.version > watched.version:
                watched.version = entry.version
                watched.wake()

    async def _compare_all(self) -> None:
        partitions = iter(list(self._watched.values()))
        while batch := list(islice(partitions, _BATCH)):
            for watched, version in await self._moved(batch):
                watched.version = version
                watched.wake()

    async def _moved(self, batch: Sequence[_Watched]) -> list[tuple[_Watched, int]]:
        """Returns the partitions of `batch` whose stored version differs, each with that version."""
        values = {
            "topic_ids": [uuid.UUID(bytes=watcher.tip.topic_id.raw) for watcher in batch],
            "partitions": [watcher.tip.partition for watcher in batch],
            "versions": [watcher.version for watcher in batch],
        }

        async def work(connection: AsyncConnection) -> list[tuple[_Watched, int]]:
            rows = await connection.execute(MOVED, values)
            # `number` is the position in the batch, from 1.
            return [(batch[row.number - 1], row.version) for row in rows]

        return await self._database.read(work)
