"""The one form in which `aquifer status`, the console and the metrics learn what is wrong."""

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
    SERVICE_DOWN = "service_down", "error", "A replica of a service, the object store or the database does not serve."
    PEER_UNREACHABLE = "peer_unreachable", "warning", (
"Callers cannot reach a replica. An error if it owns a shard, or one of them reaches no "
"other."
)
    BOTTLENECK = "bottleneck", "warning", (
"A broker, the coordinator, a service, the object store or PostgreSQL has limited the "
"cluster for 15 s."
)
    STORE_REFUSED = "store_refused", "error", "A storage service refuses its store or this database."
    BROKER_DOWN = "broker_down", "error", (
"A broker has no lease, does not respond, or has stopped reporting. A vanished stateless "
"one is a warning."
)
    BROKER_WITHDRAWN = "broker_withdrawn", "warning", (
"A broker cannot use a service, another broker or any log directory, and others do its "
"work."
)
    BROKER_DIFFERS = "broker_differs", "warning", (
"A broker lacks a listener, address, certificate or login that the others have. An error "
"if it is held back, and yet must lead."
)
    NO_BROKER = "no_broker", "warning", "The cluster has had broker nodes, and none is registered."
    CHECK_FAILED = "check_failed", "error", "Something could not be checked."
    CHECK_SKIPPED = "check_skipped", "warning", "A check needs `--bootstrap`, or a process does not offer it."
    LEVEL_HELD_BACK = "level_held_back", "warning", (
"Processes of the previous release keep the cluster level from rising."
)
    PROCESS_OUTDATED = "process_outdated", "error", "A process is too old for the cluster level."
    CLUSTER_MISMATCH = "cluster_mismatch", "error", (
"A service refuses a caller of another cluster or database, or two Apache Kafka clusters "
"have one topic id."
)
    PROVIDER_UNREACHABLE = "provider_unreachable", "warning", (
"A broker cannot read the identity provider's signing keys, and uses those that it has. "
"An error if it has none."
)
    CLOCK_WRONG = "clock_wrong", "error", "A clock is off by more than 5 s."
    DATABASE_OUTDATED = "database_outdated", "error", "The database has lost commits, or is empty beside a used bucket."
    DATABASE_LOGIN_REFUSED = "database_login_refused", "error", (
"PostgreSQL refuses the login of a metadata service, or the service cannot obtain its "
"password."
)
    DATABASE_BLOCKED = "database_blocked", "error", (
"PostgreSQL commits nothing, because a standby that it waits for is not connected."
)
    DATABASE_NOT_DURABLE = "database_not_durable", "warning", "A setting of PostgreSQL lets it lose commits."
    RECOVERY_INCOMPLETE = "recovery_incomplete", "error", "A rebuild was interrupted, or awaits brokers."
    ACCESS_SUSPENDED = "access_suspended", "warning", (
"After a recovery, brokers with an authorizer serve only super users until "
"`aquifer access confirm --apply`."
)
    EXPIRATION_PAUSED = "expiration_paused", "warning", (
"Recovered and restored topics delete nothing until `aquifer metadata confirm --apply`."
)
    OFFSETS_MISSING = "offsets_missing", "error", "Offsets are in no segment, journal or replica."
    OFFSETS_UNREADABLE = "offsets_unreadable", "error", (
"A leader or read replica found an object missing or corrupt in the last minute."
)
    LOG_START_ROSE = "log_start_rose", "error", (
"A log's start rose without retention or DeleteRecords. A warning if a rebuild has lost "
"the reason."
)
    LOG_END_FELL = "log_end_fell", "error", (
"A log has lost committed records at its end. A warning if the topic allows unclean "
"elections."
)
    LOG_MISSING = "log_missing", "error", (
"Partitions are offline because a broker runs without the disk or directory that has "
"their last in-sync copy."
)
    PARTITION_NOT_LOADED = "partition_not_loaded", "error", "A leader or home cannot load its partition."
    PARTITION_OFFLINE = "partition_offline", "error", "Partitions have no leader, or one that is recovering."
    PARTITION_UNDER_REPLICATED = "partition_under_replicated", "warning", "Replicas are out of sync."
    TRANSACTION_HANGING = "transaction_hanging", "error", "The outcome of a transaction is lost."
    MANIFEST_OVERDUE = "manifest_overdue", "error", (
"For 30 s, no storage service has written the cluster manifest that requests wait for."
)
    MANIFEST_TOO_LARGE = "manifest_too_large", "error", (
"The cluster manifest exceeds its limit and is not written. A warning from 80 % of the "
"limit."
)
    DEFAULTS_DISPUTED = "defaults_disputed", "error", (
"Brokers disagree on a default that deletes records. A warning if no topic relies on it."
)
    DEFAULTS_CHANGING = "defaults_changing", "warning", (
"Every broker states a new default, which takes effect within 30 s."
)
    COORDINATOR_DOWN = "coordinator_down", "error", "No batch coordinator serves a shard."
    COORDINATOR_IMPAIRED = "coordinator_impaired", "warning", "A coordinator is down or cannot write the mirror."
    COORDINATOR_BUSY = "coordinator_busy", "warning", "A coordinator's shards use over 70 % of its core."
    SHARD_NOT_SERVED = "shard_not_served", "error", "The coordinator with the lease cannot serve all partitions."
    JOURNAL_DAMAGED = "journal_damaged", "error", "The database lacks a part of the journal."
    CHECKPOINT_BEHIND = "checkpoint_behind", "warning", "A coordinator stores no checkpoints, so WAL files accumulate."
    TIERING_FAILING = "tiering_failing", "warning", "Copies or deletions fail."
    TIERING_PAUSED = "tiering_paused", "warning", "Local logs grow until `aquifer partitions resume TOPIC`."
    TIERING_OVERDUE = "tiering_overdue", "warning", "Records have waited over an hour to be tiered."
    RETENTION_STUCK = "retention_stuck", "warning", (
"A record of a tiered topic is dated over an hour in the future, and retention by time "
"stops at it."
)
    REWRITE_STUCK = "rewrite_stuck", "warning", (
"Merging or compaction fails, or has been blocked for an hour, so erased values stay in "
"the bucket."
)
    WAL_FILES_KEPT = "wal_files_kept", "warning", "WAL files are kept longer than usual."
    WAL_FILES_LATE = "wal_files_late", "warning", (
"WAL files from before a rebuild have arrived after it. They are kept, because their "
"records may be in no log."
)
    WAL_FILES_UNDELETABLE = "wal_files_undeletable", "warning", (
"The store refuses to delete some WAL files or mirror objects."
)
    MOVE_BLOCKED = "move_blocked", "warning", "A reassignment cannot finish."
    CONVERSION_STUCK = "conversion_stuck", "warning", (
"The conversion of a topic to a coordinated one makes no progress."
)
    PRODUCER_BEHIND = "producer_behind", "warning", (
"A producer of a diskless topic waits for uploads, and the cluster has no bottleneck."
)
    READS_CROSS_ZONES = "reads_cross_zones", "warning", (
"A coordinated topic's replication factor keeps a consumer with `client.rack` from "
"reading in its zone."
)
    TOPIC_OBSOLETE = "topic_obsolete", "warning", "An ordinary topic has the name of one of Kafka's internal topics."
    PLUGIN_SILENT = "plugin_silent", "error", (
"A running broker of Apache Kafka does not report to this metadata service. A warning if "
"it never has."
)
    BROKER_CANNOT_TIER = "broker_cannot_tier", "error", (
"A broker of Apache Kafka has tiering off, or other managers than the rest. A warning if "
"it has no tiered replica."
)
    WATCH_FAILING = "watch_failing", "error", (
"A broker of Apache Kafka cannot follow its segment metadata, so its copies stall."
)
    KAFKA_SETTING = "kafka_setting", "error", (
"`aquifer kafka check` found a setting that stops tiering. A warning if it only harms."
)
    KAFKA_LIMIT = "kafka_limit", "warning", (
"A queue, quota or cache of Apache Kafka has held up remote reads or copies in the last "
"five minutes."
)
    KAFKA_FAULT = "kafka_fault", "error", (
"A broker's release of Apache Kafka has a known fault that applies to a topic. A warning "
"unless ordinary operation loses records, or the plugin's shield does not work in that "
"release."
)
    SEGMENTS_LEFT = "segments_left", "warning", (
"Apache Kafka has deleted a topic or disabled its tiering, and its segments remain."
)
    SEGMENTS_DELETED_EARLY = "segments_deleted_early", "warning", (
"Apache Kafka has deleted segments well within their retention time in the last day."
)
    SOURCE_UNAVAILABLE = "source_unavailable", "error", (
"A read replica cannot follow or read its source, or its brokers have stopped reporting."
)
    REPLICA_EMPTY = "replica_empty", "warning", "No tiered topic of a read replica's source matches its pattern."
    LINK_DOWN = "link_down", "error", (
"No manager runs a link, or it cannot follow its source. A warning once all its topics "
"are promoted."
)
    LINK_BLOCKED = "link_blocked", "error", (
"A link cannot copy a topic, group offsets or ACLs, for example because its user lacks a "
"right, or because one side has lost records that the other has."
)
    LINK_EMPTY = "link_empty", "warning", "No topic or no group that a link's user may describe matches its pattern."
    LINK_BEHIND = "link_behind", "warning", "A linked topic is over five minutes behind its source."
    LINK_TOO_LATE = "link_too_late", "warning", (
"Records have expired at a link's source in the last day before they were copied."
)
    LINK_RESTARTED = "link_restarted", "warning", (
"A link had missed a tombstone, and has begun its copy of a compacted topic again. Raise "
"the link's rate, or the topic's `delete.retention.ms` at the source."
)
    SOURCE_FENCED = "source_fenced", "error", "An interrupted promotion may have left writes denied at the source."
    RECORDS_WITHHELD = "records_withheld", "error", (
"A broker without an authorizer serves no record of a topic that ACLs protect at the "
"source of its link or read replica."
)
    SOURCE_WRITTEN = "source_written", "error", "The source has records that a promoted topic lacks."
    # fmt: on

    def found(
        self, subject: str, cause: str, remedy: str, partitions: Iterable[tuple[str, int]] = ()
    ) -> Finding:
        """A finding of this kind."""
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
