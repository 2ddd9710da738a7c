"""What is known of Apache Kafka's clusters, topics and logs.

There are two sources. Aquifer's plugin on each broker *reports* its tiered topics to the metadata
service. The cluster at `--bootstrap` is also *asked*, through Kafka's admin API.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from aquifer.broker.v1.broker_log_service_pb2 import LogGrowth
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ReportedLog
from aquifer_core.cluster_metadata.topology import BrokerInfo, TopicInfo
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.kafka_reports import Replica, ReportedBroker, is_reporting

from aquifer_admin.apache.managers import METADATA_MANAGER, OUR_METADATA_MANAGER, is_tiering_on
from aquifer_admin.cluster.retention import Retention
from aquifer_admin.output.values import counted
from aquifer_admin.services.metadata import Snapshot


@dataclass(slots=True, kw_only=True)
class Asked:
    """The answers of a cluster's admin API.

    Whatever the login may not describe, or no leader has answered for, is missing.

    Attributes:
        snapshot: the live brokers, and the topics with their explicit configs.
        settings: the effective configs, by topic name.
        offsets: the offsets of each log and its log end offset, by topic name and partition.
        sizes: the bytes on disk, by topic name and partition, and then by broker id.
    """

    cluster_id: str
    snapshot: Snapshot
    settings: dict[str, dict[str, str]] = field(default_factory=dict)
    broker_configs: dict[int, dict[str, str]] = field(default_factory=dict)
    metadata_levels: dict[int, int] = field(default_factory=dict)
    offsets: dict[tuple[str, int], tuple[ReportedLog, int]] = field(default_factory=dict)
    sizes: Mapping[tuple[str, int], Mapping[int, int]] = field(default_factory=dict)
    growth: dict[tuple[str, int], LogGrowth] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ApacheLog:
    """A partition's log.

    Attributes:
        offsets: None if no leader has given them. If `reported` is None, this has only the offsets
            that ListOffsets gives.
        sizes: the bytes on disk, by broker id.
        reported: the leader's replica, as its plugin last reported it.
    """

    where: TopicIdPartition
    leader: int = -1
    offsets: ReportedLog | None = None
    end_offset: int = 0
    sizes: Mapping[int, int] = field(default_factory=dict)
    growth: LogGrowth | None = None
    reported: Replica | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ApacheTopic:
    """A topic of Apache Kafka.

    Attributes:
        cluster_id: empty if no cluster has claimed the topic.
        info: the partitions and configs. If `settings` is None, the replicas are the brokers that
            report the topic, and the in-sync replicas are unknown.
        settings: the effective configs; None unless Kafka was asked.
        logs: ordered by partition number.
        is_left: its segments were left behind: its cluster has stopped tiering it, and no broker is
            deleting them.
        is_restored: the topic has come from the trash, and only read replicas have it.
        why_segments_unknown: the reason as a clause, if the metadata service does not keep its
            segments.
    """

    cluster_id: str
    info: TopicInfo
    logs: Sequence[ApacheLog]
    settings: Retention | None = None
    is_left: bool = False
    is_restored: bool = False
    why_segments_unknown: str | None = None

    @property
    def name(self) -> str:
        return self.info.name

    @property
    def topic_id(self) -> str:
        """The topic id as text, as reports and options give it."""
        return str(self.info.topic_id)

    @property
    def is_tiered(self) -> bool:
        """Whether the topic has `remote.storage.enable=true`."""
        return is_true(self.info.configs, REMOTE_STORAGE_ENABLE)

    @property
    def replicas(self) -> set[int]:
        """The brokers that have a replica of any partition."""
        return {broker_id for info in self.info.partitions for broker_id in info.replicas}

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the topic is tiered, but nothing confirms that the metadata service keeps its segments.

        Either Kafka's answer about the topic or a leader's report would settle that.
        """
        has_no_source = self.settings is None and not any(log.reported for log in self.logs)
        return self.is_tiered and has_no_source and not (self.is_left or self.is_restored)

    @property
    def is_gone(self) -> bool:
        """Whether nothing but its segments is known."""
        return self.is_left and self.settings is None

    @property
    def is_copy_disabled(self) -> bool:
        """Whether the topic is tiered, but copying is known to be off."""
        return self.is_tiered and self.settings is not None and not self.settings.is_copied

    @property
    def is_copy_delayed(self) -> bool:
        """Whether Kafka waits before it copies a rolled segment (KIP-1241)."""
        values = self.settings.values if self.settings else {}
        return all(str(values.get(f"remote.copy.lag.{unit}", 0)) != "0" for unit in ("ms", "bytes"))


