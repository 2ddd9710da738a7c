"""Reports what elections need to know about this broker's replicas."""

import asyncio
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    PartitionInfo,
    ReplicaReport,
    TopicInfo,
)
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.presence import presence_of
from aquifer_broker.log.synced_epoch import read_log_end

_BATCH_SIZE: Final = 1_000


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
        self.loop = SupervisedLoop("replica reports", self._send, interval_s=1.0, backoff_max_s=1.0)
        view.on_change(self._view_changed)
        event_loop = asyncio.get_running_loop()

        def from_any_thread(_: object) -> None:
            event_loop.call_soon_threadsafe(self._log_dir_failed)

        logs.on_log_dir_offline(from_any_thread)
        logs.on_given_up(from_any_thread)

    def _view_changed(self, change: ClusterChange) -> None:
        for topic in change.vacated:
            self._unsettled.pop(topic.topic_id, None)
            self._first_ends.pop(topic.topic_id, None)
            self._told_ends.pop(topic.topic_id, None)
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

    async def _send(self) -> None:
        broker_epoch = self._view.broker_epoch
        if broker_epoch < 0 or not self._view.brokers[self._node_id].alive:
            return
        self._take_changes()
        reports = self._reports()
        for start in range(0, len(reports), _BATCH_SIZE):
            await self._metadata.report_replicas(
                self._node_id, broker_epoch, reports[start : start + _BATCH_SIZE]
            )
        for report in reports:
            if report.log_end and (told := self._told_ends.get(report.topic_id)) is not None:
                told.add((report.partition, report.leader_epoch))

    def _owes_end(self, topic: TopicInfo, info: PartitionInfo) -> bool:
        """Whether this leader has yet to tell where a hidden log ends. No audit looks at it, and its restore must notice a loss."""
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

    def _reports(self) -> list[ReplicaReport]:
        reports: list[ReplicaReport] = []
        for topic_id, replicas in tuple(self._unsettled.items()):
            topic = self._view.hosted_topic(topic_id)
            if topic and (left := [info for info in replicas if not self._is_settled(topic, info)]):
                self._unsettled[topic_id] = left
                reports += filter(None, (self._report(topic, info) for info in left))
            else:
                del self._unsettled[topic_id]
        return reports

    def _is_settled(self, topic: TopicInfo, info: PartitionInfo) -> bool:
        """Whether there is nothing to report until the partition changes or a log dir fails."""
        if not (presence_of(topic).has_clients or kind_of(topic.configs).is_replicated):
            return True
        awaits_leader = self._owes_end(topic, info) or info.leader_recovering or info.last_known_isr
        if (
            info.leader == NO_LEADER
            or (info.leader == self._node_id and awaits_leader)
            or self._node_id in info.offline_replicas
        ):
            return False
        try:
            return self._logs.has(topic.id_of(info.partition))
        except LogStorageError:
            return False

    def _report(self, topic: TopicInfo, info: PartitionInfo) -> ReplicaReport | None:
        report = partial(
            ReplicaReport,
            topic_id=topic.topic_id,
            partition=info.partition,
            leader_epoch=info.leader_epoch,
            partition_epoch=info.partition_epoch,
        )
        try:
            log = self._logs.log_of(topic.id_of(info.partition))
            offline = log is None and not any(online for *_, online in self._logs.log_dir_states())
        except LogStorageError:
            log, offline = None, True
        if offline != (self._node_id in info.offline_replicas):
            return report(offline=offline)
        return None if log is None else self._report_log(topic, info, log, report)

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
            return report(resume_offset=log.log_end_offset) if is_checked else None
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
