"""The view of an Apache Kafka cluster. It gives Kafka's answers the form that they have for the broker nodes."""

from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import LogUsage
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb2
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.convert import tip_to_pb

from aquifer_admin.apache.model import ApacheCluster, ApacheLog, ApacheTopic
from aquifer_admin.cluster.managed import ManagedPartition
from aquifer_admin.cluster.topic_settings import Setting
from aquifer_admin.kafka.positions import TopicPositions
from aquifer_admin.moves.load import BrokerLoad, broker_loads
from aquifer_admin.segments.explanations import Explanation
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.views.apache_explanations import explain_log

_TASKS: Final = {
    kafka_pb2.KAFKA_TASK_COPY: manager_pb2.TASK_TYPE_COPY,
    kafka_pb2.KAFKA_TASK_EXPIRATION: manager_pb2.TASK_TYPE_EXPIRATION,
}
_ONLY_MANAGERS = (
    "manager",
    "next_run_in_ms",
    "copied_segments",
    "copied_bytes",
    "deleted_segments",
)
_LAG = ("copy_lag_bytes", "copy_lag_segments", "copy_lag_ms")
_OFFSETS = (
    "log_start_offset",
    "local_log_start_offset",
    "highest_remote_offset",
    "last_stable_offset",
    "log_end_offset",
)


class ApacheView:
    """The `ClusterView` of an Apache Kafka cluster.

    Attributes:
        topics: by id, including those of which only segments are left.
        report_ages_ms: the age of each broker's last report.
        preferred_zones: the zone whose storage replicas each broker's plugin prefers, if any.
    """

    def __init__(self, session: Session, cluster: ApacheCluster) -> None:
        existing = tuple(topic.info for topic in cluster.topics if not topic.is_gone)
        self.snapshot = Snapshot(version=0, brokers=tuple(cluster.brokers), topics=existing)
        self.kafka_cluster_id: str | None = cluster.cluster_id
        self.is_asked = cluster.is_asked
        self.topics = {topic.info.topic_id: topic for topic in cluster.topics}
        self.report_ages_ms = {broker.report.broker_id: broker.age_ms for broker in cluster.reports}
        self.preferred_zones = {own.report.broker_id: own.report.zone for own in cluster.reports}
        self._logs = {log.where: log for topic in cluster.topics for log in topic.logs}
        self._session = session

    def knows_settings(self, topic: TopicInfo) -> bool:
        return self.topics[topic.topic_id].settings is not None

    def why_segments_unknown(self, topic: TopicInfo) -> str | None:
        return self.topics[topic.topic_id].why_segments_unknown

    async def settings(self, topic: TopicInfo) -> list[Setting]:
        # Imported on use: the Kafka clients would slow down the start of every command.
        from aquifer_admin.apache.asking import ask_topic_settings  # noqa: PLC0415

        return await ask_topic_settings(self._session, topic.name)

    async def advice(self, topic: TopicInfo) -> str | None:
        settings = self.topics[topic.topic_id].settings
        return settings.advice(topic.name, is_apache_kafka=True) if settings else None

    async def broker_loads(self) -> list[BrokerLoad]:
        sizes = {
            (where.topic, where.partition, broker_id): size
            for where, log in self._logs.items()
            for broker_id, size in log.sizes.items()
        }
        return broker_loads(self.snapshot, sizes)

    async def tiering_states(self, topic: str = "") -> list[ManagedPartition]:
        return [
            _state(own, log)
            for own in self.topics.values()
            if own.is_tiered and own.cluster_id and not own.is_gone and topic in ("", own.name)
            for log in own.logs
        ]

    async def tiering_state(self, where: TopicIdPartition) -> ManagedPartition:
        return _state(self.topics[where.topic_id], self._logs[where])

    async def explain(
        self, where: TopicIdPartition, offset: int | None, segment_id: str | None = None
    ) -> list[Explanation]:
        topic, log = self.topics[where.topic_id], self._logs[where]
        return await explain_log(self._session, topic, log, offset, segment_id)

    async def group_offsets(self, topic: TopicInfo) -> TopicPositions:
        """Lists the offsets of the groups that the user of `--bootstrap` may describe."""
        # Imported on use: the Kafka clients would slow down the start of every command.
        from aquifer_admin.apache.asking import ask_group_offsets  # noqa: PLC0415

        return await ask_group_offsets(self._session, topic.name)

    def log_usage(self, where: TopicIdPartition) -> dict[int, LogUsage]:
        """Returns a partition's disk usage by broker; empty if the leader's offsets are unknown.

        Only the leader's entry has offsets. If the leader's plugin has not reported the log, the
        whole local log counts as untiered. The highest remote offset is then -1 too, unless the
        metadata service does not keep the topic's segments, so that only Kafka knows that offset.
        """
        log = self._logs[where]
        if (offsets := log.offsets) is None:
            return {}
        size_bytes = log.sizes.get(log.leader, 0)
        knows_highest_remote = log.reported or self.topics[where.topic_id].why_segments_unknown
        usage = {broker_id: LogUsage(disk_bytes=size) for broker_id, size in log.sizes.items()}
        usage[log.leader] = LogUsage(
            log_start_offset=offsets.log_start_offset,
            local_log_start_offset=offsets.local_log_start_offset,
            log_end_offset=log.end_offset,
            highest_remote_offset=offsets.highest_remote_offset if knows_highest_remote else -1,
            disk_bytes=size_bytes,
            local_only_bytes=offsets.local_only_bytes if log.reported else size_bytes,
            growth=log.growth,
        )
        return usage


def _state(topic: ApacheTopic, log: ApacheLog) -> ManagedPartition:
    """Returns a log's tiering state in a manager's format, with the names of the unknown fields.

    Only failing tasks are listed, because Kafka does not report its tasks' runs.
    """
    offsets = log.offsets or kafka_pb2.ReportedLog(highest_remote_offset=-1)
    failures = log.reported.state.failures if log.reported else ()
    tasks = [
        manager_pb2.TaskState(
            type=_TASKS[failure.task],
            since_success_ms=failure.for_ms,
            consecutive_failures=failure.count,
            last_error_reason=failure.reason,
            last_error=failure.error or failure.reason,
        )
        for failure in failures
        if failure.task in _TASKS
    ]
    state = manager_pb2.PartitionState(
        topic_id_partition=tip_to_pb(log.where),
        leader_broker_id=log.leader,
        leader_epoch=offsets.leader_epoch,
        leader=log.leader >= 0,
        tasks=sorted(tasks, key=lambda task: task.type),
        paused=topic.is_copy_disabled,
        log_start_offset=offsets.log_start_offset,
        local_log_start_offset=offsets.local_log_start_offset,
        highest_remote_offset=offsets.highest_remote_offset,
        last_stable_offset=offsets.last_stable_offset,
        log_end_offset=log.end_offset,
        copy_lag_bytes=offsets.copy_lag_bytes,
        copy_lag_segments=offsets.copy_lag_segments,
        copy_lag_ms=offsets.copy_lag_ms,
    )
    unknown_fields: list[str] = list(_ONLY_MANAGERS)
    if not log.reported:
        unknown_fields += _LAG
    if not log.offsets:
        unknown_fields += _OFFSETS
    if log.leader < 0:
        unknown_fields.append("leader_broker_id")
    if topic.settings is None:
        unknown_fields.append("paused")
    return ManagedPartition(state, "", unknown_fields, topic.is_copy_delayed)
