"""Opens a read replica's partitions when consumers ask for them, and keeps them in step with the source.

A partition's *range* (`SourceRange`, usually named `tiered`) is the offsets that the source cluster
has tiered. A *load* reads the leader epochs and open transactions at the end of that range
(`TieredEnd`), and then opens or updates the partition. A partition's *epoch floor* is the lowest
leader epoch in which it may serve; raising the epoch makes clients check their position for
truncation. A *suspended* partition gives consumers a retriable error until its next load.
"""

import asyncio
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.bounds.services import SOURCE_RANGES
from aquifer_core.cluster_metadata.read_replica import EpochFloor, SourceRange
from aquifer_core.errors import AquiferError, ErrorReason
from aquifer_core.health.findings import Finding
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.read_only import ReadOnlyPartition
from aquifer_broker.hosting.tail_host import TailHost
from aquifer_broker.log.tail.remote_only import RemoteOnlyLog, TieredEnd
from aquifer_broker.read_replica.clients import ReadReplicaClient, SourceClient
from aquifer_broker.read_replica.damage import recorded_losses, unreadable
from aquifer_broker.read_replica.log_ends import SourceLogEnds
from aquifer_broker.read_replica.tiered_end import TieredEnds

logger = structlog.get_logger(__name__)

POLL_S: Final = 1.0
_WAIT_S: Final = 10.0
_LOAD_DEADLINE_S: Final = 60.0
_CONCURRENT_LOADS: Final = 64
_IDLE_S: Final = 300.0
_MAX_POLLED_DIRECTLY: Final = 100
"""Up to this many ranges cost the source less than its search for changes."""
_RECHECK_S: Final = 120.0
"""How often the range of a partition is read although the source has named no change."""


@dataclass(slots=True)
class _OpenPartition:
    """An open partition, with the source's tiered range and the state at that range's end.

    Attributes:
        read_s: When it was opened, or last seen to have been read by a consumer.
        checked_s: When its range was last compared with the source's.
    """

    hosted: ReadOnlyPartition
    source_range: SourceRange
    end: TieredEnd
    read_s: float
    checked_s: float


