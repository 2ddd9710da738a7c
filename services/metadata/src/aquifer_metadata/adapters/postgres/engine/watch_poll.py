"""Polls for missed notifications on behalf of all watches in a process."""

import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from typing import Final

from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, partition_signal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key

_BATCH: Final = 1_000
"""Partitions per statement."""

MOVED: Final = text("""
SELECT q.number, p.version
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:versions AS bigint[])) WITH ORDINALITY
  AS q (topic_id, partition, version, number)
JOIN remote_log_partition p ON p.topic_id = q.topic_id AND p.partition = q.partition
WHERE p.version > q.version
""")


@dataclass(slots=True)
class _Watched:
    """A partition, how many watches it has, and the version up to which they were woken."""

    topic_id: uuid.UUID
    partition: int
    signal: str
    version: int
    watches: int = 0


class WatchPoll:
    """Polls watched partitions, a thousand per statement, and wakes the watches of those that changed.

    Starts with the first watch and stops with the signal; runs no queries without watchers.
    """

    def __init__(self, database: Database, signal: ChangeSignal, *, poll_s: float) -> None:
        self._database = database
        self._signal = signal
        self._watched: dict[str, _Watched] = {}
        self._loop = SupervisedLoop(
            "poll of watched partitions", self._poll_once, interval_s=poll_s, backoff_max_s=poll_s
        )

    @contextmanager
    def watching(self, tip: TopicIdPartition, version: int) -> Iterator[None]:
        """Wakes a watch when its partition passes a version. The watch must already be subscribed to the signal."""
        key = partition_signal(tip)
        watched = self._watched.get(key)
        if watched is None:
            row = partition_key(tip)
            watched = _Watched(row.topic_id, row.partition, key, version)
            self._watched[key] = watched
        watched.watches += 1
        try:
            yield
        finally:
            watched.watches -= 1
            if not watched.watches:
                del self._watched[key]

    async def run(self) -> None:
        """Ensures that the poll is running; idempotent."""
        await self._signal.poll_with(self._loop)

    async def _poll_once(self) -> None:
        watched = iter(list(self._watched.values()))
        while batch := list(islice(watched, _BATCH)):
            for watcher, version in await self._moved(batch):
                # A change that was already notified is repeated at most once.
                watcher.version = version
                self._signal.wake(watcher.signal)

    async def _moved(self, batch: Sequence[_Watched]) -> list[tuple[_Watched, int]]:
        values = {
            "topic_ids": [watcher.topic_id for watcher in batch],
            "partitions": [watcher.partition for watcher in batch],
            "versions": [watcher.version for watcher in batch],
        }

        async def work(connection: AsyncConnection) -> list[tuple[_Watched, int]]:
            rows = await connection.execute(MOVED, values)
            return [(batch[row.number - 1], row.version) for row in rows]

        return await self._database.read(work)
