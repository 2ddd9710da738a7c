"""Cluster values shared by the broker node and the metadata service.

`aquifer_client` publishes `BrokerInfo`, `Endpoint` and `NewTopic`, so their released fields must
stay, and a new one needs a default. It has views of the others, which may change.

The service validates requests itself, because a broker must accept whatever a newer service sends.
"""

import re
from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from operator import attrgetter
from typing import Final, Self

from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.trash import TrashRules
from aquifer_core.errors import AquiferError, ErrorReason
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.upgrade.level import LATEST_LEVEL

_MAX_NAME_LENGTH: Final = 249
_LEGAL_NAME: Final = re.compile(r"[a-zA-Z0-9._-]+\Z")

NO_LEADER: Final = -1
COORDINATED_FEATURE: Final = "coordinated-topics"
CONVERSION_FEATURE: Final = "topic-conversion"
STATELESS_FEATURE: Final = "stateless"
"""The broker keeps nothing on disk: it gets no replicas, and its registration ends with its lease."""
WITHDRAWN_FEATURE: Final = "withdrawn"
"""The broker lacks a dependency or an offer that other brokers have. This feature comes and goes
within a registration.
"""
MISSED_COORDINATOR: Final = "misses="
"""Followed by an address, this feature is the broker's vote that a running coordinator cannot be
reached. It comes and goes too.
"""
MISSED_BROKER: Final = "misses-broker="
"""Followed by an id, this feature says that the broker cannot connect to that one."""
DIFFERS: Final = "differs="
"""Followed by a clause, this feature says why the clients of the established brokers may be unable to use this one."""
INTER_BROKER_ENDPOINT: Final = "AQUIFER_INTER_BROKER"
"""The name under which every broker registers its inter-broker listener."""
UNKNOWN_DIRECTORY: Final = str(KafkaUuid.ZERO)
"""In `PartitionInfo.directories`, it says that the replica had a log, but not where."""
HELD_UNTIL: Final = "heldUntil"
"""Error metadata of a refused claim on a broker id; it changes whenever the holder renews."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """The address of a broker listener."""

    listener: str
    host: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerInfo:
    """A broker; `broker_epoch` rises with every registration of the id.

    Attributes:
        features: What sets it apart from other brokers of its release, such as `STATELESS_FEATURE`.
        level: The highest cluster level that it supports.
        previous_broker_epoch: In a registration, the epoch in which the broker stopped cleanly
            with the logs it has now; -1 if it may have lost records.
        topic_defaults: In a registration, the properties in its file that are defaults of topic
            configs; None if unknown.
    """

    broker_id: int
    incarnation: str
    broker_epoch: int = 0
    endpoints: tuple[Endpoint, ...] = ()
    rack: str = ""
    broker_log_address: str = ""
    alive: bool = True
    log_dirs: tuple[str, ...] = ()
    features: tuple[str, ...] = ()
    level: int = LATEST_LEVEL
    previous_broker_epoch: int = -1
    topic_defaults: Mapping[str, str] | None = field(default=None, compare=False)

    @property
    def is_stateless(self) -> bool:
        """Whether the broker runs with `broker.stateless=true`."""
        return STATELESS_FEATURE in self.features

    @property
    def is_withdrawn(self) -> bool:
        """Whether the broker asks that other brokers serve its clients."""
        return WITHDRAWN_FEATURE in self.features

    @property
    def differences(self) -> list[str]:
        """Clauses that say which of the established brokers' listeners, addresses and logins it lacks."""
        return self.feature_values(DIFFERS)

    @property
    def is_held_back(self) -> bool:
        """Whether it has withdrawn because clients may be unable to use it."""
        return self.is_withdrawn and bool(self.differences)

    @property
    def address(self) -> str:
        """The address under which `aquifer status` knows the broker."""
        return self.broker_log_address or f"{self.endpoints[-1].host}:{self.endpoints[-1].port}"

    def feature_values(self, prefix: str) -> list[str]:
        """Returns what follows the prefix in the features that have it."""
        return [name.removeprefix(prefix) for name in self.features if name.startswith(prefix)]

    def with_feature_values(self, prefix: str, values: Iterable[str] = ()) -> Self:
        """Returns a copy in which `prefix + value`, for each value, replaces the features with the prefix."""
        kept = (name for name in self.features if not name.startswith(prefix))
        return replace(self, features=(*kept, *(prefix + value for value in sorted(values))))

    def endpoint(self, listener: str) -> Endpoint | None:
        """The endpoint of a listener name; None: the broker has no such listener."""
        return next(
            (endpoint for endpoint in self.endpoints if endpoint.listener == listener), None
        )


