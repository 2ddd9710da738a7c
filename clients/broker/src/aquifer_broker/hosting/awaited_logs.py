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
    """The *awaited* logs, which stay offline because remote storage may have records that they lost.

    The class also tracks whether remote storage has been queried for each log yet.
    """

    def __init__(self, backlog: Backlog, log_manager: LogManager) -> None:
        self._backlog = backlog
        self._log_manager = log_manager
        self._logs: dict[TopicIdPartition, AwaitedLog] = {}
        self._not_queried: set[TopicIdPartition] = set()
        self._listeners: list[Callable[[], None]] = []
        self._query_done = asyncio.Event()

    def __contains__(self, topic_id_partition: TopicIdPartition) -> bool:
        return topic_id_partition in self._logs

    def logs(self) -> Sequence[AwaitedLog]:
        """All logs held offline."""
        return tuple(self._logs.values())

    def on_added(self, listener: Callable[[], None]) -> None:
        """Calls the listener when a log becomes awaited, or an awaited log's leader epoch changes.

        The listener must not block.
        """
        self._listeners.append(listener)

    def add(self, awaited: AwaitedLog) -> None:
        """Holds a log offline, or updates its entry, and calls the `on_added` listeners. Idempotent."""
        partition = awaited.topic_id_partition
        previous = self._logs.get(partition)
        if awaited == previous:
            return
        self._logs[partition] = awaited
        if previous is None:
            self._not_queried.add(partition)
        for listener in self._listeners:
            listener()

    def discard(self, topic_id_partition: TopicIdPartition) -> None:
        """Stops holding a log back. Idempotent."""
        self._logs.pop(topic_id_partition, None)
        self.asked(topic_id_partition)

    async def confirm(self, awaited: AwaitedLog) -> None:
        """Lets an awaited log go online, once it has every record that remote storage has.

        The log's topic is queued for the reconciler, which then lets the replica lead or follow.
        Idempotent.

        Raises:
            LogStorageError: The log's log dir failed.
        """
        await awaited.log.confirm_records()
        if awaited.is_leader:
            # Without this, a recovering leader's log would be awaited again in the same epoch.
            awaited.log.checked_epoch = awaited.leader_epoch
        partition = awaited.topic_id_partition
        if partition in self._logs:
            # Callers of `wait_settled` must go on waiting until the reconciler has run again.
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
        self._not_queried.discard(topic_id_partition)
        self._query_done.set()

    async def wait_asked(self) -> bool:
        """Waits until remote storage has been queried for every awaited log.

        Returns whether the call had to wait.
        """
        waited = False
        while self._not_queried:
            waited = True
            self._query_done.clear()
            await self._query_done.wait()
        return waited
