"""Keeps the logs of linked partitions in step with the segments that their link adds.

A *link* copies another cluster's topics into remote segments. A partition's *extent* is the range
of offsets in those segments. In each numbered *pass*, the broker reads the extents of the
partitions that are *due*, because they have changed or a request waits for them, and updates their
logs.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from heapq import nsmallest
from typing import Final, Self

import structlog
from aquifer_client.tiered_ranges import TieredRanges
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, NotLeaderError, UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.hosting.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.hosting.linked import LinkedPartition
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.tail_host import TailHost
from aquifer_broker.log.waiters import LogWaiters
from aquifer_broker.replication.follower import RemoteBootstrap

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
_CATCH_UP_S: Final = 5.0
_IDLE_S: Final = 60.0
_LOADS: Final = 32
_UNREAD_PER_PASS: Final = 8
"""Logs that nobody reads follow at this rate, which leaves the CPU to the link when a promotion
gives each a segment.
"""

_Key = tuple[KafkaUuid, int]


@dataclass(slots=True, eq=False)
class _Followed:
    """A hosted partition. It implements `Journal` for the partition's log, with no entries.

    Attributes:
        extent: The range that the log has; None at first.
        current_in: The number of the last pass whose extent the log has adopted.
        wanted_in: The pass that waiting requests need the log to reach.
    """

    logs: LinkedLogs
    partition: LinkedPartition
    extent: SourceRange | None = None
    current_in: int = 0
    wanted_in: int = 0
    is_loading: bool = False

    @property
    def is_needed(self) -> bool:
        """Whether a client reads the log, or a request waits for it."""
        return self.partition.was_read or self.current_in < self.wanted_in

    async def catch_up(self) -> None:
        if await self.logs.catch_up([self.partition.topic_id_partition]):
            raise UnavailableError(
                f"the latest segments of {self.partition.topic_id_partition} cannot be looked up;"
                " check the metadata and storage services"
            )

    async def raise_start(self, offset: int) -> None:
        """Catches up, which suffices because the manager records a start before it tells the broker."""
        await self.catch_up()

    async def await_acknowledged(self) -> None:
        return

    async def await_mirror(self) -> None:
        return

    async def entries(self, offsets: range) -> bytes:
        return b""


class LinkedLogs:
    """Follows the segments of the linked partitions on this broker, as an async context manager.

    It sends no requests while the broker has no linked partitions.
    """

    def __init__(
        self,
        ranges: TieredRanges,
        partitions: HostedPartitions,
        tails: TailHost,
        bootstrap: RemoteBootstrap,
    ) -> None:
        self._ranges = ranges
        self._partitions = partitions
        self._tails = tails
        self._bootstrap = bootstrap
        self._logs: dict[_Key, _Followed] = {}
        self._due: set[_Key] = set()  # The partitions whose extents must be read again.
        self._passes = 0  # The number of the last pass that has begun to read extents.
        self._progress = LogWaiters()  # Woken whenever a log has been updated.
        self._loads = asyncio.Semaphore(_LOADS)
        self._tasks = TaskOwner(lambda error: logger.error("linked_log_failed", exc_info=error))
        self._loop = SupervisedLoop(
            "linked logs", self._follow, interval_s=_INTERVAL_S, backoff_max_s=1.0
        )
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._running.push_async_callback(self._tasks.close)
        await self._running.enter_async_context(self._loop)
        await self._running.enter_async_context(
            SupervisedLoop("idle linked logs", self._evict_idle, interval_s=_IDLE_S)
        )
        self._partitions.add_listener(
            LeadershipListener(on_hosted=self._add, on_stopped=self._remove)
        )
        self._partitions.demand.register_link_follower(self.catch_up)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    async def catch_up(self, partitions: Collection[TopicIdPartition]) -> set[TopicIdPartition]:
        """Waits until the partitions' logs have all segments that were finished before this call.

        Returns the partitions that are still behind after `_CATCH_UP_S`.
        """
        # The current pass may have read its extents before this call, so the next pass is needed.
        wanted_in = self._passes + 1

        def is_current(partition: TopicIdPartition) -> Callable[[], bool]:
            """Returns a predicate that holds once the log has the extent of pass `wanted_in`."""
            key = _key(partition)
            return lambda: key in self._logs and self._logs[key].current_in >= wanted_in

        for key in self._logs.keys() & map(_key, partitions):
            self._logs[key].wanted_in = wanted_in
        self._due.update(map(_key, partitions))
        self._loop.wake()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_S):
                for partition in partitions:
                    await self._progress.wait_until(is_current(partition))
        return {partition for partition in partitions if not is_current(partition)()}

    def _add(self, partition: Partition) -> None:
        """Starts following a newly hosted linked partition, and makes it due in the next pass."""
        if not isinstance(partition, LinkedPartition):
            return
        key = _key(partition.topic_id_partition)
        if key not in self._logs or self._logs[key].partition is not partition:
            partition.log.journal = self._logs[key] = _Followed(self, partition)
        self._logs[key].wanted_in = self._passes + 1
        self._due.add(key)
        self._loop.wake()

    def _remove(self, partition: TopicIdPartition, _is_deleted: bool) -> None:
        self._logs.pop(_key(partition), None)

    async def _evict_idle(self) -> None:
        for followed in list(self._logs.values()):
            partition = followed.partition
            if not (partition.was_read or partition.is_assigned):
                self._tails.discard(partition, reopen=False)
            partition.was_read = False

    async def _follow(self) -> None:
        """Runs one pass: reads the extents of the due partitions, and starts to update their logs.

        The due partitions that `_choose_due` leaves out stay due for a later pass.
        """
        if not self._logs:
            self._due.clear()
            return
        changed = await self._ranges.changed()
        # None means that any partition may have changed.
        self._due.update(self._logs if changed is None else changed)
        self._due &= self._logs.keys()
        keys = self._choose_due()
        to_update = [self._logs[key] for key in keys]
        self._due.difference_update(keys)
        self._passes += 1
        try:
            extents = await self._ranges.of(
                [followed_log.partition.topic_id_partition for followed_log in to_update]
            )
        except BaseException:
            self._due.update(keys)
            raise
        for followed in to_update:
            followed.is_loading = True
            extent = extents[followed.partition.topic_id_partition]
            self._tasks.start(self._update(followed, extent, self._passes))

    def _choose_due(self) -> list[_Key]:
        """Returns the due partitions to update in this pass, skipping those that are still loading.

        It takes every log that a client needs, but only the `_UNREAD_PER_PASS` most outdated of the
        other logs.
        """
        needed: list[_Key] = []
        unread: list[_Key] = []
        for key in self._due:
            followed = self._logs[key]
            if followed.is_loading:
                continue
            if followed.is_needed:
                needed.append(key)
            else:
                unread.append(key)
        outdated = nsmallest(_UNREAD_PER_PASS, unread, key=lambda key: self._logs[key].current_in)
        return needed + outdated

    async def _update(self, followed: _Followed, extent: SourceRange, read_in: int) -> None:
        """Brings a log to the extent that pass number `read_in` has read, and lets its partition serve.

        If the extent is unusable or the load fails, the partition becomes due again.
        """
        partition = followed.partition
        log = partition.log
        try:
            # If the extent has a higher epoch than this broker knows, the topic may have been
            # promoted. Its log then has records that no segment has, so the extent cannot be used.
            if not extent.is_known or extent.leader_epoch > partition.leader_epoch:
                self._due.add(_key(partition.topic_id_partition))
                return
            async with self._loads:
                await self._load(followed, extent)
        except (AquiferError, TimeoutError) as error:
            self._due.add(_key(partition.topic_id_partition))
            cause = str(error) or "timed out"
            if cause != log.losses.load_failure and self._is_hosted(followed):
                logger.warning(
                    "copy_not_updated", partition=str(log.topic_id_partition), error=cause
                )
            log.losses.load_failure = cause
        else:
            followed.extent = extent
            followed.current_in = read_in
            log.losses.load_failure = ""
            if self._is_hosted(followed) and not partition.is_ready:
                partition.is_ready = True
                self._tails.reconsider(partition)  # Lets it start to serve or to lead.
            self._progress.wake()
        finally:
            followed.is_loading = False

    async def _load(self, followed: _Followed, extent: SourceRange) -> None:
        """Makes a log match an extent, unless it has the same bounds already.

        If the end has moved or the start has fallen, the log restarts with the lineage and the open
        transactions of the last segment. If only the start has risen, just the log start is moved.
        """
        log, previous_extent = followed.partition.log, followed.extent
        start, end = extent.start_offset, extent.end_offset

        def admit() -> None:
            """Stops a restart of the log if the partition has left this broker meanwhile."""
            if not self._is_hosted(followed):
                raise NotLeaderError(f"{log.topic_id_partition} has left this broker")

        is_same_start = previous_extent is not None and previous_extent.start_offset == start
        is_same_end = previous_extent is not None and previous_extent.end_offset == end
        if is_same_start and is_same_end:
            return
        if start == end:
            # The log becomes empty, but keeps the last epoch, because retention deletes the
            # remaining segments only if it knows their epoch.
            epochs = [LeaderEpochEntry(extent.last_epoch, end)] if extent.last_epoch >= 0 else []
            await log.restart_from_remote(
                end, log_start_offset=end, epochs=epochs, producer_snapshot=None, admit=admit
            )
        elif not is_same_end or start < log.log_start_offset:
            await self._bootstrap(
                log, offset=end - 1, epoch=extent.last_epoch, log_start_offset=start, admit=admit
            )
        log.move_log_start(start, "the source's log start")
        log.leader_epochs.truncate_from_start(start)
        # All records are in remote segments, so the released offset is the log end.
        log.diskless.release(end)
        log.journal_released_offset = end
        log.waiters.note_change()

    def _is_hosted(self, followed: _Followed) -> bool:
        return self._logs.get(_key(followed.partition.topic_id_partition)) is followed


def _key(partition: TopicIdPartition) -> _Key:
    return partition.topic_id, partition.partition