class SourcePartitions:
    """Tracks the open partitions. Closed ones cost nothing here or at the source.

    `_hosted(tip)` returns a partition's entry in `_open`, unless its topic has been removed
    meanwhile. `_changed` has the partitions whose range is to be read again. The owner enters
    `loop` and calls `close`.
    """

    def __init__(
        self,
        partitions: HostedPartitions,
        tails: TailHost,
        *,
        node_id: int,
        view: ClusterView,
        source: SourceClient,
        own: ReadReplicaClient,
        ends: TieredEnds,
        log_ends: SourceLogEnds,
        clock: Clock,
    ) -> None:
        self._partitions = partitions
        self._tails = tails
        self._node_id = node_id
        self._view = view
        self._source = source
        self._own = own
        self._ends = ends
        self._log_ends = log_ends
        self._clock = clock
        self._open: dict[TopicIdPartition, _OpenPartition] = {}
        self._loads: dict[TopicIdPartition, asyncio.Task[None]] = {}  # The loads in flight.
        self._changed: set[TopicIdPartition] = set()
        self._cursor = 0  # The position in the source's list of changed partitions.
        # Topic id -> partition -> its `checked_epoch` when it was closed. That is the source's
        # leader epoch against which consumers have checked their positions. It is restored on
        # reopening, so that a paused consumer still notices an election at the source.
        self._closed: dict[KafkaUuid, dict[int, int | None]] = {}
        self._load_slots = asyncio.Semaphore(_CONCURRENT_LOADS)
        self._ranges: RequestBatcher[TopicIdPartition, SourceRange] = RequestBatcher(
            source.ranges, most_together=SOURCE_RANGES.most
        )
        self.loop = SupervisedLoop(
            "source partitions", self._refresh, interval_s=POLL_S, backoff_max_s=2 * POLL_S
        )

    async def close(self) -> None:
        """Cancels the loads in flight."""
        for load in self._loads.values():
            load.cancel()
        await asyncio.gather(*self._loads.values(), return_exceptions=True)

    async def catch_up(self, wanted: Collection[TopicIdPartition]) -> list[TopicIdPartition]:
        """Opens the wanted partitions that this broker leads, and returns all that are still not open.

        It waits for at most `_WAIT_S`. A load that takes longer goes on, and serves the next
        request. Implements `CatchUp`.
        """
        closed = [tip for tip in wanted if self._is_served_here(tip) and self._hosted(tip) is None]
        if closed:
            await asyncio.wait([self._load(tip, None) for tip in closed], timeout=_WAIT_S)
        return [tip for tip in wanted if self._hosted(tip) is None]

    def losses(self) -> Iterator[Finding]:
        """Yields findings for lost segments.

        They cover the losses that loads and consumers have met, and those that the source has
        recorded for the open partitions.
        """
        yield from self._ends.damaged.findings()
        for tip, opened in self._open.items():
            log = opened.hosted.log
            if failure := log.losses.unreadable(log.log_start_offset):
                yield unreadable(tip, *failure)
            yield from recorded_losses(tip, opened.source_range)

    def _is_served_here(self, tip: TopicIdPartition) -> bool:
        topic = self._view.topic_by_id(tip.topic_id)
        info = topic.partition(tip.partition) if topic else None
        return info is not None and info.leader == self._node_id

    def _hosted(self, tip: TopicIdPartition) -> _OpenPartition | None:
        """Returns an open partition, or None if it is closed or its topic was removed."""
        opened = self._open.get(tip)
        is_hosted = opened and opened.hosted is self._partitions.get(tip.topic, tip.partition)
        return opened if is_hosted else None

    async def _refresh(self) -> None:
        """Runs one poll: closes idle partitions, follows changed ranges, and retries damaged ones.

        If the source reports that its database is outdated, its ranges cannot be trusted, so all
        open partitions are suspended.
        """
        self._close_unused()
        await self._raise_epochs()
        try:
            await self._note_changes()
            await self._follow_changed()
        except AquiferError as error:
            if error.reason is ErrorReason.DATABASE_OUTDATED:
                for tip, opened in self._open.items():
                    _suspend(opened)
                    self._changed.add(tip)
            raise
        for tip in self._ends.damaged.due(self._is_served_here):
            self._load(tip, None)

    async def _note_changes(self) -> None:
        """Adds to `_changed` the open or loading partitions whose range may have changed.

        With few open partitions, all of them count as changed, which is cheaper for the source than
        listing its changes.
        """
        changed = None
        if len(self._open) > _MAX_POLLED_DIRECTLY:
            self._cursor, changed = await self._source.changes(self._cursor)
        else:
            self._cursor = 0
        if changed is None:  # Any partition may have changed.
            self._changed.update(self._open, self._loads)
        for topic_id, partition in changed or ():
            if topic := self._view.topic_by_id(topic_id):
                self._changed.add(topic.id_of(partition))
        self._changed = {tip for tip in self._changed if tip in self._open or tip in self._loads}

    async def _follow_changed(self) -> None:
        """Reads the ranges of the open partitions in `_changed`, and starts a load where one differs.

        A partition with a load in flight stays in `_changed` for the next poll.
        """
        polled = [(tip, self._open[tip]) for tip in self._changed if tip in self._open]
        loading_before = set(self._loads)
        ranges = await self._source.ranges([tip for tip, _ in polled], retry=False)
        for (tip, opened), tiered in zip(polled, ranges, strict=True):
            if _may_have_lost_served_records(tiered, opened.source_range):
                # Records that an election may have discarded must stop being served at once. A load
                # would first have to wait for the object store.
                _suspend(opened)
                if load := self._loads.get(tip):
                    load.cancel()
            # A load that overlapped the call may have read another range, so poll again next time.
            if tip in loading_before or tip in self._loads:
                continue
            self._changed.discard(tip)
            opened.checked_s = time.monotonic()
            if tiered == opened.source_range or self._hosted(tip) is not opened:
                continue  # Nothing has changed, or the partition was closed during the call.
            if not tiered.is_known:  # The source cannot tell its range, as after a rebuild.
                _suspend(opened)
                continue
            if tiered.start_offset > opened.hosted.log.log_start_offset:
                # Deleted records likewise stop being served at once, ahead of the load.
                raised = opened.source_range._replace(start_offset=tiered.start_offset)
                opened.hosted.follow(raised, opened.end)
            self._load(tip, tiered)

    def _close_unused(self) -> None:
        """Closes the partitions that are idle, removed or led elsewhere.

        An open partition whose range has not been checked for `_RECHECK_S` is marked as changed.
        """
        now_s = time.monotonic()
        for tip, opened in tuple(self._open.items()):
            if opened.hosted.was_read:
                opened.hosted.was_read, opened.read_s = False, now_s
            is_idle = now_s - opened.read_s > _IDLE_S
            if is_idle or not (self._hosted(tip) and self._is_served_here(tip)):
                self._tails.discard(opened.hosted, reopen=False)
                del self._open[tip]
                hosted = opened.hosted
                # Remember the source's epoch against which clients have checked their positions. If
                # the leader epoch has not reached the floor, that check is still to come. Remember
                # -1 then, which matches no epoch and so forces the check on reopening.
                is_checked = hosted.leader_epoch >= hosted.epoch_floor
                closed = self._closed.setdefault(tip.topic_id, {})
                closed[tip.partition] = hosted.checked_epoch if is_checked else -1
            elif now_s - opened.checked_s > _RECHECK_S:
                self._changed.add(tip)
        for topic_id in tuple(self._closed):
            if self._view.topic_by_id(topic_id) is None:
                del self._closed[topic_id]

    async def _raise_epochs(self) -> None:
        """Asks the replica's metadata service to raise each leader epoch that is below its floor."""
        floors = [
            EpochFloor(tip.topic_id, tip.partition, opened.hosted.epoch_floor)
            for tip, opened in self._open.items()
            if opened.hosted.leader_epoch < opened.hosted.epoch_floor
        ]
        if floors:
            await self._own.alter(self._view.broker_epoch, floors=floors)

    def _load(self, tip: TopicIdPartition, tiered: SourceRange | None) -> asyncio.Task[None]:
        """Starts a partition's load in the background unless one is running, and returns its task."""
        if (task := self._loads.get(tip)) is None:
            task = self._loads[tip] = asyncio.create_task(
                self._read(tip, tiered), name=f"open {tip}"
            )
            task.add_done_callback(lambda _: self._loads.pop(tip))
        return task

    async def _read(self, tip: TopicIdPartition, tiered: SourceRange | None) -> None:
        """Loads a partition's state from the source, and applies it.

        If `tiered` is None, the range is fetched first. After a failure, the next request or poll
        tries again.
        """
        try:
            async with asyncio.timeout(_LOAD_DEADLINE_S):
                tiered = tiered or await self._ranges.answer(tip)
                if not tiered.is_known:
                    return
                opened = self._hosted(tip)
                is_whole = tip not in self._ends.damaged
                if opened is not None and is_whole and _has_same_end(tiered, opened.source_range):
                    # The state that was loaded before still holds, so the store is not read.
                    end = opened.end
                else:
                    async with self._load_slots:
                        end = await self._ends.read(tip, tiered)
        except (AquiferError, TimeoutError) as error:
            logger.warning("source_partition_not_read", partition=str(tip), error=repr(error))
            self._changed.add(tip)
        else:
            self._apply(tip, tiered, end)

    def _apply(self, tip: TopicIdPartition, tiered: SourceRange, end: TieredEnd) -> None:
        """Makes a partition serve the loaded range, after opening it if necessary.

        If that needs a higher leader epoch, the loop is woken to ask for one.
        """
        if (opened := self._hosted(tip)) is None:
            hosted = self._tails.open_read_only(RemoteOnlyLog(tip, self._clock))
            if hosted is None:
                return
            # If the partition was open before, restore the source's epoch that its clients know.
            hosted.checked_epoch = self._closed.get(tip.topic_id, {}).pop(tip.partition, None)
            self._log_ends.watch(hosted)
            now_s = time.monotonic()
            opened = self._open[tip] = _OpenPartition(hosted, tiered, end, now_s, now_s)
        opened.source_range, opened.end = tiered, end
        hosted = opened.hosted
        hosted.log.losses.gaps = lambda: tiered.gaps
        hosted.follow(tiered, end)
        self._tails.reconsider(hosted)
        if hosted.leader_epoch < hosted.epoch_floor:
            self.loop.wake()


