"""Apache Kafka's clusters, in the messages that describe the broker nodes."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from aquifer.broker.v1.broker_log_service_pb2 import LogGrowth
from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ReportedLog
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError
from aquifer_rpc.kafka_reports import Replica, ReportedBroker

from aquifer_admin.cluster.retention import Retention

METADATA_MANAGER = "remote.log.metadata.manager.class.name"
OUR_METADATA_MANAGER = "io.aquifer.kafka.GrpcRemoteLogMetadataManager"


@dataclass(slots=True, kw_only=True)
class Asked:
    """What a cluster has answered. What its user may not describe, or no leader tells, is missing.

    Attributes:
        snapshot: the live brokers, and the topics with their explicit configs.
        settings: the effective configs, by topic name.
        sizes: local bytes by broker.
    """

    snapshot: cluster_pb2.ClusterSnapshot
    settings: dict[str, dict[str, str]] = field(default_factory=dict)
    broker_configs: dict[int, dict[str, str]] = field(default_factory=dict)
    offsets: dict[tuple[str, int], tuple[ReportedLog, int]] = field(default_factory=dict)
    sizes: Mapping[tuple[str, int], Mapping[int, int]] = field(default_factory=dict)
    growth: dict[tuple[str, int], LogGrowth] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ApacheLog:
    """A partition's log.

    Attributes:
        offsets: None if no leader has told them. Without `reported`, it has only the offsets that ListOffsets gives.
        sizes: local bytes by broker.
        reported: what the leader's plugin says.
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
    """A topic.

    Attributes:
        cluster_id: empty if no cluster has claimed it.
        known: without `settings`, its replicas are the brokers that report it, and its in-sync replicas are unknown.
        settings: the effective ones; None unless Kafka was asked.
        logs: by partition number.
        is_left: its cluster no longer tiers it, and no broker is deleting its segments.
        is_restored: it has come from the trash, and only read replicas have it.
    """

    cluster_id: str
    known: cluster_pb2.Topic
    logs: Sequence[ApacheLog]
    settings: Retention | None = None
    is_left: bool = False
    is_restored: bool = False

    @property
    def name(self) -> str:
        """Its name."""
        return self.known.name

    @property
    def topic_id(self) -> str:
        """Its id."""
        return self.known.topic_id

    @property
    def is_tiered(self) -> bool:
        """Whether it has `remote.storage.enable=true`."""
        return is_true(self.known.configs, REMOTE_STORAGE_ENABLE)

    @property
    def is_gone(self) -> bool:
        """Whether nothing but its segments is known."""
        return self.is_left and self.settings is None

    @property
    def is_copy_disabled(self) -> bool:
        """False if that is unknown."""
        return self.is_tiered and self.settings is not None and not self.settings.is_copied

    @property
    def is_copy_delayed(self) -> bool:
        """Whether Kafka waits before it copies a rolled segment (KIP-1241)."""
        values = self.settings.values if self.settings else {}
        return all(str(values.get(f"remote.copy.lag.{unit}", 0)) != "0" for unit in ("ms", "bytes"))


@dataclass(frozen=True, slots=True, kw_only=True)
class ApacheCluster:
    """A cluster.

    Attributes:
        is_asked: it is the one at `--bootstrap`. Of another, only the tiered topics are known.
        brokers: by id. A broker is alive if Kafka says so, or else if it reports.
        configs: those of the live brokers that Kafka was asked about. The value of an unknown key is hidden.
    """

    cluster_id: str
    is_asked: bool = False
    brokers: Sequence[cluster_pb2.Broker] = ()
    reports: Sequence[ReportedBroker] = ()
    topics: Sequence[ApacheTopic] = ()
    configs: Mapping[int, Mapping[str, str]] = field(default_factory=dict)

    @property
    def snapshot(self) -> cluster_pb2.ClusterSnapshot:
        """Its brokers and existing topics."""
        topics = (topic.known for topic in self.topics if not topic.is_gone)
        return cluster_pb2.ClusterSnapshot(
            cluster_id=self.cluster_id, brokers=self.brokers, topics=topics
        )

    def uses_metadata_service(self, log: ApacheLog) -> bool:
        """Whether the partition's leader is known to keep its segments with Aquifer's metadata manager."""
        manager = self.configs.get(log.leader, {}).get(METADATA_MANAGER)
        return log.reported is not None or manager == OUR_METADATA_MANAGER


@dataclass(frozen=True, slots=True, kw_only=True)
class Apache:
    """All clusters by id. The one with an empty id has the topics whose owner is unknown.

    Attributes:
        problem: why `--bootstrap` could not be asked.
    """

    clusters: Sequence[ApacheCluster] = ()
    problem: AquiferError | None = None

    @property
    def topics(self) -> Iterator[ApacheTopic]:
        """Of all clusters."""
        return (topic for cluster in self.clusters for topic in cluster.topics)

    @property
    def asked(self) -> ApacheCluster | None:
        """The cluster at `--bootstrap`."""
        return next((cluster for cluster in self.clusters if cluster.is_asked), None)

    @property
    def failure_notices(self) -> list[str]:
        """The `problem` as a sentence, if there is one."""
        return (
            [f"The cluster at --bootstrap could not be asked: {self.problem.message}."]
            if self.problem
            else []
        )

    @property
    def notices(self) -> list[str]:
        """What is missing from the view, and why; one sentence each."""
        texts = self.failure_notices
        if unasked := [
            cluster.cluster_id
            for cluster in self.clusters
            if cluster.reports and not cluster.is_asked
        ]:
            texts.append(
                f"Of Apache Kafka cluster {', '.join(unasked)}, only tiered topics are known, without their settings;"
                " --bootstrap adds the rest."
            )
        return texts