def are_all_stateless(brokers: Collection[BrokerInfo]) -> bool:
    """Whether these are the brokers of a cluster in which topics are coordinated by default."""
    return bool(brokers) and all(broker.is_stateless for broker in brokers)


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class LogEnd:
    """The end of a replica's log.

    Attributes:
        leader_epoch: The epoch of its last record, -1 if it has none.
        synced_epoch: A later epoch in which the log had caught up with the leader, 0 if there is none.
    """

    leader_epoch: int
    offset: int
    synced_epoch: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionInfo:
    """A partition's replicas and leadership.

    Attributes:
        replicas: Broker ids, the preferred leader first; both old and new during a reassignment.
            After a rebuild, a coordinated partition has none until a broker registers.
        isr: Empty when no replica is known to hold every committed record.
        leader_epoch: Rises when the leader or its process changes.
        partition_epoch: Rises with every change, except one of `directories` alone.
        target_replicas: The goal of an ongoing reassignment, otherwise empty.
        original_replicas: The replicas before an ongoing reassignment, otherwise empty.
        offline_replicas: Replicas in a failed log directory, and those in `missing_replicas`.
        last_known_isr: Former ISR members that may still hold every committed record.
        log_ends: Reported by live replicas while there is no leader, by broker id.
        leader_recovering: The log may have lost committed records, and takes no writes until its
            leader has reported where it resumes (KIP-704's leader recovery state).
        shard: The shard of the journal that orders a coordinated partition. It never changes.
        directories: By broker id, the id of the log dir that has the replica's log (KIP-858). A
            replica without an entry may begin with an empty log.
        missing_replicas: The replicas whose brokers lack that log, each with the offset that the
            partition is known to have reached. A leader ends their wait by flushing its own log.
        min_resume_offset: After a missing replica was given up, the lowest offset at which the
            recovering leader may resume.
    """

    partition: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int
    leader_epoch: int = 0
    partition_epoch: int = 0
    target_replicas: tuple[int, ...] = ()
    original_replicas: tuple[int, ...] = ()
    offline_replicas: tuple[int, ...] = ()
    last_known_isr: tuple[int, ...] = ()
    log_ends: Mapping[int, LogEnd] = field(default_factory=dict, hash=False)
    leader_recovering: bool = False
    shard: int = 0
    directories: Mapping[int, str] = field(default_factory=dict, hash=False)
    missing_replicas: Mapping[int, int] = field(default_factory=dict, hash=False)
    min_resume_offset: int = 0

    @property
    def possibly_complete(self) -> tuple[int, ...]:
        """The replicas whose logs may hold every committed record."""
        return self.isr + self.last_known_isr

    @property
    def adding_replicas(self) -> tuple[int, ...]:
        """Replicas that an ongoing reassignment adds."""
        return tuple(
            replica for replica in self.target_replicas if replica not in self.original_replicas
        )

    @property
    def removing_replicas(self) -> tuple[int, ...]:
        """Replicas that an ongoing reassignment removes."""
        kept = self.target_replicas or self.replicas
        return tuple(replica for replica in self.replicas if replica not in kept)

    @property
    def replication_factor(self) -> int:
        """Number of replicas, not counting those that a reassignment is still adding."""
        return len(self.original_replicas or self.replicas)


