"""Reports what elections need to know about this broker's replicas."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

import structlog
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    PartitionInfo,
    ReplicaReport,
    TopicInfo,
)
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.presence import presence_of
from aquifer_broker.log.synced_epoch import read_log_end

logger = structlog.get_logger(__name__)

_BATCH_SIZE: Final = 1_000
_LAST_REPORT_S: Final = 2.0
_FLUSHING_S: Final = 0.5
"""No further flush begins after this time, so that the next reports do not wait for all of them."""


class ReplicaReporter:
    """Compares the local logs with the view and reports until they agree. The owner enters `loop`."""

    def __init__(
        self, *, node_id: int, view: ClusterView, logs: LogManager, metadata: ClusterMetadata
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._logs = logs
        self._metadata = metadata
        # Topics to look at anew; None: all.
        self._changed: set[KafkaUuid] | None = None
        # Replicas that may need a report before their topic changes again.
        self._unsettled: dict[KafkaUuid, list[PartitionInfo]] = {}
        # By topic, the log end offset when a (partition, partition epoch) was first seen.
        self._first_ends: dict[KafkaUuid, dict[tuple[int, int], int]] = {}
        # By hidden topic, the partitions and leader epochs whose end the cluster has been told.
        self._told_ends: dict[KafkaUuid, set[tuple[int, int]]] = {}
        # By topic and partition, the high watermarks that the cluster has been told, and those that are being watched.
        self._told_watermarks: dict[KafkaUuid, dict[int, int]] = {}
        self._watched: WeakSet[PartitionLog] = WeakSet()
        # By topic and partition, the leader epoch, partition epoch and directory of the last report that had one.
        self._told_directories: dict[KafkaUuid, dict[int, tuple[int, int, str]]] = {}
        # The led logs whose missing replicas wait for a flush, and those that have had it, each
        # with the partition epoch.
        self._unflushed: dict[PartitionLog, int] = {}
        self._flushed: WeakKeyDictionary[PartitionLog, int] = WeakKeyDictionary()
        self.loop = SupervisedLoop("replica reports", self._send, interval_s=1.0, backoff_max_s=1.0)
        view.on_change(self._view_changed)
        event_loop = asyncio.get_running_loop()

        def from_any_thread(_: object) -> None:
            event_loop.call_soon_threadsafe(self._log_dir_failed)

        logs.on_log_dir_offline(from_any_thread)
        logs.on_given_up(from_any_thread)
        logs.on_left_dir(self._log_left_dir)

    async def send_last(self) -> None:
        """Tells where the logs are, and how far the led ones have got, in case their disk does not
        return. It gives up after a moment.
        """
        self._changed = None
        self._told_directories.clear()
        try:
            async with asyncio.timeout(_LAST_REPORT_S):
                await self._send(is_last=True)
        except (AquiferError, TimeoutError) as error:
            logger.warning("last_replica_report_failed", error=str(error))

    def _view_changed(self, change: ClusterChange) -> None:
        for topic in change.vacated:
            self._unsettled.pop(topic.topic_id, None)
            self._first_ends.pop(topic.topic_id, None)
            self._told_ends.pop(topic.topic_id, None)
            self._told_watermarks.pop(topic.topic_id, None)
            self._told_directories.pop(topic.topic_id, None)
        if self._changed is not None:
            self._changed.update(e.topic_id for e in change.hosted if self._concerns(e, change))
        self.loop.wake()

    def _concerns(self, topic: TopicInfo, change: ClusterChange) -> bool:
        """Whether a change of a topic may be one of a replica here, or of one that was here and is unsettled."""
        changed = change.changed_partitions.get(topic.topic_id)
        if changed is None or topic.topic_id in self._unsettled:
            return True
        return any(self._node_id in info.replicas for info in changed)

    def _log_dir_failed(self) -> None:
        self._changed = None
        self.loop.wake()

    def _log_left_dir(self, partition: TopicIdPartition) -> None:
        if self._changed is not None:
            self._changed.add(partition.topic_id)
        self.loop.wake()

    async def _send(self, *, is_last: bool = False) -> None:
        broker_epoch = self._view.broker_epoch
        if broker_epoch < 0 or not self._view.brokers[self._node_id].alive:
            return
        self._take_changes()
        reports = self._reports(is_last=is_last)
        for start in range(0, len(reports), _BATCH_SIZE):
            await self._metadata.report_replicas(
                self._node_id, broker_epoch, reports[start : start + _BATCH_SIZE]
            )
        for report in reports:
            if self._view.hosted_topic(report.topic_id):
                self._note_told(report)
        if not is_last:
            await self._flush_some()

    async def _flush_some(self) -> None:
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + _FLUSHING_S
        while self._unflushed and now_s() < until_s:
            log, partition_epoch = self._unflushed.popitem()
            with suppress(AquiferError):  # The log is offline, or has left this broker.
                await log.flush()
                self._flushed[log] = partition_epoch
                self.loop.wake()

    def _note_told(self, report: ReplicaReport) -> None:
        topic_id, number = report.topic_id, report.partition
        if report.log_end and (told := self._told_ends.get(topic_id)) is not None:
            told.add((number, report.leader_epoch))
        if report.high_watermark:
            self._told_watermarks.setdefault(topic_id, {})[number] = report.high_watermark
        if report.directory:
            place = report.leader_epoch, report.partition_epoch, report.directory
            self._told_directories.setdefault(topic_id, {})[number] = place

    def _owes_end(self, topic: TopicInfo, info: PartitionInfo) -> bool:
        """Whether this leader has yet to tell where a hidden log ends.

        No audit looks at it, and its restore must notice a loss.
        """
        if presence_of(topic).is_audited or info.leader != self._node_id:
            return False
        told = self._told_ends.setdefault(topic.topic_id, set())
        return (info.partition, info.leader_epoch) not in told

    def _take_changes(self) -> None:
        changed, self._changed = self._changed, set()
        view = self._view
        topics = view.hosted_topics() if changed is None else map(view.hosted_topic, changed)
        for topic in filter(None, topics):
            replicas = [info for info in topic.partitions if self._node_id in info.replicas]
            self._unsettled[topic.topic_id] = replicas
            if ends := self._first_ends.pop(topic.topic_id, None):
                current = ends.keys() & map(_state_key, replicas)
                self._first_ends[topic.topic_id] = {key: ends[key] for key in current}

    def _reports(self, *, is_last: bool) -> list[ReplicaReport]:
        reports: list[ReplicaReport] = []
        self._unflushed = {}
        for topic_id, replicas in tuple(self._unsettled.items()):
            topic = self._view.hosted_topic(topic_id)
            if topic and (left := [e for e in replicas if not self._is_settled(topic, e, is_last)]):
                self._unsettled[topic_id] = left
                reports += filter(None, (self._report(topic, info, is_last) for info in left))
            else:
                del self._unsettled[topic_id]
        return reports

    def _is_settled(self, topic: TopicInfo, info: PartitionInfo, is_last: bool) -> bool:
        """Whether there is nothing to report until the partition changes or a log dir fails."""
        if not (presence_of(topic).has_clients or kind_of(topic.configs).is_replicated):
            return True
        awaits_leader = self._owes_end(topic, info) or info.leader_recovering or info.last_known_isr
        if (
            info.leader == NO_LEADER
            or (
                info.leader == self._node_id and (awaits_leader or info.missing_replicas or is_last)
            )
            or self._node_id in info.offline_replicas
        ):
            return False
        try:
            log = self._logs.log_of(partition := topic.id_of(info.partition))
            return self._logs.has(partition) if log is None else self._is_recorded(info, log)
        except LogStorageError:
            return False

    def _is_recorded(self, info: PartitionInfo, log: PartitionLog) -> bool:
        """Whether the cluster has been told where a log is.

        Having told it is enough, so that a service which drops the fact is not told without end.
        """
        directory = str(log.directory_id)
        told = self._told_directories.get(log.topic_id_partition.topic_id, {}).get(info.partition)
        is_told = told == (info.leader_epoch, info.partition_epoch, directory)
        return is_told or info.directories.get(self._node_id) == directory

    def _report(self, topic: TopicInfo, info: PartitionInfo, is_last: bool) -> ReplicaReport | None:
        report = partial(
            ReplicaReport,
            topic_id=topic.topic_id,
            partition=info.partition,
            leader_epoch=info.leader_epoch,
            partition_epoch=info.partition_epoch,
        )
        partition = topic.id_of(info.partition)
        is_replicated = kind_of(topic.configs).is_replicated
        if is_replicated and (directory := info.directories.get(self._node_id)):
            if self._logs.is_given_up_for_space(partition):
                return report(offline=True, is_erased=True)
            if self._logs.lacks(partition, directory):
                if self._node_id in info.missing_replicas:
                    return None
                logger.warning("log_missing", partition=str(partition), directory_id=directory)
                return report(offline=True, is_missing=True)
        try:
            log = self._logs.log_of(partition)
            offline = log is None and not any(online for *_, online in self._logs.log_dir_states())
        except LogStorageError:
            log, offline = None, True
        if offline != (self._node_id in info.offline_replicas):
            return report(offline=offline)
        if log is None:
            return None
        if is_replicated and not self._is_recorded(info, log):
            report = partial(report, directory=str(log.directory_id))
        if is_replicated and self._owes_watermark(info, log, is_last):
            report = partial(report, high_watermark=log.high_watermark)
        report = partial(report, is_flushed=self._has_flushed(info, log))
        bare = report()
        has_news = bare.directory or bare.high_watermark or bare.is_flushed
        return self._report_log(topic, info, log, report) or (bare if has_news else None)

    def _has_flushed(self, info: PartitionInfo, log: PartitionLog) -> bool:
        """Whether this leader has made the flush for which missing replicas wait.

        If it has yet to, the flush is queued.
        """
        if info.leader != self._node_id or not info.missing_replicas:
            return False
        if self._flushed.get(log) != info.partition_epoch:
            self._unflushed[log] = info.partition_epoch
            return False
        return True

    def _owes_watermark(self, info: PartitionInfo, log: PartitionLog, is_last: bool) -> bool:
        """Whether this leader must tell how far it has committed.

        That shows whether a former ISR member can stand in for its log.
        """
        if info.leader != self._node_id or info.leader_recovering:
            return False
        if info.last_known_isr and log not in self._watched:
            self._watched.add(log)
            self._wake_at_commit(log, log.high_watermark)
        told = self._told_watermarks.get(log.topic_id_partition.topic_id, {}).get(info.partition, 0)
        return (is_last or bool(info.last_known_isr)) and log.high_watermark != told

    def _wake_at_commit(self, log: PartitionLog, high_watermark: int) -> None:
        if log.high_watermark == high_watermark:
            log.waiters.on_next_change(partial(self._wake_at_commit, log, high_watermark))
        else:
            self._watched.discard(log)
            self.loop.wake()

    def _report_log(
        self,
        topic: TopicInfo,
        info: PartitionInfo,
        log: PartitionLog,
        report: partial[ReplicaReport],
    ) -> ReplicaReport | None:
        if info.leader == NO_LEADER:
            end = read_log_end(log)
            return None if info.log_ends.get(self._node_id) == end else report(log_end=end)
        if info.leader == self._node_id and info.leader_recovering:
            is_checked = log.checked_epoch == info.leader_epoch
            if not is_checked or log.recovery_point < info.min_resume_offset:
                return None
            end_offset, skipped = log.log_end_offset, log.losses.skipped
            count = len(skipped) if skipped.stop == end_offset else 0
            return report(resume_offset=end_offset, skipped_offsets=count)
        if self._owes_end(topic, info) and log.high_watermark == log.log_end_offset:
            return report(log_end=read_log_end(log))
        if info.leader == self._node_id and info.last_known_isr:
            ends = self._first_ends.setdefault(topic.topic_id, {})
            first_end = ends.setdefault(_state_key(info), log.log_end_offset)
            if log.high_watermark > first_end:
                return report(committed_without_last_known_isr=True)
        return None


def _state_key(info: PartitionInfo) -> tuple[int, int]:
    return info.partition, info.partition_epoch
