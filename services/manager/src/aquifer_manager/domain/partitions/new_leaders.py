"""Starts the leader epochs of many announced partitions together, so that they share their calls to
the broker and to metadata.
"""

from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Final

from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.ids import TopicIdPartition

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.registry import Registry

_MIN_TOGETHER: Final = 32
"""The tasks of fewer partitions run at about the same time anyway."""
_MAX_TOGETHER: Final = 500


class NewLeaders:
    """The partitions whose leader epoch has not been started, by broker and in the order of their tasks."""

    def __init__(self, registry: Registry, is_paused: Callable[[TopicIdPartition], bool]) -> None:
        self._registry = registry
        self._is_paused = is_paused
        self._waiting: dict[int, dict[TopicIdPartition, None]] = {}
        self._busy: set[int] = set()  # The ids of the brokers for which a batch is running.

    def add(self, broker_id: int, partitions: Iterable[TopicIdPartition]) -> None:
        """Notes the partitions that a broker has announced as their leader."""
        self._waiting.setdefault(broker_id, {}).update(dict.fromkeys(partitions))

    def forget(self, broker_id: int) -> None:
        """Forgets a broker that has left."""
        self._waiting.pop(broker_id, None)

    async def begin_together(
        self, assignment: Assignment, begin: Callable[[Assignment], Awaitable[None]]
    ) -> None:
        """Starts the leader epochs of a batch of waiting partitions at `assignment`'s broker.

        It calls `begin` concurrently for each tiered partition that the broker still leads, unless
        the partition is fenced or paused. If there are fewer than `_MIN_TOGETHER` such partitions,
        the batch is dropped, and each partition's own tasks start its epoch.

        Nothing happens if a batch is already running for the broker, or if the assignment's
        partition is not waiting.
        """
        broker_id = assignment.broker_id
        waiting = self._waiting.get(broker_id, {})
        if broker_id in self._busy or assignment.topic_id_partition not in waiting:
            return
        batch = list(islice(waiting, _MAX_TOGETHER))
        for tip in batch:
            del waiting[tip]
        leaders = [
            leader
            for leader in filter(None, map(self._registry.observed_leader, batch))
            if leader.broker_id == broker_id
            and leader.config.remote_storage_enable
            and not (leader.work.fenced or self._is_paused(leader.topic_id_partition))
        ]
        if len(leaders) < _MIN_TOGETHER:
            return
        self._busy.add(broker_id)
        try:
            await gather_all(map(begin, leaders))
        finally:
            self._busy.remove(broker_id)