@dataclass(frozen=True, slots=True, kw_only=True)
class ApacheCluster:
    """An Apache Kafka cluster.

    Attributes:
        is_asked: this is the cluster at `--bootstrap`. Of any other, only the tiered topics are
            known.
        brokers: ordered by id. A broker is alive if Kafka says so or, if Kafka was not asked, if
            the broker reports.
        configs: the configs of the live brokers that Kafka was asked about, by broker id. Kafka
            hides the value of a key that it does not know.
        metadata_levels: the highest `metadata.version` that each of those brokers supports.
    """

    cluster_id: str
    is_asked: bool = False
    brokers: Sequence[BrokerInfo] = ()
    reports: Sequence[ReportedBroker] = ()
    topics: Sequence[ApacheTopic] = ()
    configs: Mapping[int, Mapping[str, str]] = field(default_factory=dict)
    metadata_levels: Mapping[int, int] = field(default_factory=dict)

    @property
    def brokers_on_service(self) -> set[int]:
        """The ids of the running brokers that are known to use Aquifer's metadata manager.

        If a broker's configs were read, they decide, because they are newer than its report. Any
        other broker counts if it has reported recently, since only that manager sends reports.
        """
        reporting = {broker.report.broker_id for broker in self.reports if is_reporting(broker)}
        known_by_report = reporting - self.configs.keys()
        known_by_configs = {
            broker_id
            for broker_id, configs in self.configs.items()
            if is_tiering_on(configs) and configs.get(METADATA_MANAGER) == OUR_METADATA_MANAGER
        }
        return known_by_report | known_by_configs

    def uses_metadata_service(self, log: ApacheLog) -> bool:
        """Whether the partition's leader is known to keep its segments with Aquifer's metadata manager."""
        manager = self.configs.get(log.leader, {}).get(METADATA_MANAGER)
        return log.reported is not None or manager == OUR_METADATA_MANAGER


@dataclass(frozen=True, slots=True, kw_only=True)
class Apache:
    """All Apache Kafka clusters, ordered by id. The one with an empty id has the topics whose owner is unknown.

    Attributes:
        problem: why `--bootstrap` could not be asked.
    """

    clusters: Sequence[ApacheCluster] = ()
    problem: AquiferError | None = None

    @property
    def topics(self) -> Iterator[ApacheTopic]:
        """The topics of all clusters."""
        return (topic for cluster in self.clusters for topic in cluster.topics)

    @property
    def asked(self) -> ApacheCluster | None:
        """The cluster at `--bootstrap`."""
        return next((cluster for cluster in self.clusters if cluster.is_asked), None)

    @property
    def failure_notices(self) -> list[str]:
        """The `problem` as a sentence, if there is one."""
        if self.problem is None:
            return []
        return [f"The cluster at --bootstrap could not be asked: {self.problem.message}."]

    @property
    def unknown_notices(self) -> list[str]:
        """A sentence about the topics whose segments the metadata service does not keep, if any.

        It gives the first topic's reason and counts the other topics.
        """
        if not (topics := [topic for topic in self.topics if topic.why_segments_unknown]):
            return []
        more = (
            f" The same holds for {counted(len(topics) - 1, 'other topic')}." if topics[1:] else ""
        )
        return [
            f"Remote segments and sizes are unknown, because {topics[0].why_segments_unknown}.{more}"
        ]

    @property
    def unasked_notices(self) -> list[str]:
        """A sentence about the clusters that are known only from their reports, if there are any."""
        ids = [kafka.cluster_id for kafka in self.clusters if kafka.reports and not kafka.is_asked]
        text = f"Of Apache Kafka cluster {', '.join(ids)}, only tiered topics are known, without their settings;"
        return [f"{text} --bootstrap adds the rest."] if ids else []
