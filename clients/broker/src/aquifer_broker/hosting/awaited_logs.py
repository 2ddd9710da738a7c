"""Logs held offline until they are restored from remote storage."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.backlog import Backlog, TopicKey
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog


@dataclass(frozen=True, slots=True, kw_only=True)
class AwaitedLog:
    """A log that stays offline until it has been compared with remote storage."""

    topic_id_partition: TopicIdPartition
    log: PartitionLog
    leader_epoch: int
    is_leader: bool


class AwaitedLogs:
    """Logs held offline, and whether remote storage has been queried for each."""

    def __init__(self, backlog: Backlog, log_manager: LogManager) -> None:
        self._backlog = backlog
        self._log_manager = log_manager
        self._logs: dict[TopicIdPartition, AwaitedLog] = {}
        self._unasked: set[TopicIdPartition] = set()
        self._listeners: list[Callable[[], None]] = []
        self._moved = asyncio.Event()

    def __contains__(self, topic_id_partition: TopicIdPartition) -> bool:
        return topic_id_partition in self._logs

    def logs(self) -> Sequence[AwaitedLog]:
        """All logs held offline."""
        return tuple(self._logs.values())

    def on_added(self, listener: Callable[[], None]) -> None:
        """Calls the listener when a log is held back, or its leader epoch changed; it must not block."""
        self._listeners.append(listener)

    def add(self, awaited: AwaitedLog) -> None:
        """Holds a log back. Idempotent."""
        tip = awaited.topic_id_partition
        before = self._logs.get(tip)
        if awaited == before:
            return
        self._logs[tip] = awaited
        if before is None:
            self._unasked.add(tip)
        for listener in self._listeners:
            listener()

    def discard(self, topic_id_partition: TopicIdPartition) -> None:
        """Stops holding a log back. Idempotent."""
        self._logs.pop(topic_id_partition, None)
        self.asked(topic_id_partition)

    async def confirm(self, awaited: AwaitedLog) -> None:
        """Lets a log take its role, now that it has all that remote storage has. Idempotent.

        Raises:
            LogStorageError: Its log dir failed.
        """
        await awaited.log.confirm_records()
        if awaited.is_leader:
            awaited.log.checked_epoch = awaited.leader_epoch
        partition = awaited.topic_id_partition
        if partition in self._logs:
            self._backlog.settled.clear()
            self.discard(partition)
            self._backlog.forget_applied(partition)
            self._backlog.retry_topic(TopicKey(awaited.log.config.presence, partition.topic_id))

    async def write_checkpoints(self) -> None:
        """Writes the checkpoints of all logs. Call it after shortening an awaited log.

        A stale recovery point would exempt that log's next records from crash recovery.
        """
        await self._log_manager.write_checkpoints()

    def asked(self, topic_id_partition: TopicIdPartition) -> None:
        """Records that remote storage was queried for a log, successfully or not. Idempotent."""
        self._unasked.discard(topic_id_partition)
        self._moved.set()

    async def wait_asked(self) -> bool:
        """Waits until remote storage has been queried for every log; False if there was nothing to wait for."""
        waited = False
        while self._unasked:
            waited = True
            self._moved.clear()
            await self._moved.wait()
        return waited
