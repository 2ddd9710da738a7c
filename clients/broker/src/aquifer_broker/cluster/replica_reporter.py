"""Reports to the metadata service what elections need to know about this broker's replicas.

A replica is *settled* if it has nothing to report until its partition changes or a log dir fails.
In a partition's state, `last_known_isr` has the former ISR members that may still hold every
committed record, and `missing_replicas` those whose brokers have lost the log. A *recovering*
leader may have lost committed records, and takes no writes until it has reported where it resumes.
`is_last` marks the final report, at shutdown.
"""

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
        # The topics whose replicas must be examined again. None stands for all topics.
        self._changed: set[KafkaUuid] | None = None
        # Replicas that may need a report before their topic changes again.
        self._unsettled: dict[KafkaUuid, list[PartitionInfo]] = {}
        # By topic, and then by (partition, partition epoch): the leader's log end offset when it
        # first saw that state with a `last_known_isr`.
        self._first_ends: dict[KafkaUuid, dict[tuple[int, int], int]] = {}
        # By hidden topic, the partitions and leader epochs whose end the cluster has been told.
        self._reported_ends: dict[KafkaUuid, set[tuple[int, int]]] = {}
        # By topic and partition, the high watermarks that the cluster has been told.
        self._reported_watermarks: dict[KafkaUuid, dict[int, int]] = {}
        # The logs that wake the loop when their high watermark changes.
        self._watched: WeakSet[PartitionLog] = WeakSet()
        # By topic and partition, the leader epoch, partition epoch and directory of the last report that had one.
        self._reported_directories: dict[KafkaUuid, dict[int, tuple[int, int, str]]] = {}
        # A leader ends the wait of missing replicas by flushing its own log. These are the logs
        # that still need that flush and those that have had it, each with the partition epoch.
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
        """Sends the final report at shutdown, in case this broker's disks do not return.

        It says which log dirs have the logs, and the high watermarks of the partitions that this
        broker leads. It gives up after `_LAST_REPORT_S`.
        """
        self._changed = None
        self._reported_directories.clear()
        try:
            async with asyncio.timeout(_LAST_REPORT_S):
                await self._send(is_last=True)
        except (AquiferError, TimeoutError) as error:
            logger.warning("last_replica_report_failed", error=str(error))

    def _view_changed(self, change: ClusterChange) -> None:
        """Forgets the topics that are gone, hidden or restored, and queues the changed ones for examination."""
        for topic in change.vacated:
            self._unsettled.pop(topic.topic_id, None)
            self._first_ends.pop(topic.topic_id, None)
            self._reported_ends.pop(topic.topic_id, None)
            self._reported_watermarks.pop(topic.topic_id, None)
            self._reported_directories.pop(topic.topic_id, None)
        if self._changed is not None:
            self._changed.update(
                hosted.topic_id for hosted in change.hosted if self._concerns(hosted, change)
            )
        self.loop.wake()

    def _concerns(self, topic: TopicInfo, change: ClusterChange) -> bool:
        """Whether a topic's change may affect a replica on this broker, or an unsettled one that was here."""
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
        """Sends the reports of the unsettled replicas, and then does some of the queued flushes.

        It does nothing unless this broker is registered and alive.
        """
        broker_epoch = self._view.broker_epoch
        if broker_epoch < 0 or not self._view.brokers[self._node_id].alive:
            return
        self._unsettle_changed_topics()
        reports = self._reports(is_last=is_last)
        for start in range(0, len(reports), _BATCH_SIZE):
            await self._metadata.report_replicas(
                self._node_id, broker_epoch, reports[start : start + _BATCH_SIZE]
            )
        for report in reports:
            if self._view.hosted_topic(report.topic_id):
                self._note_reported(report)
        if not is_last:
            await self._flush_some()

    async def _flush_some(self) -> None:
        """Flushes queued logs for up to `_FLUSHING_S`, and wakes the loop so that it reports each flush."""
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + _FLUSHING_S
        while self._unflushed and now_s() < until_s:
            log, partition_epoch = self._unflushed.popitem()
            with suppress(AquiferError):  # The log is offline, or has left this broker.
                await log.flush()
                self._flushed[log] = partition_epoch
                self.loop.wake()

    def _note_reported(self, report: ReplicaReport) -> None:
        """Remembers the log end, high watermark and log dir in a delivered report, so as not to repeat them."""
        topic_id, partition = report.topic_id, report.partition
        if report.log_end and (reported_ends := self._reported_ends.get(topic_id)) is not None:
            reported_ends.add((partition, report.leader_epoch))
        if report.high_watermark:
            self._reported_watermarks.setdefault(topic_id, {})[partition] = report.high_watermark
        if report.directory:
            place = report.leader_epoch, report.partition_epoch, report.directory
            self._reported_directories.setdefault(topic_id, {})[partition] = place

    def _owes_end(self, topic: TopicInfo, info: PartitionInfo) -> bool:
        """Whether this broker leads a hidden topic's partition, and has yet to report where its log ends.

        The audit does not cover hidden topics, so a restore from the trash needs this report to
        notice a loss.
        """
        if presence_of(topic).is_audited or info.leader != self._node_id:
            return False
        told = self._reported_ends.setdefault(topic.topic_id, set())
        return (info.partition, info.leader_epoch) not in told

    def _unsettle_changed_topics(self) -> None:
        """Marks this broker's replicas of the changed topics as unsettled, and empties `_changed`.

        It also forgets the `_first_ends` of their past partition epochs.
        """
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
        """Returns the reports of the unsettled replicas, and drops the settled ones from `_unsettled`.

        It also rebuilds `_unflushed`, to which `_report` adds each log that needs a flush.
        """
        reports: list[ReplicaReport] = []
        self._unflushed = {}
        for topic_id, replicas in tuple(self._unsettled.items()):
            topic = self._view.hosted_topic(topic_id)
            if not topic:
                del self._unsettled[topic_id]
                continue
            unsettled = [info for info in replicas if not self._is_settled(topic, info, is_last)]
            if unsettled:
                self._unsettled[topic_id] = unsettled
                reports += filter(None, (self._report(topic, info, is_last) for info in unsettled))
            else:
                del self._unsettled[topic_id]
        return reports

    def _is_settled(self, topic: TopicInfo, info: PartitionInfo, is_last: bool) -> bool:
        """Whether there is nothing to report until the partition changes or a log dir fails."""
        is_hidden = not presence_of(topic).has_clients
        if is_hidden and not kind_of(topic.configs).is_replicated:
            return True
        needs_leader_report = (
            self._owes_end(topic, info) or info.leader_recovering or info.last_known_isr
        )
        if info.leader == NO_LEADER:
            return False  # The election needs this replica's log end.
        is_leader = info.leader == self._node_id
        if is_leader and (needs_leader_report or info.missing_replicas or is_last):
            return False
        if self._node_id in info.offline_replicas:
            return False  # The replica must report when it is back online.
        # What is left to check is that the log is here, and that its log dir has been reported.
        try:
            log = self._logs.log_of(partition := topic.id_of(info.partition))
            return self._logs.has(partition) if log is None else self._is_recorded(info, log)
        except LogStorageError:
            return False

    def _is_recorded(self, info: PartitionInfo, log: PartitionLog) -> bool:
        """Whether the metadata service knows, or has been told, which log dir has the log.

        A report under the partition's current leader epoch and partition epoch is enough, even if
        the view does not show it. A service that ignores log dirs would otherwise be told forever.
        """
        directory = str(log.directory_id)
        told = self._reported_directories.get(log.topic_id_partition.topic_id, {}).get(
            info.partition
        )
        is_told = told == (info.leader_epoch, info.partition_epoch, directory)
        return is_told or info.directories.get(self._node_id) == directory

    def _report(self, topic: TopicInfo, info: PartitionInfo, is_last: bool) -> ReplicaReport | None:
        """Returns the report for one replica, or None if there is nothing new to say.

        If the log is erased or missing, or has gone offline or come back, the report says only
        that. Otherwise it carries those of these facts that the metadata service needs and lacks:
        the log dir, the high watermark, a finished flush, and the facts from `_report_log`.
        """
        make_report = partial(
            ReplicaReport,
            topic_id=topic.topic_id,
            partition=info.partition,
            leader_epoch=info.leader_epoch,
            partition_epoch=info.partition_epoch,
        )
        partition = topic.id_of(info.partition)
        is_replicated = kind_of(topic.configs).is_replicated
        # If metadata records a log dir for this replica, the log has existed and should be here.
        if is_replicated and (directory := info.directories.get(self._node_id)):
            if self._logs.is_given_up_for_space(partition):
                return make_report(offline=True, is_erased=True)
            if self._logs.lacks(partition, directory):
                if self._node_id in info.missing_replicas:
                    return None  # The metadata service knows already.
                logger.warning("log_missing", partition=str(partition), directory_id=directory)
                return make_report(offline=True, is_missing=True)
        try:
            log = self._logs.log_of(partition)
            offline = log is None and not any(online for *_, online in self._logs.log_dir_states())
        except LogStorageError:
            log, offline = None, True
        is_recorded_offline = self._node_id in info.offline_replicas
        if offline != is_recorded_offline:
            return make_report(offline=offline)
        if log is None:
            return None
        if is_replicated and not self._is_recorded(info, log):
            make_report = partial(make_report, directory=str(log.directory_id))
        if is_replicated and self._owes_watermark(info, log, is_last):
            make_report = partial(make_report, high_watermark=log.high_watermark)
        make_report = partial(make_report, is_flushed=self._has_flushed(info, log))
        basic_report = make_report()
        has_news = basic_report.directory or basic_report.high_watermark or basic_report.is_flushed
        fallback = basic_report if has_news else None
        return self._report_log(topic, info, log, make_report) or fallback

    def _has_flushed(self, info: PartitionInfo, log: PartitionLog) -> bool:
        """Whether this broker leads the partition, and has flushed its log since replicas went missing.

        The missing replicas wait for that flush. If it is still due, this queues it.
        """
        if info.leader != self._node_id or not info.missing_replicas:
            return False
        if self._flushed.get(log) != info.partition_epoch:
            self._unflushed[log] = info.partition_epoch
            return False
        return True

    def _owes_watermark(self, info: PartitionInfo, log: PartitionLog, is_last: bool) -> bool:
        """Whether this broker leads the partition and must report its high watermark.

        A leader reports a new high watermark at shutdown, and while the partition has a
        `last_known_isr`. If this log is lost, the high watermark shows whether a former ISR member
        has all committed records. While there is a `last_known_isr`, this method also watches the
        log, so that the next rise of the high watermark wakes the loop.
        """
        if info.leader != self._node_id or info.leader_recovering:
            return False
        if info.last_known_isr and log not in self._watched:
            self._watched.add(log)
            self._wake_at_commit(log, log.high_watermark)
        told = self._reported_watermarks.get(log.topic_id_partition.topic_id, {}).get(
            info.partition, 0
        )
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
        make_report: partial[ReplicaReport],
    ) -> ReplicaReport | None:
        """Returns a report with what an election or a restore needs to know of the log, or None.

        - Without a leader, each replica reports its log end.
        - A recovering leader reports where it resumes, once its log is checked and flushed far
          enough.
        - The leader of a hidden topic reports its log end, once all records are committed.
        - A leader reports when it has committed records that the members of `last_known_isr` lack.

        `make_report` builds the report, and already has its other fields.
        """
        if info.leader == NO_LEADER:
            end = read_log_end(log)
            return None if info.log_ends.get(self._node_id) == end else make_report(log_end=end)
        if info.leader == self._node_id and info.leader_recovering:
            is_checked = log.checked_epoch == info.leader_epoch
            if not is_checked or log.recovery_point < info.min_resume_offset:
                return None
            # The log may have skipped the offsets of lost records. Only a skipped range at the
            # log's very end is reported.
            end_offset, skipped = log.log_end_offset, log.losses.skipped
            skipped_count = len(skipped) if skipped.stop == end_offset else 0
            return make_report(resume_offset=end_offset, skipped_offsets=skipped_count)
        if self._owes_end(topic, info) and log.high_watermark == log.log_end_offset:
            return make_report(log_end=read_log_end(log))
        if info.leader == self._node_id and info.last_known_isr:
            # `first_end` is the log's end when this state of the partition was first seen. The
            # members of `last_known_isr` had left the ISR by then, so may lack any later record.
            ends = self._first_ends.setdefault(topic.topic_id, {})
            first_end = ends.setdefault(_state_key(info), log.log_end_offset)
            if log.high_watermark > first_end:
                return make_report(committed_without_last_known_isr=True)
        return None


def _state_key(info: PartitionInfo) -> tuple[int, int]:
    return info.partition, info.partition_epoch
