"""Copies a link's partitions from the source cluster over a small pool of connections.

A *step* copies at most one segment of a partition. Partitions that are only a few records behind
share one fetch from their leader.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import structlog
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError

from aquifer_manager.adapters.links.partition import PartitionCopy
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.reader import Fetched, fetch_rests
from aquifer_manager.adapters.links.source import Source, SourceLog
from aquifer_manager.adapters.links.topic import TopicCopy

logger = structlog.get_logger(__name__)

COPIERS: Final = 16

_PARTITIONS_PER_FETCH: Final = 32
"""The partitions of one fetch. They take their steps at the same time, and so share the calls to
the metadata service too.
"""

Due = tuple[TopicCopy, PartitionCopy]


class Copiers:
    """The tasks that copy partitions, and their connections. The owner calls `close`."""

    def __init__(self, context: LinkContext, sources: Iterable[Source]) -> None:
        self._context = context
        self._tasks = TaskOwner(lambda error: logger.error("link_step_failed", exc_info=error))
        # Idle connections close, so a quiet link reuses the one that it used last.
        self._idle: asyncio.Queue[Source] = asyncio.LifoQueue()
        for source in sources:
            self._idle.put_nowait(source)

    async def close(self) -> None:
        """Cancels the steps."""
        await self._tasks.close()

    def start(self, due: Iterable[Due]) -> None:
        """Starts tasks that copy the `due` partitions until each has caught up or has failed.

        A partition counts as busy until its task ends.
        """
        by_leader = defaultdict(list)
        for topic, partition in due:
            # A partition that lacks only a few records shares a fetch with others of its leader.
            # `seen` is the source's log as it was last listed.
            if partition.seen and topic.configs and partition.lacks_little(topic.configs):
                by_leader[partition.seen.partition.leader].append((topic, partition))
            else:
                self._start(self._copy_alone(topic, partition), [partition])
        for of_leader in by_leader.values():
            for start in range(0, len(of_leader), _PARTITIONS_PER_FETCH):
                batch = of_leader[start : start + _PARTITIONS_PER_FETCH]
                self._start(self._copy_together(batch), [partition for _, partition in batch])

    def _start(self, work: Coroutine[Any, Any, None], partitions: Sequence[PartitionCopy]) -> None:
        """Runs `work` as a task, and counts `partitions` as busy until the task ends."""

        def ended(_: object) -> None:
            for partition in partitions:
                partition.steps -= 1

        for partition in partitions:
            partition.steps += 1
        self._tasks.start(work).add_done_callback(ended)

    async def _copy_alone(self, topic: TopicCopy, partition: PartitionCopy) -> None:
        has_more = True
        while has_more and topic.configs is not None:
            # Taking a connection anew for each segment gives the other partitions their turn.
            async with self._connection() as source:
                has_more = await partition.step(source, topic.configs)
            await asyncio.sleep(0)

    async def _copy_together(self, batch: Sequence[Due]) -> None:
        """Fetches the missing records of several partitions at once, and takes a step for each.

        The partitions have the same leader. A partition continues in a task of its own if the
        shared fetch did not return all its records, or if its step leaves more to do.
        """

        async def step(topic: TopicCopy, partition: PartitionCopy) -> None:
            fetched = fetched_by_log.get(logs[partition]) if partition in logs else None
            if fetched and topic.configs:
                has_more = await partition.step(source, topic.configs, fetched)
                if not has_more:
                    return
            self._start(self._copy_alone(topic, partition), [partition])

        async with self._connection() as source:
            # Each source log is fetched from the end of its copy. A held copy gets no more records.
            logs = {copy: copy.seen for _, copy in batch if copy.seen and not copy.is_held}
            offsets = {log: copy.extent.end_offset for copy, log in logs.items() if copy.extent}
            fetched_by_log: dict[SourceLog, Fetched] = {}
            with suppress(AquiferError):  # Each partition then meets the error by itself.
                fetched_by_log = await fetch_rests(self._context, source, offsets)
            await gather_all(step(*due) for due in batch)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Source]:
        source = await self._idle.get()
        try:
            yield source
        finally:
            self._idle.put_nowait(source)
