"""Settings of the metadata service; variables begin with `AQUIFER_METADATA_`."""

import re
from pathlib import Path
from typing import Final, Literal, Self

from aquifer_rpc.settings import Group, ServiceSettings
from pydantic import Field, PositiveFloat, PositiveInt, SecretStr, model_validator

PREFIX: Final = "AQUIFER_METADATA_"


class DatabaseSettings(Group):
    """PostgreSQL connection options."""

    dsn: SecretStr = SecretStr("postgresql://aquifer@127.0.0.1:5432/aquifer")
    """A libpq connection string, as a `postgresql://` URL or as `key=value` pairs. Unless the host
    is a loopback address, `sslmode` defaults to `require`.
    """
    password_file: Path | None = None
    """A file that holds only the database password. It is read for each new connection, so the
    password can be rotated without a restart.
    """
    rds_iam_region: str | None = Field(default=None, pattern=r"^[a-z]+(-[a-z0-9]+)+$")
    """The AWS region of an RDS or Aurora database. If it is set, each new connection signs in with
    an IAM token instead of a password.
    """
    durable: bool = False
    """Declares that the database keeps every commit even if its machine is lost. Set it for a
    managed database whose replication Aquifer cannot see. Coordinated writes, transactions and new
    group offsets are then acknowledged without waiting for their metadata to reach the bucket.
    """
    pooling: Literal["auto", "session", "transaction"] = "auto"
    """Set this to `transaction` if the service connects through a pooler in transaction mode, and
    otherwise to `session`. With `auto`, the service detects such a pooler itself.
    """
    pool_size: PositiveInt = 16
    """Maximum number of pooled connections to PostgreSQL. Besides these, the service opens up to
    eight connections that are reserved for leases, and one that listens for PostgreSQL's
    notifications.
    """
    pool_wait_s: PositiveFloat = 5.0
    """How long a request may wait for a free connection in the pool."""
    connect_timeout_s: PositiveInt = 3
    """Timeout for opening a connection to PostgreSQL."""
    statement_timeout_ms: PositiveInt = 10_000
    """How long an SQL statement may run, and how long a database transaction may stay idle."""
    lock_timeout_ms: PositiveInt = 5_000
    """How long an SQL statement may wait for a lock. This also limits how long a schema migration
    can block other requests.
    """
    attempts: PositiveInt = 4
    """Maximum number of attempts at a database transaction that fails because of a conflict or a
    lost connection.
    """
    retry_after_ms: PositiveInt = 500
    """Retry delay suggested to callers while PostgreSQL is unavailable."""
    auto_migrate: bool = True
    """Whether the service migrates the database schema at startup. If false, the service refuses to
    start with an older schema until you have run `aquifer-metadata migrate`.
    """


class ClusterSettings(Group):
    """Cluster management settings."""

    broker_lease_ms: PositiveInt = 9_000
    """A broker that sends no heartbeat for this long loses the leadership of its partitions. For
    stateless brokers, the default is 7000. A value that you set applies to all brokers.
    """
    lease_check_interval_s: PositiveFloat = 0.5
    """Interval between checks for brokers whose lease has expired."""
    watch_poll_s: PositiveFloat = 0.2
    """Interval at which the service polls the database for cluster changes. The interval applies
    while the service receives no notifications from PostgreSQL, for example behind a connection
    pooler. While notifications do arrive, the service polls at most once a second.
    """
    watch_heartbeat_s: PositiveFloat = 5.0
    """Maximum time between two messages on the stream that sends cluster changes to a broker. If
    nothing changes, a heartbeat is sent.
    """
    default_partitions: PositiveInt | None = None
    """Default number of partitions of a new topic. It overrides the brokers' `num.partitions`, with
    one exception: if a broker with disks creates the topic, the higher of the two values applies.
    """
    default_replication_factor: PositiveInt | None = None
    """Default replication factor of a new topic. It overrides the brokers'
    `default.replication.factor`, with one exception: if a broker with disks creates the topic, the
    higher of the two values applies.
    """
    max_replication_factor: PositiveInt | None = None
    """Highest replication factor that a topic may be given."""
    max_partitions_per_topic: PositiveInt = 10_000
    """Maximum number of partitions per topic."""
    wal_epoch_ms: int = Field(default=30_000, ge=100, le=3_600_000)
    """Length of a WAL epoch. All replicas of the metadata service must have the same value. The
    time that a broker has to commit a WAL file is two to three times this length.
    """

    @model_validator(mode="after")
    def _the_default_is_not_refused(self) -> Self:
        if (
            self.max_replication_factor
            and (self.default_replication_factor or 1) > self.max_replication_factor
        ):
            raise ValueError(
                f"default_replication_factor {self.default_replication_factor} is above max_replication_factor"
                f" {self.max_replication_factor}; set it to {self.max_replication_factor}"
            )
        return self

    @property
    def stateless_lease_ms(self) -> int:
        """The lease of a stateless broker."""
        return self.broker_lease_ms if "broker_lease_ms" in self.model_fields_set else 7_000


class RemoteLogSettings(Group):
    """Segment metadata settings."""

    watch_poll_s: PositiveFloat = 1.0
    """Interval at which the service polls the database for changes of segment metadata, in case it
    has missed a notification from PostgreSQL.
    """
    page_size: int = Field(default=500, ge=1, le=500)
    """Number of segments that are read at once when segments are listed."""
    forget_batch: PositiveInt = 1_000
    """After a partition is deleted, the service removes its segment metadata in several database
    transactions. Each transaction removes the metadata of up to this many segments.
    """
    forget_interval_s: PositiveFloat = 60.0
    """Interval between checks for deleted partitions whose segment metadata can be removed from the
    database.
    """
    undelete_grace_s: float | None = Field(default=None, ge=0, le=10 * 365 * 86_400)
    """How long deleted data stays in the trash; 0 disables the trash. If unset, data stays for 24 hours."""
    final_deletion_topics: re.Pattern[str] | None = None
    """If a topic's whole name matches this regular expression, the topic's deleted data bypasses
    the trash. Use this variable with Apache Kafka, whose topics cannot have the setting
    `aquifer.trash.enable`.
    """
    history_days: PositiveInt = 90
    """How many days the database keeps the history of each segment's state changes. Entries that
    describe a segment's current state are always kept.
    """
    diskless_history_days: PositiveInt = 3
    """How many days the database keeps the history of a deleted segment of a diskless topic.
    Diskless topics have many deleted segments, because most of their segments are merged and then
    deleted. The value applies only if it is below `AQUIFER_METADATA_REMOTE_LOG__HISTORY_DAYS`.
    """
    prune_batch: PositiveInt = 1_000
    """The service deletes old entries from the history of segments' state changes in several
    database transactions. Each transaction examines up to this many entries.
    """
    prune_interval_s: PositiveFloat = 21_600.0
    """Interval between deletions of old entries from the segment history."""


class MetadataSettings(ServiceSettings):
    """Settings of the metadata service."""

    well_known_address = "127.0.0.1:7200"

    database: DatabaseSettings = DatabaseSettings()
    """PostgreSQL."""
    cluster: ClusterSettings = ClusterSettings()
    """The cluster of brokers."""
    remote_log: RemoteLogSettings = RemoteLogSettings()
    """Metadata of remote segments."""
