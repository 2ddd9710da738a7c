"""A leader's part in converting a topic to a coordinated one.

An attempt at a conversion goes through phases, which the topic's configs name. In TIERING, each
leader rolls its log, waits until it is tiered up to that point (the *target* offset), and verifies
that the store has it. In SEALED, when the topic takes no more records, it does the same for the
rest of the log. It then stores the log's bounds (the *hand-over*), and reports them with the
producer state. Throughout, leaders report their `Progress`, which says what they are waiting for.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final, Self

import structlog
from aquifer_core.cluster_metadata.hand_over import HandOver, SealedLog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.config.conversion import Conversion, Phase, Wait, conversion_of
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.record_batch import TimestampType
from aquifer_core.formats.log_dir.producer_rows import with_timestamp
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.store import StoredLog
from aquifer_core.ports import Clock
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.conversion_client import ConversionClient, HandOverClient, Progress
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.base import Log
from aquifer_broker.tiering.copy.verification import Verification, VerificationPorts

logger = structlog.get_logger(__name__)

_IDLE_S: Final = 60.0
_POLL_S: Final = 0.05
_POLL_S_PER_PARTITION: Final = 0.0005
_RETRY_S: Final = 0.5
_REPEAT_S: Final = 30.0
_AT_ONCE: Final = 16
# How many verified segments a broker looks up again in each phase. In the last phase, producers wait for these lookups.
_REPEATED_LOOKUPS: Final = 512
_WORKING: Final = (Phase.TIERING, Phase.SEALED)


@dataclass(slots=True, kw_only=True)
class _Task:
    """What one partition has to do in one phase and leader epoch.

    Attributes:
        verification: Shared by the tiering and sealed phases of one attempt.
        target_offset: Where the log was rolled.
        is_announced: Whether the manager has been told that it can copy up to the target.
        verifying: The task that ends when the store is known to have the log up to the target.
        repeat_s: When to report again without news, in case a late request has overwritten the last report.
    """

    replica: Replica
    conversion: Conversion
    leader_epoch: int
    verification: Verification
    target_offset: int | None = None
    is_announced: bool = False
    verifying: asyncio.Task[None] | None = None
    reported: Progress | None = None
    repeat_s: float = 0.0

    def stop_verifying(self) -> None:
        if self.verifying is not None:
            self.verifying.cancel()
        self.verifying = None


class Conversions:
    """Carries out the conversion phases that the cluster view names, while its context is open.

    `_topic_ids` has the converting topics, and `_tasks` has a task for each of their partitions
    that this broker leads. A new leader needs none of this state. `announce` asks the manager to
    look for segments to copy.
    """

    def __init__(
        self,
        view: ClusterView,
        partitions: HostedPartitions,
        *,
        client: ConversionClient,
        hand_overs: HandOverClient,
        ports: VerificationPorts,
        announce: Callable[[TopicIdPartition], None],
        clock: Clock,
    ) -> None:
        self._view = view
        self._partitions = partitions
        self._client = client
        self._hand_overs = hand_overs
        self._ports = ports
        self._announce = announce
        self._clock = clock
        self._topic_ids: set[KafkaUuid] = {
            topic.topic_id for topic in view.topics.values() if conversion_of(topic.configs)
        }
        self._tasks: dict[TopicIdPartition, _Task] = {}
        self._background = TaskOwner(
            lambda error: logger.error("diskless_task_failed", exc_info=error)
        )
        self.loop = SupervisedLoop("conversions", self._run, interval_s=_IDLE_S, backoff_max_s=1.0)
        view.on_change(self._view_changed)

    async def __aenter__(self) -> Self:
        await self.loop.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.loop.__aexit__(None, None, None)
        finally:
            await self._background.close()

    def _view_changed(self, change: ClusterChange) -> None:
        self._topic_ids.update(
            topic.topic_id for topic in change.topics if conversion_of(topic.configs)
        )
        if self._topic_ids:
            self.loop.wake()

    async def _run(self) -> None:
        """Advances every converting partition by one step, and reports the progress that has changed.

        Unchanged progress is reported again every `_REPEAT_S`. The loop keeps polling while any
        topic is converting.
        """
        previous_tasks = self._tasks
        self._tasks = {task.replica.topic_id_partition: task for task in self._due_tasks()}
        for where, task in previous_tasks.items():
            if self._tasks.get(where) is not task:
                task.stop_verifying()
        tasks, now_s = list(self._tasks.values()), self._clock.monotonic_s()
        for task in tasks:
            if now_s >= task.repeat_s:
                # Forgetting the last report makes the same progress count as changed.
                task.reported, task.repeat_s = None, now_s + _REPEAT_S
        new_progress: dict[TopicIdPartition, Progress] = {}
        for start in range(0, len(tasks), _AT_ONCE):
            batch = tasks[start : start + _AT_ONCE]
            results = zip(batch, await asyncio.gather(*map(self._attempt, batch)), strict=True)
            new_progress |= {
                task.replica.topic_id_partition: update for task, update in results if update
            }
        await self._hand_over(new_progress)
        await self._client.report(list(new_progress.values()))
        for where, progress in new_progress.items():
            # `_attempt` compares `reported` with a progress to which it has not added `log` yet.
            self._tasks[where].reported = replace(progress, log=None)
        if self._topic_ids:
            await asyncio.sleep(_POLL_S + len(tasks) * _POLL_S_PER_PARTITION)
            self.loop.wake()

    def _due_tasks(self) -> Iterator[_Task]:
        """Yields a task for each converting partition led here, and forgets topics that are not converting."""
        for topic_id in tuple(self._topic_ids):
            topic = self._view.topic_by_id(topic_id)
            if topic is None or (conversion := conversion_of(topic.configs)) is None:
                self._topic_ids.remove(topic_id)
                continue
            for info in topic.partitions:
                replica = self._partitions.leader(topic.name, info.partition, info.leader_epoch)
                if isinstance(replica, Replica):
                    yield self._task_of(replica, conversion, info.leader_epoch)

    def _task_of(self, replica: Replica, conversion: Conversion, leader_epoch: int) -> _Task:
        """Returns a partition's existing task, or a new one if the phase or the leadership has changed.

        Under the same leadership, a new task keeps the earlier task's verification, except at the
        start of a fresh TIERING phase.
        """
        known = self._tasks.get(replica.topic_id_partition)
        if known and (known.replica is not replica or known.leader_epoch != leader_epoch):
            known = None
        if known and known.conversion == conversion:
            return known
        # A TIERING phase that took too long is repeated at once, and keeps its verification. Any
        # other TIERING phase may follow a pause or a cancellation, so earlier results do not count.
        begins_anew = (
            conversion.phase is Phase.TIERING and conversion.failed_in is not Phase.TIERING
        )
        if known is None or begins_anew:
            verification = Verification(replica.log, leader_epoch, self._ports)
        else:
            verification = known.verification
        return _Task(
            replica=replica,
            conversion=conversion,
            leader_epoch=leader_epoch,
            verification=verification,
        )

    def _is_current(self, task: _Task) -> bool:
        topic = self._view.topic_by_id(task.replica.topic_id_partition.topic_id)
        is_same_phase = topic is not None and conversion_of(topic.configs) == task.conversion
        return is_same_phase and task.replica.leads_in(task.leader_epoch)

    async def _attempt(self, task: _Task) -> Progress | None:
        """Advances one partition, and returns its progress if that has changed.

        Errors are logged, so that they hold up no other topic.
        """
        if not task.replica.log.config.is_converting:
            return None  # The log gets its config later than the view, and may still be compacted.
        if task.conversion.phase not in _WORKING:
            return _idle_progress(task)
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
        """Rolls the log if necessary, and returns what the partition waits for to reach its target.

        The target is the offset at which the log was rolled, or the log end once the topic is
        sealed. The partition waits for replication, open transactions, tiering and the
        verification, in that order.
        """
        log = task.replica.log
        is_sealed = task.conversion.phase is Phase.SEALED
        # A sealed log may still get the marker of a transaction that began at the last moment.
        if task.target_offset is None or (is_sealed and task.target_offset < log.log_end_offset):
            task.stop_verifying()
            task.target_offset, task.is_announced = await log.roll_active(), False
        target = log.log_end_offset if is_sealed else task.target_offset
        # Records below the kept start are erased, so they count as tiered.
        tiered_offset = min(
            max(log.kept_start_offset, log.highest_offset_in_remote_storage + 1), target
        )
        if log.high_watermark < target:
            return _progress(task, Wait.REPLICAS, tiered_offset, target)
        if log.last_stable_offset < target:
            return _progress(task, Wait.TRANSACTIONS, tiered_offset, target)
        if tiered_offset < target:
            if not task.is_announced:
                # The manager may have skipped the segment at the roll, when it was not stable yet,
                # and would not look again for a long time.
                task.is_announced = True
                self._announce(task.replica.topic_id_partition)
            return _progress(task, Wait.TIERING, tiered_offset, target)
        return self._verified(task, target)

    def _verified(self, task: _Task, target: int) -> Progress:
        """Starts or polls the verification up to `target`, and returns the partition's progress.

        The verification runs in the background because a repair can take long. If it has failed,
        the next call starts it again.
        """
        verification = task.verification
        if task.verifying is None:
            # The partitions share the broker's allowance for verifying segments a second time.
            work = verification.run(target, max_repeated=_REPEATED_LOOKUPS // len(self._tasks))
            task.verifying = self._background.start(work)
        elif task.verifying.done():
            if task.verifying.exception() is None:
                return _progress(task, Wait.NOTHING, target, target)
            task.verifying = None
        waits_for = Wait.LOST if verification.is_lost else Wait.VERIFICATION
        return _progress(task, waits_for, verification.offset, target)

    async def _with_log(self, log: Log, done: Progress) -> Progress:
        """Returns the final progress `done` with the log's bounds and producer state added.

        The coordinator's journal continues from these bounds and this producer state. If the epoch
        of the last record is unknown, the result says instead that the partition waits for tiering.
        """
        start, end = log.log_start_offset, done.target_offset
        # An empty log has no last record, and gets the epoch -1.
        if (epoch := log.last_record_epoch if start < end else -1) is None:
            return replace(done, waits_for=Wait.TIERING, tiered_offset=end - 1)
        has_append_times = log.config.message_timestamp_type is TimestampType.LOG_APPEND_TIME
        # The coordinator expires producers by append time. If the snapshot's timestamps are not
        # append times, they are replaced by the current time.
        producers = await asyncio.to_thread(
            _stamped, log.producer_snapshot(), None if has_append_times else self._clock.now_ms()
        )
        bounds = Bounds(done.leader_epoch, start, end, epoch)
        return replace(done, log=StoredLog(done.key, bounds, end, producers))

    async def _hand_over(self, news: dict[TopicIdPartition, Progress]) -> None:
        """Stores the bounds of the logs that are done, in one hand-over per topic.

        `news` has the progress that is about to be reported; a log is done if its progress has
        `log` set. If a topic's hand-over is not stored, this changes `news` in place, so that the
        topic's done partitions report that they wait for the hand-over.
        """
        done: defaultdict[KafkaUuid, dict[TopicIdPartition, SealedLog]] = defaultdict(dict)
        for where, progress in news.items():
            if progress.log is not None:
                start, end = progress.log.bounds.log_start_offset, progress.log.end_offset
                done[where.topic_id][where] = SealedLog(
                    where.partition, progress.leader_epoch, start, end
                )
        stored = await asyncio.gather(*(self._store(key, logs) for key, logs in done.items()))
        for logs, is_stored in zip(done.values(), stored, strict=True):
            if not is_stored:
                for where in logs:
                    news[where] = replace(news[where], waits_for=Wait.HAND_OVER, log=None)

    async def _store(self, topic_id: KafkaUuid, logs: dict[TopicIdPartition, SealedLog]) -> bool:
        """Stores one topic's hand-over. Returns False if that fails, or if a task is out of date."""
        topic = self._view.topic_by_id(topic_id)
        if topic is None or not all(self._is_current(self._tasks[where]) for where in logs):
            return False
        hand_over = HandOver(
            version=self._view.version,
            topic_id=topic_id,
            topic=topic.name,
            configs=topic.configs,
            logs=list(logs.values()),
        )
        try:
            await self._hand_overs.put(hand_over)
        except AquiferError as error:
            logger.warning("hand_over_not_stored", topic=topic.name, error=repr(error))
            await asyncio.sleep(_RETRY_S)
            return False
        return True


def _idle_progress(task: _Task) -> Progress | None:
    """Returns the progress to report in a phase without work, or None if there is nothing new.

    Only a compacted topic reports in such a phase. The report says whether the leader has the whole
    log locally, because a compacted topic's conversion can be cancelled only in that case.
    """
    if not task.replica.log.config.compact:
        return None
    progress = _progress(task, Wait.NOTHING, 0, 0)
    return progress if progress != task.reported else None


def _progress(task: _Task, waits_for: Wait, tiered_offset: int, target_offset: int) -> Progress:
    log, where = task.replica.log, task.replica.topic_id_partition
    return Progress(
        key=log_key(where.topic_id, where.partition),
        conversion=task.conversion,
        leader_epoch=task.leader_epoch,
        waits_for=waits_for,
        tiered_offset=tiered_offset,
        target_offset=target_offset,
        has_whole_log=log.local_log_start_offset <= log.log_start_offset,
    )


def _stamped(snapshot: bytes, now_ms: int | None) -> bytes:
    """Returns a producer snapshot with its timestamps set to `now_ms`, or unchanged if that is None.

    The coordinator expires producers by append time, which a record's timestamp may not be.
    """
    return with_timestamp(snapshot, now_ms) if snapshot and now_ms is not None else snapshot