@dataclass(frozen=True, slots=True, kw_only=True, weakref_slot=True)
class TopicInfo:
    """A topic.

    Attributes:
        configs: Only the values that are set explicitly.
        is_hidden: It is in the trash. Brokers host it, but no client sees it, and another topic may have its name.
    """

    topic_id: KafkaUuid
    name: str
    partitions: tuple[PartitionInfo, ...]
    configs: Mapping[str, str] = field(default_factory=dict)
    gaps: tuple[Gap, ...] = ()
    is_hidden: bool = False

    def partition(self, number: int) -> PartitionInfo | None:
        """A partition by its number."""
        if 0 <= number < len(self.partitions) and self.partitions[number].partition == number:
            return self.partitions[number]
        return next((info for info in self.partitions if info.partition == number), None)

    def id_of(self, number: int) -> TopicIdPartition:
        """The full identity of a partition."""
        return TopicIdPartition(self.topic_id, self.name, number)

    def with_partitions(self, changed: Iterable[PartitionInfo]) -> Self:
        """Returns a copy in which the changed partitions replace those of the same number, or are added."""
        partitions = list(self.partitions)
        for info in changed:
            index = bisect_left(partitions, info.partition, key=attrgetter("partition"))
            is_known = index < len(partitions) and partitions[index].partition == info.partition
            if is_known:
                partitions[index] = info
            else:
                partitions.insert(index, info)
        return replace(self, partitions=tuple(partitions))


@dataclass(frozen=True, slots=True, kw_only=True, weakref_slot=True)
class ClusterUpdate:
    """One message of the watch: a snapshot replaces everything, a delta only what it names.

    Attributes:
        removed_broker_epoch: The highest epoch of a registration that was deleted, or the version
            of a later withdrawal or return. It may be 0 in a delta that changes no broker.
        changed_partitions: In a delta, by topic id, the new states in topics of which nothing else
            has changed.
        defaults: All of the cluster's defaults. Empty in a heartbeat.
        hidden_topics: The topics in the trash, or in a delta those that have changed. They may also
            be in `deleted_topic_ids`.
        trash: Also in a heartbeat.
    """

    version: int
    is_snapshot: bool = False
    cluster_id: str | None = None
    brokers: tuple[BrokerInfo, ...] = ()
    topics: tuple[TopicInfo, ...] = ()
    deleted_topic_ids: tuple[KafkaUuid, ...] = ()
    broker_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    wal_epoch: int = 0
    wal_floor: int = -1
    removed_broker_epoch: int = 0
    defaults: tuple[ClusterDefault, ...] = ()
    changed_partitions: Mapping[KafkaUuid, tuple[PartitionInfo, ...]] = field(default_factory=dict)
    removed_broker_ids: tuple[int, ...] = ()
    hidden_topics: tuple[TopicInfo, ...] = ()
    trash: TrashRules | None = field(default=None, compare=False)

    @property
    def hosted_topics(self) -> tuple[TopicInfo, ...]:
        """The topics that brokers host: those that clients see, and then those in the trash."""
        return (*self.topics, *self.hidden_topics)

    def hosted(self, topic_id: KafkaUuid | str | None) -> TopicInfo | None:
        """Returns the hosted topic with an id, if there is one."""
        wanted = str(topic_id)
        return next((each for each in self.hosted_topics if str(each.topic_id) == wanted), None)

    def with_hosted(self, topics: Collection[TopicInfo]) -> ClusterUpdate:
        """Returns the update with these topics in place of its own."""
        return replace(
            self,
            topics=tuple(each for each in topics if not each.is_hidden),
            hidden_topics=tuple(each for each in topics if each.is_hidden),
        )


