"""Runs the steps of a link's partitions on a few connections. Partitions that lack little share their requests."""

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

_TOGETHER: Final = 32
"""The partitions of one fetch. They take their steps at the same time, and so share the calls to
the metadata service too.
"""

Due = tuple[TopicCopy, PartitionCopy]


class Copiers:
    """The running steps. The owner calls `close`."""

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
        """Copies partitions until each has caught up or has failed. They are busy meanwhile."""
        by_leader = defaultdict(list)
        for topic, partition in due:
            if partition.seen and topic.configs and partition.lacks_little(topic.configs):
                by_leader[partition.seen.partition.leader].append((topic, partition))
            else:
                self._start(self._copy_alone(topic, partition), [partition])
        for led in by_leader.values():
            for start in range(0, len(led), _TOGETHER):
                some = led[start : start + _TOGETHER]
                self._start(self._copy_together(some), [partition for _, partition in some])

    def _start(self, work: Coroutine[Any, Any, None], partitions: Sequence[PartitionCopy]) -> None:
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

    async def _copy_together(self, some: Sequence[Due]) -> None:
        async def step(topic: TopicCopy, partition: PartitionCopy) -> None:
            rest = rests.get(logs[partition]) if partition in logs else None
            if not (rest and topic.configs) or await partition.step(source, topic.configs, rest):
                self._start(self._copy_alone(topic, partition), [partition])

        async with self._connection() as source:
            logs = {one: one.seen for _, one in some if one.seen and not one.is_held}
            offsets = {log: one.extent.end_offset for one, log in logs.items() if one.extent}
            rests: dict[SourceLog, Fetched] = {}
            with suppress(AquiferError):  # Each partition then meets the error by itself.
                rests = await fetch_rests(self._context, source, offsets)
            await gather_all(step(*due) for due in some)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Source]:
        source = await self._idle.get()
        try:
            yield source
        finally:
            self._idle.put_nowait(source)
