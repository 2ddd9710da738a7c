"""Detects logs that lost data and restores them in the background."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from typing import Final, Self

import structlog
from aquifer_core.errors import NotLeaderError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.hosting.awaited_logs import AwaitedLog
from aquifer_broker.hosting.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.tiering.restore.log_restoration import LogRestoration, continues
from aquifer_broker.tiering.restore.released_tail import ReleasedTails
from aquifer_broker.tiering.restore.remote_part import RemotePart, find_remote_part

logger = structlog.get_logger(__name__)


_AT_ONCE: Final = 16
_INTERVAL_S: Final = 60.0
_BACKOFF_MAX_S: Final = 5.0


class LostLogs:
    """Restores awaited logs, and logs that lack leader epochs, retrying indefinitely.

    An *awaited* log stays offline until it is *confirmed*, because remote storage may have records
    that it has lost. One loop compares each awaited log with the remote metadata, and either
    confirms it or adds it to `_lost`. A second loop restores those, so that new and intact logs do
    not wait for the object store. `awaited.asked` notes that remote storage has been queried for a
    log, successfully or not.

    This is an async context manager.
    """

    def __init__(
        self,
        partitions: HostedPartitions,
        metadata: RemoteLogMetadataManager,
        storage: RemoteStorageManager,
        *,
        completed: Callable[[], None],
        released_tails: ReleasedTails | None = None,
    ) -> None:
        """`completed` is called when a log has all its leader epochs, and must not block.

        `released_tails` is None without WAL access.
        """
        self._released_tails = released_tails
        self._partitions = partitions
        self._metadata = metadata
        self._restoration = LogRestoration(metadata, storage)
        self._completed = completed
        self._lost: set[TopicIdPartition] = set()

        self._comparing = SupervisedLoop(
            "comparison with remote storage",
            self._compare,
            interval_s=_INTERVAL_S,
            backoff_max_s=_BACKOFF_MAX_S,
        )
        self._restoring = SupervisedLoop(
            "restoration from remote storage",
            self._restore,
            interval_s=_INTERVAL_S,
            backoff_max_s=_BACKOFF_MAX_S,
        )
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._partitions.awaited.on_added(self._wake)
        self._partitions.add_listener(
            LeadershipListener(on_hosted=self._hosted, on_stopped=lambda *_: None)
        )
        await self._running.enter_async_context(self._comparing)
        await self._running.enter_async_context(self._restoring)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    def _wake(self) -> None:
        self._comparing.wake()
        if self._lost:
            self._restoring.wake()

    def _hosted(self, hosted: Partition) -> None:
        if _lacks_epochs(hosted):
            self._restoring.wake()

    async def _compare(self) -> None:
        """Confirms the logs that remote storage has nothing to add to; the others must be restored."""
        awaited = self._partitions.awaited.logs()
        errors = await self._for_each(
            [waiting for waiting in awaited if waiting.topic_id_partition not in self._lost],
            self._compare_one,
        )
        if errors:
            raise errors[0]

    async def _compare_one(self, awaited: AwaitedLog) -> None:
        """Confirms an awaited log if remote storage has nothing to add, or queues it for restoration.

        A leader above epoch 0 first fences older leaders. The remote part is then *final*, because
        nobody can add to it, and the log is compared with it. For any other log the remote part may
        still grow, so the log is confirmed only if the partition has no remote part at all.
        """
        tip = awaited.topic_id_partition
        try:
            # In the first epoch there is no older leader to fence.
            if is_final := awaited.is_leader and awaited.leader_epoch > 0:
                remote = await self._restoration.final_remote_part(awaited)
            else:
                remote = await find_remote_part(self._metadata, tip)
        except BaseException:
            self._partitions.awaited.asked(tip)
            raise
        is_intact = self._needs_nothing(awaited.log, remote) if is_final else remote.is_empty
        if is_intact:
            await self._partitions.awaited.confirm(awaited)
            return
        if not continues(awaited.log, remote):
            logger.warning(
                "log_lacks_remote_records",
                partition=str(tip),
                local_end_offset=awaited.log.log_end_offset,
                remote_end_offset=remote.end_offset,
            )
        self._lost.add(tip)
        if not awaited.is_leader:  # For a leader, `_restore_one` does this after its attempt.
            self._partitions.awaited.asked(tip)
        self._restoring.wake()

    def _needs_nothing(self, log: PartitionLog, remote: RemotePart) -> bool:
        tails = self._released_tails
        return continues(log, remote) and not (tails and tails.may_have_one(log, remote.end_offset))

    async def _restore(self) -> None:
        """Restores the lost logs that this broker leads, and completes missing leader epochs.

        All logs are tried before the first error is raised.
        """
        awaited = self._partitions.awaited
        self._lost.intersection_update(waiting.topic_id_partition for waiting in awaited.logs())
        errors = await self._for_each(
            [waiting for waiting in awaited.logs() if self._is_ready(waiting)], self._restore_one
        )
        errors += await self._for_each(
            [
                hosted
                for hosted in self._partitions.tended()
                if isinstance(hosted, Replica) and _lacks_epochs(hosted)
            ],
            self._complete_one,
        )
        if errors:
            raise errors[0]

    def _is_ready(self, awaited: AwaitedLog) -> bool:
        return awaited.is_leader and awaited.topic_id_partition in self._lost

    async def _restore_one(self, awaited: AwaitedLog) -> None:
        """Continues a leader's log after its remote records, and brings it online.

        The log may end with placeholders whose WAL files a later leader has released for deletion.
        Those placeholders are dropped before the log goes online.
        """

        def admit() -> None:
            if awaited not in self._partitions.awaited.logs():
                raise NotLeaderError(
                    f"the leader of {awaited.topic_id_partition} changed during its restoration"
                )

        log, end_offset = awaited.log, awaited.log.log_end_offset
        try:
            remote = await self._restoration.final_remote_part(awaited)
            await self._restoration.resume_after(remote, log, admit)
            if self._released_tails is not None:
                await self._released_tails.drop(log, remote.end_offset, admit)
            if log.log_end_offset < end_offset:
                # The log is shorter than its checkpointed recovery point may say, which would
                # exempt its next records from crash recovery.
                await self._partitions.awaited.write_checkpoints()
            await self._partitions.awaited.confirm(awaited)
        finally:
            self._partitions.awaited.asked(awaited.topic_id_partition)
        self._lost.discard(awaited.topic_id_partition)

    async def _complete_one(self, hosted: Replica) -> None:
        await self._restoration.complete_leader_epochs(hosted.log)
        self._completed()

    async def _for_each[T: (AwaitedLog, Replica)](
        self, items: Iterable[T], work: Callable[[T], Awaitable[None]]
    ) -> list[Exception]:
        """Processes every item with bounded concurrency, and returns the errors."""
        slots = asyncio.Semaphore(_AT_ONCE)
        errors: list[Exception] = []

        async def attempt(item: T) -> None:
            async with slots:
                try:
                    await work(item)
                except Exception as error:
                    errors.append(error)
                    _report(item.log, str(error))
                else:
                    item.log.losses.load_failure = ""

        async with asyncio.TaskGroup() as group:
            for item in items:
                group.create_task(attempt(item))
        return errors


def _report(log: PartitionLog, reason: str) -> None:
    """Log once per new reason; the loop logs repeated failures itself."""
    if log.losses.load_failure != reason:
        log.losses.load_failure = reason
        logger.warning(
            "log_waits_for_remote_storage", partition=str(log.topic_id_partition), error=reason
        )


def _lacks_epochs(hosted: Partition) -> bool:
    return (hosted.is_leader or hosted.is_in_sync_follower) and hosted.log.lacks_leader_epochs
