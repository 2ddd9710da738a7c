"""Opens a read replica's partitions when consumers ask for them, and keeps them in step with the source."""

import asyncio
import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.bounds.services import SOURCE_RANGES
from aquifer_core.cluster_metadata.read_replica import EpochFloor, SourceRange
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.tail.remote_only import RemoteOnlyLog, TieredEnd
from aquifer_broker.read_replica.clients import ReadReplicaClient, SourceClient
from aquifer_broker.read_replica.tiered_end import TieredEnds
from aquifer_broker.replication.hosted_partitions import HostedPartitions
from aquifer_broker.replication.read_only import ReadOnlyPartition

logger = structlog.get_logger(__name__)

POLL_S: Final = 1.0
_WAIT_S: Final = 10.0
_LOAD_DEADLINE_S: Final = 60.0
_CONCURRENT_LOADS: Final = 64
_IDLE_S: Final = 300.0


@dataclass(slots=True)
class _OpenPartition:
    """An open partition, with the source's tiered range and the state that was read for that range's end."""

    hosted: ReadOnlyPartition
    source_range: SourceRange
    end: TieredEnd
    read_s: float


class SourcePartitions:
    """The open partitions; closed ones cost nothing here or at the source. The owner enters `loop` and calls `close`."""

    def __init__(
        self,
        partitions: HostedPartitions,
        *,
        node_id: int,
        view: ClusterView,
        source: SourceClient,
        own: ReadReplicaClient,
        ends: TieredEnds,
        clock: Clock,
    ) -> None:
        self._partitions = partitions
        self._node_id = node_id
        self._view = view
        self._source = source
        self._own = own
        self._ends = ends
        self._clock = clock
        self._open: dict[TopicIdPartition, _OpenPartition] = {}
        self._loads: dict[TopicIdPartition, asyncio.Task[None]] = {}
        self._load_slots = asyncio.Semaphore(_CONCURRENT_LOADS)
        self._ranges: RequestBatcher[TopicIdPartition, SourceRange] = RequestBatcher(
            source.ranges,
            most_at_once=1,
            most_together=SOURCE_RANGES.most,
            is_of_one=lambda _: False,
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
        """Implements `CatchUp`. A load outlives its request, and serves the next."""
        closed = [tip for tip in wanted if self._is_served_here(tip) and self._hosted(tip) is None]
        if closed:
            await asyncio.wait([self._load(tip, None) for tip in closed], timeout=_WAIT_S)
        return [tip for tip in wanted if self._hosted(tip) is None]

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
        self._close_unused()
        await self._raise_epochs()
        settled = [(tip, opened) for tip, opened in self._open.items() if tip not in self._loads]
        ranges = await self._source.ranges([tip for tip, _ in settled])
        for (tip, opened), tiered in zip(settled, ranges, strict=True):
            if tiered == opened.source_range or self._hosted(tip) is not opened:
                continue
            if tiered.start_offset > opened.hosted.log.log_start_offset:
                # Deleted records must not wait for the store.
                opened.hosted.follow(tiered.start_offset, opened.end)
            self._load(tip, tiered)

    def _close_unused(self) -> None:
        now_s = time.monotonic()
        for tip, opened in tuple(self._open.items()):
            if opened.hosted.was_read:
                opened.hosted.was_read, opened.read_s = False, now_s
            if now_s - opened.read_s > _IDLE_S or not (
                self._hosted(tip) and self._is_served_here(tip)
            ):
                self._partitions.discard_tail(opened.hosted, reopen=False)
                del self._open[tip]

    async def _raise_epochs(self) -> None:
        floors = [
            EpochFloor(tip.topic_id, tip.partition, opened.hosted.epoch_floor)
            for tip, opened in self._open.items()
            if opened.hosted.leader_epoch < opened.hosted.epoch_floor
        ]
        if floors:
            await self._own.alter(self._view.broker_epoch, floors=floors)

    def _load(self, tip: TopicIdPartition, tiered: SourceRange | None) -> asyncio.Task[None]:
        if (task := self._loads.get(tip)) is None:
            task = self._loads[tip] = asyncio.create_task(
                self._read(tip, tiered), name=f"open {tip}"
            )
            task.add_done_callback(lambda _: self._loads.pop(tip))
        return task

    async def _read(self, tip: TopicIdPartition, tiered: SourceRange | None) -> None:
        """Loads a partition's state from the source. After a failure, the next request or poll tries again."""
        try:
            async with asyncio.timeout(_LOAD_DEADLINE_S):
                tiered = tiered or await self._ranges.answer(tip)
                opened = self._hosted(tip)
                if opened is not None and _has_same_end(tiered, opened.source_range):
                    end = opened.end
                else:
                    async with self._load_slots:
                        end = await self._ends.read(tip, tiered)
        except (AquiferError, TimeoutError) as error:
            logger.warning("source_partition_not_read", partition=str(tip), error=repr(error))
        else:
            self._apply(tip, tiered, end)

    def _apply(self, tip: TopicIdPartition, tiered: SourceRange, end: TieredEnd) -> None:
        if (opened := self._hosted(tip)) is None:
            hosted = self._partitions.host_read_only(RemoteOnlyLog(tip, self._clock))
            if hosted is None:
                return
            opened = self._open[tip] = _OpenPartition(hosted, tiered, end, time.monotonic())
        opened.source_range, opened.end = tiered, end
        hosted = opened.hosted
        hosted.log.losses.gaps = lambda: tiered.gaps
        hosted.follow(tiered.start_offset, end)
        self._partitions.reconsider(hosted)
        if hosted.leader_epoch < hosted.epoch_floor:
            self.loop.wake()


def _has_same_end(tiered: SourceRange, before: SourceRange) -> bool:
    """Whether at most the start has risen, or a gap was recorded."""
    is_same = tiered._replace(start_offset=before.start_offset, gaps=before.gaps) == before
    return is_same and tiered.start_offset >= before.start_offset
