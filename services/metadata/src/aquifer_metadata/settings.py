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
    """A libpq connection string, as a postgresql:// URL or as key=value pairs. Beyond loopback,
    `sslmode` defaults to `require`.
    """
    password_file: Path | None = None
    """A file that holds only the password. It is read for each new connection, so the password can rotate."""
    rds_iam_region: str | None = Field(default=None, pattern=r"^[a-z]+(-[a-z0-9]+)+$")
    """The AWS region of an RDS or Aurora database. Each new connection then signs in with an IAM
    token instead of a password.
    """
    durable: bool = False
    """States that the database loses no commit with its machine, for a managed service whose
    replication is hidden. Acknowledgements then never wait for the bucket.
    """
    pooling: Literal["auto", "session", "transaction"] = "auto"
    """Use `transaction` behind a transaction pooler, otherwise `session`. `auto` detects a pooler."""
    pool_size: PositiveInt = 16
    """Maximum pooled connections. Up to eight more are reserved for leases, and one listens for notifications."""
    pool_wait_s: PositiveFloat = 5.0
    """Maximum wait for a free connection."""
    connect_timeout_s: PositiveInt = 3
    """Connection timeout."""
    statement_timeout_ms: PositiveInt = 10_000
    """Timeout of a statement and of an idle transaction."""
    lock_timeout_ms: PositiveInt = 5_000
    """Lock wait timeout; also bounds how long a migration can block traffic."""
    attempts: PositiveInt = 4
    """Maximum attempts of a transaction after a conflict or a lost connection."""
    retry_after_ms: PositiveInt = 500
    """Retry delay suggested to callers while PostgreSQL is unavailable."""
    auto_migrate: bool = True
    """Migrates the schema at startup. If off, startup fails until `aquifer-metadata migrate` has run."""


class ClusterSettings(Group):
    """Cluster management settings."""

    broker_lease_ms: PositiveInt = 9_000
    """A broker loses its leadership after this long without a heartbeat. If unset, stateless brokers get 7000."""
    lease_check_interval_s: PositiveFloat = 0.5
    """Interval between checks for expired leases."""
    watch_poll_s: PositiveFloat = 0.2
    """Interval at which watches poll while notifications do not arrive, as behind a pooler.
    Otherwise they poll at most once a second.
    """
    watch_heartbeat_s: PositiveFloat = 5.0
    """Maximum interval between messages of a cluster watch."""
    default_partitions: PositiveInt | None = None
    """Overrides the brokers' `num.partitions`. A broker with a disk still applies its own value if that is higher."""
    default_replication_factor: PositiveInt | None = None
    """Overrides the brokers' `default.replication.factor`. A broker with a disk still applies its
    own value if that is higher.
    """
    max_replication_factor: PositiveInt | None = None
    """Highest replication factor accepted."""
    max_partitions_per_topic: PositiveInt = 10_000
    """Maximum number of partitions per topic."""
    wal_epoch_ms: int = Field(default=30_000, ge=100, le=3_600_000)
    """Length of a WAL epoch, which must be equal on all replicas. A WAL file can be committed for
    two to three epochs.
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
    """Interval at which watches poll for missed notifications."""
    page_size: int = Field(default=500, ge=1, le=500)
    """Page size of segment listings."""
    forget_batch: PositiveInt = 1_000
    """Segments purged per transaction after a partition is deleted."""
    forget_interval_s: PositiveFloat = 60.0
    """Interval between checks for deleted partitions to purge."""
    undelete_grace_s: float | None = Field(default=None, ge=0, le=10 * 365 * 86_400)
    """How long deleted data stays in the trash; 0 disables the trash. Unset, it is 24 hours."""
    final_deletion_topics: re.Pattern[str] | None = None
    """Topics whose whole name matches this regular expression skip the trash. Apache Kafka needs it
    in place of `aquifer.trash.enable`.
    """
    history_days: PositiveInt = 90
    """Retention of segment history. Entries that describe the current state are always kept."""
    diskless_history_days: PositiveInt = 3
    """Retention of the history of deleted segments of diskless topics, which are many and mostly
    merged. It counts only if it is below `history_days`.
    """
    prune_batch: PositiveInt = 1_000
    """History entries examined per pruning transaction."""
    prune_interval_s: PositiveFloat = 21_600.0
    """How often the history is pruned."""


class MetadataSettings(ServiceSettings):
    """Settings of the metadata service."""

    well_known_address = "127.0.0.1:7200"

    database: DatabaseSettings = DatabaseSettings()
    """PostgreSQL."""
    cluster: ClusterSettings = ClusterSettings()
    """The cluster of brokers."""
    remote_log: RemoteLogSettings = RemoteLogSettings()
    """Metadata of remote segments."""
