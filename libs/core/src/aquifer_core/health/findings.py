"""Findings: the common form in which problems reach `aquifer status`, the console and the metrics."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from typing import Self

from aquifer_core.ids import TopicIdPartition


class Severity(StrEnum):
    """How serious a finding is.

    An error means that something is not served or records are at risk, and makes `aquifer status`
    fail.
    """

    ERROR = "error"
    WARNING = "warning"


class FindingCode(StrEnum):
    """The kinds of findings, each with its usual severity and its meaning. A released code never changes."""

    severity: Severity
    meaning: str

    def __new__(cls, code: str, severity: str = "", meaning: str = "") -> Self:
        member = str.__new__(cls, code)
        member._value_, member.severity, member.meaning = code, Severity(severity), meaning
        return member

    # fmt: off
    SERVICE_DOWN = "service_down", "error", (
        "The object store, the database, or a replica of one of Aquifer's services is not serving "
        "requests."
    )
    PEER_UNREACHABLE = "peer_unreachable", "warning", (
        "Some processes cannot reach a replica of a service. This is an error if that replica is a "
        "coordinator that owns a shard. It is also an error if a process cannot reach any replica "
        "of the service."
    )
    BOTTLENECK = "bottleneck", "warning", (
        "For the past 15 s, a broker, the coordinator, another service, the object store or "
        "PostgreSQL has been the cluster's bottleneck."
    )
    STORE_REFUSED = "store_refused", "error", (
        "A storage service refuses to work with its configured bucket or with this cluster's "
        "database, for example because the two do not belong together."
    )
    BROKER_DOWN = "broker_down", "error", (
        "A broker's lease has expired, or the broker does not respond or has stopped reporting. "
        "This is only a warning for a stateless broker that has disappeared."
    )
    BROKER_WITHDRAWN = "broker_withdrawn", "warning", (
        "A broker has handed its work to other brokers, because it cannot reach a service or "
        "another broker, or has no usable log directory."
    )
    BROKER_DIFFERS = "broker_differs", "warning", (
        "A broker lacks a listener, address, certificate or login that the other brokers have. "
        "The broker may withdraw for that reason. The finding is an error if the broker has "
        "withdrawn but still leads partitions, because no other broker can take them over."
    )
    NO_BROKER = "no_broker", "warning", (
        "No broker node is registered, although the cluster has had broker nodes before."
    )
    CHECK_FAILED = "check_failed", "error", "One of the health checks could not be completed."
    CHECK_SKIPPED = "check_skipped", "warning", (
        "A health check was skipped, because it needs the option `--bootstrap` or because a "
        "process does not support it."
    )
    LEVEL_HELD_BACK = "level_held_back", "warning", (
        "The [cluster level](../install/upgrading.md#the-cluster-level), which enables a new "
        "release's features, cannot rise because some processes still run the previous release."
    )
    PROCESS_OUTDATED = "process_outdated", "error", (
        "A process runs a release that is too old for the current [cluster "
        "level](../install/upgrading.md#the-cluster-level)."
    )
    CLUSTER_MISMATCH = "cluster_mismatch", "error", (
        "A service refuses a caller that belongs to another cluster or uses another database. This "
        "finding also appears if two Apache Kafka clusters have a topic with the same id."
    )
    PROVIDER_UNREACHABLE = "provider_unreachable", "warning", (
        "A broker cannot read the identity provider's signing keys, and keeps using the keys that "
        "it read earlier. This is an error if the broker has no keys at all."
    )
    CLOCK_WRONG = "clock_wrong", "error", "The clock of a process or of PostgreSQL is off by more than 5 s."
    DATABASE_OUTDATED = "database_outdated", "error", (
        "The database has lost commits, or it is empty although the bucket already holds data."
    )
    DATABASE_LOGIN_REFUSED = "database_login_refused", "error", (
        "PostgreSQL refuses the login of a metadata service, or that service cannot obtain the "
        "database password."
    )
    DATABASE_BLOCKED = "database_blocked", "error", (
        "PostgreSQL cannot commit anything, because a synchronous standby that it must wait for "
        "is not connected."
    )
    DATABASE_NOT_DURABLE = "database_not_durable", "warning", (
        "PostgreSQL is configured in a way that can lose commits."
    )
    RECOVERY_INCOMPLETE = "recovery_incomplete", "error", (
        "A rebuild of the database was interrupted, or is waiting for brokers to start."
    )
    ACCESS_SUSPENDED = "access_suspended", "warning", (
        "After a recovery, brokers that have an authorizer serve only super users until you run "
        "`aquifer access confirm --apply`."
    )
    EXPIRATION_PAUSED = "expiration_paused", "warning", (
        "Retention is paused for topics that were recovered or restored, until you run `aquifer "
        "metadata confirm --apply`."
    )
    OFFSETS_MISSING = "offsets_missing", "error", (
        "Some offsets of a partition cannot be found in any segment, in the journal or on any "
        "in-sync replica."
    )
    OFFSETS_UNREADABLE = "offsets_unreadable", "error", (
        "In the past minute, a partition leader or a read replica found that an object in the "
        "store is missing or corrupt."
    )
    LOG_START_ROSE = "log_start_rose", "error", (
        "A partition's log start offset has advanced, although neither retention nor "
        "DeleteRecords moved it. After a rebuild of the database, Aquifer may be unable to tell "
        "what moved the offset. The finding is then only a warning."
    )
    LOG_END_FELL = "log_end_fell", "error", (
        "A log has lost committed records at its end. This is only a warning if the topic allows "
        "unclean leader elections."
    )
    LOG_MISSING = "log_missing", "error", (
        "Partitions are offline because a broker is running without the disk or directory that "
        "holds their last in-sync replica."
    )
    PARTITION_NOT_LOADED = "partition_not_loaded", "error", (
        "A partition's leader, or the home broker of a coordinated partition, cannot load the "
        "partition."
    )
    PARTITION_OFFLINE = "partition_offline", "error", (
        "Some partitions have no leader, or their leader is still recovering."
    )
    PARTITION_UNDER_REPLICATED = "partition_under_replicated", "warning", (
        "Some partitions have replicas that are not in sync."
    )
    TRANSACTION_HANGING = "transaction_hanging", "error", (
        "A transaction stays open in a partition, because the record of whether it was committed "
        "or aborted is lost."
    )
    MANIFEST_OVERDUE = "manifest_overdue", "error", (
        "Some requests, such as deletions, complete only after a storage service has written a "
        "new cluster manifest to the bucket. That write has been outstanding for over 30 s."
    )
    MANIFEST_TOO_LARGE = "manifest_too_large", "error", (
        "The cluster manifest exceeds its size limit, so it is no longer written. The finding "
        "first appears as a warning, when the manifest reaches 80 % of the limit."
    )
    DEFAULTS_DISPUTED = "defaults_disputed", "error", (
        "Brokers have different defaults for a topic setting that deletes records, such as "
        "`retention.ms`. This is only a warning if no topic uses that default."
    )
    DEFAULTS_CHANGING = "defaults_changing", "warning", (
        "All brokers have been given a new default for a topic setting that deletes records. The "
        "new default takes effect within 30 s."
    )
    COORDINATOR_DOWN = "coordinator_down", "error", "A shard has no working batch coordinator."
    COORDINATOR_IMPAIRED = "coordinator_impaired", "warning", (
        "A standby coordinator is down, a coordinator has stopped reporting, or a coordinator "
        "cannot write the journal's mirror to the bucket."
    )
    COORDINATOR_BUSY = "coordinator_busy", "warning", "A coordinator uses over 70 % of one CPU core for its shards."
    SHARD_NOT_SERVED = "shard_not_served", "error", (
        "The coordinator that owns a shard cannot serve all of the shard's partitions."
    )
    JOURNAL_DAMAGED = "journal_damaged", "error", "The database lacks a part of the journal."
    CHECKPOINT_BEHIND = "checkpoint_behind", "warning", (
        "A coordinator has stopped storing checkpoints for a shard, so WAL files accumulate."
    )
    TIERING_FAILING = "tiering_failing", "warning", (
        "Copying segments to the store, or deleting them from it, is failing."
    )
    TIERING_PAUSED = "tiering_paused", "warning", (
        "Tiering is paused for some partitions, so their local logs grow until you run `aquifer "
        "partitions resume TOPIC`. On Apache Kafka, set `remote.log.copy.disable=false` instead."
    )
    TIERING_OVERDUE = "tiering_overdue", "warning", "Records have waited over an hour to be tiered."
    RETENTION_STUCK = "retention_stuck", "warning", (
        "A record of a tiered topic has a timestamp more than an hour in the future, so retention "
        "by time cannot delete that record or any later one."
    )
    REWRITE_STUCK = "rewrite_stuck", "warning", (
        "Merging or compaction of remote segments is failing, or has been blocked for an hour. "
        "Values that compaction should have erased therefore stay in the bucket."
    )
    WAL_FILES_KEPT = "wal_files_kept", "warning", (
        "Some WAL files have been kept for longer than usual, because partitions still need them."
    )
    WAL_FILES_LATE = "wal_files_late", "warning", (
        "Brokers wrote some WAL files before the database was rebuilt, but the files reached the "
        "bucket only after the rebuild. The files are kept, because their records may not be in "
        "any log."
    )
    WAL_FILES_UNDELETABLE = "wal_files_undeletable", "warning", (
        "The store refuses to delete some WAL files, or some objects of the journal's mirror."
    )
    MOVE_BLOCKED = "move_blocked", "warning", "A reassignment cannot finish."
    CONVERSION_STUCK = "conversion_stuck", "warning", (
        "The conversion of a topic to a coordinated topic is making no progress."
    )
    PRODUCER_BEHIND = "producer_behind", "warning", (
        "A producer of a diskless topic is falling behind because it waits for WAL uploads, "
        "although no part of the cluster is overloaded."
    )
    READS_CROSS_ZONES = "reads_cross_zones", "warning", (
        "A consumer with `client.rack` reads a coordinated topic from a broker in another zone. "
        "Such a consumer can read only from the brokers that are listed as a partition's replicas. "
        "The topic's replication factor is too low for that list to have a broker in every zone."
    )
    TOPIC_OBSOLETE = "topic_obsolete", "warning", "An ordinary topic has the name of one of Kafka's internal topics."
    PLUGIN_SILENT = "plugin_silent", "error", (
        "An Apache Kafka broker is running, but the metadata service receives no reports from "
        "Aquifer's plugin in that broker. This is only a warning if the broker has never reported."
    )
    BROKER_CANNOT_TIER = "broker_cannot_tier", "error", (
        "An Apache Kafka broker has tiering turned off, or uses a different RemoteStorageManager "
        "or RemoteLogMetadataManager than the other brokers. This is only a warning if the broker "
        "hosts no replica of a tiered topic."
    )
    WATCH_FAILING = "watch_failing", "error", (
        "An Apache Kafka broker cannot receive updates of its segment metadata from the metadata "
        "service, so its segment copies stall."
    )
    KAFKA_SETTING = "kafka_setting", "error", (
        "`aquifer kafka check` found a setting of Apache Kafka that prevents tiering. This is "
        "only a warning if the setting impairs tiering without stopping it."
    )
    KAFKA_LIMIT = "kafka_limit", "warning", (
        "In the past five minutes, a queue, quota or cache in Apache Kafka has delayed remote "
        "reads or segment copies."
    )
    KAFKA_FAULT = "kafka_fault", "error", (
        "A broker runs a release of Apache Kafka with a [known fault](kafka-faults.md) that "
        "affects a topic on that broker. This is an error if the fault loses records in ordinary "
        "operation, or if the plugin's protection against the fault does not work in that "
        "release. Otherwise it is a warning."
    )
    SEGMENTS_LEFT = "segments_left", "warning", (
        "Apache Kafka has deleted a topic or disabled its tiering, but the topic's segments are "
        "still in the bucket."
    )
    SEGMENTS_DELETED_EARLY = "segments_deleted_early", "warning", (
        "In the past 24 hours, Apache Kafka deleted segments long before their retention time had "
        "passed."
    )
    SOURCE_UNAVAILABLE = "source_unavailable", "error", (
        "A read replica cannot get updates or records from its source cluster, or the replica's "
        "own brokers have stopped reporting."
    )
    REPLICA_EMPTY = "replica_empty", "warning", (
        "A read replica's topic pattern matches no tiered topic of its source cluster."
    )
    LINK_DOWN = "link_down", "error", (
        "A link is not being run by any manager, or cannot get updates from its source cluster. "
        "This is only a warning once all of the link's topics have been promoted."
    )
    LINK_BLOCKED = "link_blocked", "error", (
        "A link cannot copy a topic, group offsets or ACLs. For example, the link's user may lack "
        "a permission at the source, or one of the two clusters may have lost records that the "
        "other still has."
    )
    LINK_EMPTY = "link_empty", "warning", (
        "A link's topic pattern or group pattern matches nothing that the link's user is allowed "
        "to describe at the source."
    )
    LINK_BEHIND = "link_behind", "warning", "A linked topic is over five minutes behind its source."
    LINK_TOO_LATE = "link_too_late", "warning", (
        "In the past 24 hours, records expired at the source before the link could copy them."
    )
    LINK_RESTARTED = "link_restarted", "warning", (
        "A link missed a tombstone of a compacted topic, so it is copying the topic again from "
        "the start. To prevent this, raise the link's `--rate`, or raise the topic's "
        "`delete.retention.ms` at the source."
    )
    SOURCE_FENCED = "source_fenced", "error", (
        "A link's promotion was interrupted. The source cluster may still have the ACLs that the "
        "promotion created to deny writes to the linked topics."
    )
    RECORDS_WITHHELD = "records_withheld", "error", (
        "A broker refuses all reads of a topic of a link or a read replica. ACLs protect the topic "
        "in the source cluster, and this broker has no authorizer with which to protect it."
    )
    SOURCE_WRITTEN = "source_written", "error", (
        "A linked topic has been promoted, but the source cluster has records in that topic that "
        "the link did not copy."
    )
    # fmt: on

    def found(
        self, subject: str, cause: str, remedy: str, partitions: Iterable[tuple[str, int]] = ()
    ) -> Finding:
        """Returns a finding with this code and its usual severity. Only the first five partitions are kept."""
        return Finding(
            code=self.value,
            severity=self.severity,
            subject=subject,
            cause=cause,
            remedy=remedy,
            partitions=tuple(islice(partitions, 5)),
        )

    def found_in(self, where: TopicIdPartition, cause: str, remedy: str) -> Finding:
        """A finding about one partition."""
        return self.found(
            f"{where.topic}-{where.partition}", cause, remedy, [(where.topic, where.partition)]
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """Something that needs an operator. Programs go by `code`, `severity` and `subject`; the wording may change.

    Attributes:
        code: A `FindingCode`, or one of a later release.
        cause: A clause that can stand alone.
        remedy: Commands are between backticks. Empty if the cause is a service's error, which includes its own.
        partitions: The first few that it concerns, as topic and number.
    """

    code: str
    severity: Severity
    subject: str
    cause: str
    remedy: str
    partitions: tuple[tuple[str, int], ...] = ()

    @property
    def is_error(self) -> bool:
        """Whether the finding makes `aquifer status` fail."""
        return self.severity is Severity.ERROR

    @property
    def text(self) -> str:
        """Cause and remedy in one line."""
        separator = " " if self.cause.endswith(".") else "; "
        return separator.join(filter(None, (self.cause, self.remedy)))


def errors_first(findings: Iterable[Finding]) -> list[Finding]:
    """Removes duplicates and sorts errors before warnings, otherwise keeping the order."""
    return sorted(dict.fromkeys(findings), key=lambda finding: not finding.is_error)
