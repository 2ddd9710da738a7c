"""A leader's part in converting a topic to a coordinated one: it rolls, has the log tiered, and reports."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import structlog
from aquifer_core.config.conversion import Conversion, Phase, Wait, conversion_of
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.record_batch import TimestampType
from aquifer_core.formats.log_dir.producer_snapshot import encode_fields
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.store import StoredLog
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_core.producers.entry import ProducerEntry
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.conversion_client import ConversionClient, Progress
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.log.base import Log
from aquifer_broker.replication.hosted_partitions import HostedPartitions
from aquifer_broker.replication.replica import Replica

logger = structlog.get_logger(__name__)

_IDLE_S: Final = 60.0
_POLL_S: Final = 0.05
_POLL_S_PER_PARTITION: Final = 0.0005
_LOOKUP_S: Final = 5.0
_RETRY_S: Final = 0.5
_REPEAT_S: Final = 30.0
_AT_ONCE: Final = 16


@dataclass(slots=True, kw_only=True)
class _Task:
    """What one partition has to do in one phase and leader epoch.

    Attributes:
        target_offset: Where the log was rolled.
        is_announced: The manager has been told that it can copy up to there.
        repeat_s: When to report again without news, in case a late request has overwritten the last report.
    """

    replica: Replica
    conversion: Conversion
    leader_epoch: int
    target_offset: int | None = None
    is_announced: bool = False
    reported: Progress | None = None
    repeat_s: float = 0.0


class Conversions:
    """Follows the phases in the view. It keeps nothing that a successor needs. The owner enters `loop`."""

    def __init__(
        self,
        view: ClusterView,
        partitions: HostedPartitions,
        *,
        client: ConversionClient,
        metadata: RemoteLogMetadataManager,
        announce: Callable[[TopicIdPartition], None],
        clock: Clock,
    ) -> None:
        """`announce` has the manager look for segments to copy."""
        self._view = view
        self._partitions = partitions
        self._client = client
        self._metadata = metadata
        self._announce = announce
        self._clock = clock
        self._topic_ids: set[KafkaUuid] = {
            each.topic_id for each in view.topics.values() if conversion_of(each.configs)
        }
        self._tasks: dict[TopicIdPartition, _Task] = {}
        self.loop = SupervisedLoop("conversions", self._run, interval_s=_IDLE_S, backoff_max_s=1.0)
        view.on_change(self._view_changed)

    def _view_changed(self, change: ClusterChange) -> None:
        self._topic_ids.update(
            each.topic_id for each in change.topics if conversion_of(each.configs)
        )
        if self._topic_ids:
            self.loop.wake()

    async def _run(self) -> None:
        self._tasks = {each.replica.topic_id_partition: each for each in self._due_tasks()}
        tasks, now_s = list(self._tasks.values()), self._clock.monotonic_s()
        for task in tasks:
            if now_s >= task.repeat_s:
                task.reported, task.repeat_s = None, now_s + _REPEAT_S
        news: list[tuple[_Task, Progress]] = []
        for start in range(0, len(tasks), _AT_ONCE):
            some = tasks[start : start + _AT_ONCE]
            results = zip(some, await asyncio.gather(*map(self._attempt, some)), strict=True)
            news += [(task, progress) for task, progress in results if progress]
        await self._client.report([progress for _, progress in news])
        for task, progress in news:
            task.reported = replace(progress, log=None)
        if self._topic_ids:
            await asyncio.sleep(_POLL_S + len(tasks) * _POLL_S_PER_PARTITION)
            self.loop.wake()

    def _due_tasks(self) -> Iterator[_Task]:
        for topic_id in tuple(self._topic_ids):
            topic = self._view.topic_by_id(topic_id)
            if topic is None or (conversion := conversion_of(topic.configs)) is None:
                self._topic_ids.remove(topic_id)
                continue
            for info in (
                topic.partitions if conversion.phase in (Phase.TIERING, Phase.SEALED) else ()
            ):
                replica = self._partitions.leader(topic.name, info.partition, info.leader_epoch)
                if isinstance(replica, Replica):
                    new = _Task(
                        replica=replica, conversion=conversion, leader_epoch=info.leader_epoch
                    )
                    known = self._tasks.get(replica.topic_id_partition)
                    yield known if known and self._is_current(known) else new

    def _is_current(self, task: _Task) -> bool:
        topic = self._view.topic_by_id(task.replica.topic_id_partition.topic_id)
        is_same_phase = topic is not None and conversion_of(topic.configs) == task.conversion
        return is_same_phase and task.replica.leads_in(task.leader_epoch)

    async def _attempt(self, task: _Task) -> Progress | None:
        """What is new. A partition that fails must not hold up those of other topics."""
        try:
            progress = await self._advance(task)
            is_final = task.conversion.phase is Phase.SEALED and not progress.waits_for
            if is_final and progress != task.reported and self._is_current(task):
                progress = await self._with_log(task.replica.log, progress)
        except (AquiferError, TimeoutError) as error:
            partition = str(task.replica.topic_id_partition)
            logger.warning("conversion_step_failed", partition=partition, error=repr(error))
            await asyncio.sleep(_RETRY_S)
            return None
        return progress if progress != task.reported and self._is_current(task) else None

    async def _advance(self, task: _Task) -> Progress:
        log, where = task.replica.log, task.replica.topic_id_partition
        is_sealed = task.conversion.phase is Phase.SEALED
        # A sealed log may still get the marker of a transaction that began at the last moment.
        if task.target_offset is None or (is_sealed and task.target_offset < log.log_end_offset):
            task.target_offset, task.is_announced = await log.roll_active(), False
        target = log.log_end_offset if is_sealed else task.target_offset
        tiered = min(max(log.log_start_offset, log.highest_offset_in_remote_storage + 1), target)
        if log.awaits_last_round:
            log.request_last_round(target)
        if log.high_watermark < target:
            waits_for = Wait.REPLICAS
        elif log.last_stable_offset < target:
            waits_for = Wait.TRANSACTIONS
        elif log.awaits_last_round:
            waits_for = Wait.COMPACTION
        else:
            waits_for = Wait.TIERING if tiered < target else Wait.NOTHING
        if waits_for is Wait.TIERING and not task.is_announced:
            # At the roll the segment may not have been stable, and the manager's next turn is far off.
            task.is_announced = True
            self._announce(where)
        return Progress(
            key=log_key(where.topic_id, where.partition),
            conversion=task.conversion,
            leader_epoch=task.leader_epoch,
            waits_for=waits_for,
            tiered_offset=tiered,
            target_offset=target,
        )

    async def _with_log(self, log: Log, done: Progress) -> Progress:
        """Adds the state that the journal continues, after looking up the segment that copies will start from."""
        start, end, epoch = log.log_start_offset, done.target_offset, -1
        if start < end:
            last = log.last_record_epoch
            if last is None or not await self._is_remote(log, last, end - 1):
                return replace(done, waits_for=Wait.TIERING, tiered_offset=end - 1)
            epoch = last
        is_stamped = log.config.message_timestamp_type is TimestampType.LOG_APPEND_TIME
        producers = await asyncio.to_thread(
            _snapshot, log.producers(), None if is_stamped else self._clock.now_ms()
        )
        bounds = Bounds(done.leader_epoch, start, end, epoch)
        return replace(done, log=StoredLog(done.key, bounds, end, producers))

    async def _is_remote(self, log: Log, epoch: int, offset: int) -> bool:
        if log.losses.gap_at(offset) is not None:
            return True
        async with asyncio.timeout(_LOOKUP_S):
            where = log.topic_id_partition
            return (
                await self._metadata.remote_log_segment_metadata(where, epoch, offset) is not None
            )


def _snapshot(producers: Sequence[ProducerEntry], now_ms: int | None) -> bytes:
    """The coordinator expires a producer by the time of its last append, which a record's own timestamp does not tell."""
    if now_ms is not None:
        producers = [replace(each, last_timestamp_ms=now_ms) for each in producers]
    return encode_fields(map(ProducerEntry.snapshot_fields, producers)) if producers else b""