def _suspend(opened: _OpenPartition) -> None:
    opened.source_range = opened.source_range._replace(is_known=False)
    opened.hosted.suspend()


def _may_have_lost_served_records(tiered: SourceRange, before: SourceRange) -> bool:
    """Returns whether an election at the source may have discarded records that were served here.

    `before` is the range that was served, and `tiered` is the new one. Records may be gone if the
    end has fallen, or if the new last epoch is not known to begin at or after the old end.
    """
    if not (before.is_known and tiered.is_known):
        return False
    if max(before.start_offset, tiered.start_offset) >= before.end_offset:
        return False  # Nothing was served, or all of it has been deleted.
    # `later_epochs` has the start offsets of the epochs that began after the tiered records. The
    # old last epoch is listed with the old end, because continuing in that epoch discards nothing.
    epoch_starts = {before.last_epoch: before.end_offset, **dict(before.later_epochs)}
    last_epoch_start = epoch_starts.get(tiered.last_epoch, -1)  # -1 if it is unknown.
    return tiered.end_offset < before.end_offset or last_epoch_start < before.end_offset


def _has_same_end(tiered: SourceRange, before: SourceRange) -> bool:
    """Returns whether the state that was loaded for the range `before` is still valid for `tiered`.

    It is if the ranges differ only by a higher start, by recorded gaps, or by leader epochs that
    began after the tiered records.
    """
    is_same = before == tiered._replace(
        start_offset=before.start_offset,
        gaps=before.gaps,
        leader_epoch=before.leader_epoch,
        later_epochs=before.later_epochs,
    )
    return is_same and tiered.start_offset >= before.start_offset