class ConfigOperation(Enum):
    """A config operation, with Kafka's values."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigChange:
    """Change of one setting; `value` is None for DELETE."""

    key: str
    value: str | None
    operation: ConfigOperation = ConfigOperation.SET


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease:
    """A broker's registration, to be renewed at a third of `lease_ms`."""

    cluster_id: str
    broker_epoch: int
    lease_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicResult:
    """Result for one topic. `reason` is None on success; `topic` is its new state, if it exists."""

    name: str
    topic_id: KafkaUuid | None = None
    reason: ErrorReason | None = None
    message: str | None = None
    topic: TopicInfo | None = None

    @classmethod
    def failed(cls, name: str, error: AquiferError, topic_id: KafkaUuid | None = None) -> Self:
        """The result for a rejected topic."""
        return cls(name=name, topic_id=topic_id, reason=error.reason, message=error.message)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOffset:
    """A committed offset.

    Attributes:
        leader_epoch: -1 if unknown.
        retention_ms: What the client asked for instead of `offsets.retention.minutes`.
        topic_id: Ties a commit to one topic of that name. Reads do not return it.
    """

    topic: str
    partition: int
    offset: int
    leader_epoch: int = -1
    metadata: str = ""
    commit_timestamp_ms: int = 0
    retention_ms: int | None = None
    topic_id: KafkaUuid | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Coordination:
    """The registration and cluster version under which a broker coordinates a group."""

    broker_id: int
    broker_epoch: int
    cluster_version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTopic:
    """A topic to create. Counts of -1 use the defaults, assignments override them, and a missing id is generated.

    With `from_trash`, it is refused if the topic with its id has been erased.
    """

    name: str
    num_partitions: int = -1
    replication_factor: int = -1
    assignments: Mapping[int, tuple[int, ...]] = field(default_factory=dict)
    configs: Mapping[str, str] = field(default_factory=dict)
    topic_id: KafkaUuid | None = None
    from_trash: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NewPartitions:
    """Partitions to add: the count afterwards, and chosen replicas of the new ones."""

    name: str
    total_count: int
    assignments: Mapping[int, tuple[int, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class IsrChange:
    """A leader's request for a new ISR; compare-and-set on the partition epoch.

    Attributes:
        broker_epochs: By broker id, the epoch with which each added member fetched (KIP-903).
    """

    topic_id: KafkaUuid
    partition: int
    broker_id: int
    leader_epoch: int
    partition_epoch: int
    isr: tuple[int, ...]
    broker_epochs: Mapping[int, int] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionResult:
    """Outcome for one partition of a batch.

    Attributes:
        partition: The current state, also after a rejection; None if it does not exist.
        changed: False if the request was rejected or had nothing to do.
    """

    partition: PartitionInfo | None
    error: AquiferError | None = None
    changed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaReport:
    """The state of one replica, observed by its broker at the given epochs.

    Attributes:
        offline: Its log directory has failed.
        log_end: Given while the partition has no leader.
        committed_without_last_known_isr: As leader, it has committed records that were written
            after the members of `last_known_isr` left the ISR.
        resume_offset: As recovering leader, the offset that its next record will get.
        skipped_offsets: With `resume_offset`, how many offsets it has left out just before, to
            reach `min_resume_offset`.
        directory: The id of the log dir that has its log, or empty if the report does not say.
        is_missing: The broker lacks the log that `PartitionInfo.directories` names. It is `offline`
            too.
        is_erased: The broker has given up this log of a hidden topic, to make room. It is `offline`
            too.
        is_flushed: As leader, it has flushed the records that it had when it learned of
            `missing_replicas`.
        high_watermark: As leader, the offset below which it has committed records, or 0 if the
            report does not say.
    """

    topic_id: KafkaUuid
    partition: int
    leader_epoch: int
    partition_epoch: int
    offline: bool = False
    log_end: LogEnd | None = None
    committed_without_last_known_isr: bool = False
    resume_offset: int | None = None
    skipped_offsets: int = 0
    directory: str = ""
    is_missing: bool = False
    is_erased: bool = False
    is_flushed: bool = False
    high_watermark: int = 0


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class TopicPartition:
    """A topic name and partition number."""

    topic: str
    partition: int


def topic_name_problem(name: str) -> str:
    """Returns why Kafka refuses a topic name, as words to follow "the name"; empty if it is legal."""
    if not name:
        return "is empty"
    if name in (".", ".."):
        return "is '.' or '..'"
    if len(name) > _MAX_NAME_LENGTH:
        return f"is longer than {_MAX_NAME_LENGTH} characters"
    if not _LEGAL_NAME.match(name):
        return "has characters other than ASCII letters, digits, '.', '_' and '-'"
    return ""
