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
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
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
        self._version = -1
        self._replicas: list[tuple[TopicInfo, PartitionInfo]] = []
        # The log end offset when a (topic id, partition, partition epoch) was first seen.
        self._first_ends: dict[tuple[KafkaUuid, int, int], int] = {}
        self.loop = SupervisedLoop("replica reports", self._send, interval_s=1.0, backoff_max_s=1.0)
        view.on_change(lambda _: self.loop.wake())
        event_loop = asyncio.get_running_loop()

        def wake_from_any_thread(_: object) -> None:
            event_loop.call_soon_threadsafe(self.loop.wake)

        logs.on_log_dir_offline(wake_from_any_thread)

    async def _send(self) -> None:
        broker_epoch = self._view.broker_epoch
        if broker_epoch < 0 or not self._view.brokers[self._node_id].alive:
            return
        if self._version != self._view.version:
            self._refresh()
        reports = [report for each in self._replicas if (report := self._report(*each))]
        for start in range(0, len(reports), _BATCH_SIZE):
            await self._metadata.report_replicas(
                self._node_id, broker_epoch, reports[start : start + _BATCH_SIZE]
            )

    def _refresh(self) -> None:
        self._version = self._view.version
        self._replicas = [
            (topic, info)
            for topic, info in self._view.partitions()
            if self._node_id in info.replicas
        ]
        current = {_state_key(*each) for each in self._replicas}
        self._first_ends = {key: end for key, end in self._first_ends.items() if key in current}

    def _report(self, topic: TopicInfo, info: PartitionInfo) -> ReplicaReport | None:
        report = partial(
            ReplicaReport,
            topic_id=topic.topic_id,
            partition=info.partition,
            leader_epoch=info.leader_epoch,
            partition_epoch=info.partition_epoch,
        )
        try:
            log = self._logs.get(topic.name, info.partition)
            offline = log is None and not any(online for *_, online in self._logs.log_dir_states())
        except LogStorageError:
            log, offline = None, True
        if offline != (self._node_id in info.offline_replicas):
            return report(offline=offline)
        if log is None or log.topic_id_partition.topic_id != topic.topic_id:
            return None
        if info.leader == NO_LEADER:
            end = read_log_end(log)
            return None if info.log_ends.get(self._node_id) == end else report(log_end=end)
        if info.leader == self._node_id and info.leader_recovering:
            is_checked = log.checked_epoch == info.leader_epoch
            return report(resume_offset=log.log_end_offset) if is_checked else None
        if info.leader == self._node_id and info.last_known_isr:
            first_end = self._first_ends.setdefault(_state_key(topic, info), log.log_end_offset)
            if log.high_watermark > first_end:
                return report(committed_without_last_known_isr=True)
        return None


def _state_key(topic: TopicInfo, info: PartitionInfo) -> tuple[KafkaUuid, int, int]:
    return topic.topic_id, info.partition, info.partition_epoch
