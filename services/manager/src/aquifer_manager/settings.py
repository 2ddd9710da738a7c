"""Manager settings (`AQUIFER_MANAGER_*`) and their Kafka equivalents."""

from pathlib import Path
from typing import Self

from aquifer_core.cluster_metadata.metadata_topic import TOPIC_MANAGER
from aquifer_rpc.settings import Group, GrpcClientSettings, ServiceSettings
from pydantic import Field, SecretStr, model_validator

__all__ = ["ENV_PREFIX", "ManagerSettings", "RoleSettings"]

ENV_PREFIX = "AQUIFER_MANAGER_"

_INT32_MAX = 2**31 - 1

_GRPC_STORAGE = "aquifer_client.GrpcRemoteStorageManager"
_GRPC_METADATA = "aquifer_client.GrpcRemoteLogMetadataManager"
# Reads and tasks have their own backoff, and a reader must get the error before its deadline.
_FEW_ATTEMPTS = {"max.attempts": "2"}


class RoleSettings(Group):
    """A plugin's class and properties."""

    class_name: str
    """Dotted Python path of the implementation."""
    endpoints: str = ""
    """Comma-separated host:port addresses of the service, passed to the plugin as `endpoints`."""
    properties: dict[str, str] = Field(default_factory=dict, repr=False)
    """Additional properties as JSON, passed unchanged to `configure`."""

    @property
    def is_grpc(self) -> bool:
        """Whether the plugin is a client of an Aquifer service."""
        return self.class_name in (_GRPC_STORAGE, _GRPC_METADATA, TOPIC_MANAGER)

    def configs(self) -> dict[str, str]:
        """Properties for `configure`."""
        given = dict(_FEW_ATTEMPTS) if self.is_grpc else {}
        if self.endpoints:
            given["endpoints"] = self.endpoints
        return given | self.properties


class ManagerSettings(ServiceSettings):
    """Settings of the manager service."""

    well_known_address = "127.0.0.1:7300"

    storage: RoleSettings = RoleSettings(class_name=_GRPC_STORAGE)
    """`remote.log.storage.manager.class.name` and `remote.log.storage.*`."""
    metadata: RoleSettings = RoleSettings(class_name=_GRPC_METADATA)
    """`remote.log.metadata.manager.class.name` and `remote.log.metadata.*`. For brokers that leave
    the class unset, use `aquifer_client.TopicBasedRemoteLogMetadataManager`.
    """
    broker_client: GrpcClientSettings = GrpcClientSettings(max_attempts=2)
    """Client settings for the brokers' BrokerLogService."""
    broker_plaintext_ports: tuple[int, ...] = ()
    """JSON list of ports on which BrokerLogService is called without TLS or a token, while brokers move to TLS."""
    data_dir: Path = Path("/var/lib/aquifer/manager")
    """Directory of the index cache, local remote indexes and segments that are being rewritten;
    rebuilt from the store if lost.
    """

    thread_pool_size: int = Field(default=10, ge=1, le=1000)
    """`remote.log.manager.thread.pool.size`: maximum concurrent runs per task type; four times as
    many for partition deletions.
    """
    task_interval_ms: int = Field(default=30_000, ge=1, le=_INT32_MAX)
    """`remote.log.manager.task.interval.ms`: delay after a successful run. A task with nothing to
    do waits for a change instead, and runs at least every 120 intervals.
    """
    task_retry_backoff_ms: int = Field(default=500, ge=1)
    """`remote.log.manager.task.retry.backoff.ms`: initial backoff after a failed run."""
    task_retry_backoff_max_ms: int = Field(default=30_000, ge=1)
    """`remote.log.manager.task.retry.backoff.max.ms`: maximum backoff after failed runs."""
    task_retry_jitter: float = Field(default=0.2, ge=0, le=0.5)
    """`remote.log.manager.task.retry.jitter`: random variation of the backoff, as a fraction."""
    task_timeout_ms: int = Field(default=3_600_000, ge=1)
    """A run that takes longer is cancelled and counts as failed."""
    copy_segments_per_run: int = Field(default=16, ge=1)
    """Maximum segments copied in one run before yielding to other partitions."""
    copy_segments_at_once: int = Field(default=3, ge=1, le=64)
    """Maximum concurrent uploads per partition while no other partition is waiting; they commit in offset order."""
    copy_timeout_ms: int = Field(default=1_800_000, ge=1)
    """Timeout of one segment upload."""
    copy_stall_timeout_ms: int = Field(default=60_000, ge=1)
    """An upload without progress for this long is aborted."""
    copy_runs_per_broker: int = Field(default=8, ge=1, le=1000)
    """Maximum concurrent uploads per broker. Each partition gets one before a lagging partition gets more."""
    copy_stalled_after_ms: int = Field(default=5000, ge=1)
    """An upload without progress for this long frees its task slot for other brokers."""
    copy_abandoned_after_ms: int = Field(default=3_600_000, ge=1)
    """Age at which an unfinished copy counts as abandoned; must exceed the upload timeout."""
    scrub_grace_ms: int = Field(default=600_000, ge=0)
    """Minimum age of a stored segment that metadata does not list before a scrub reports it."""

    merge_segments: bool = True
    """Whether small remote segments of diskless topics are merged."""
    rewrite_max_bytes_per_second: int = Field(default=64 * 1024**2, ge=1)
    """Rate limit for what merging and compaction read and write together."""
    compaction_buffer_bytes: int = Field(default=320 * 1024**2, ge=1024)
    """`log.cleaner.dedupe.buffer.size` for coordinated topics: maximum memory for the keys of one
    compaction pass, at 32 bytes per key. Only what a pass needs is allocated.
    """

    reader_threads: int = Field(default=10, ge=1, le=1000)
    """`remote.log.reader.threads`: maximum concurrent read plans and searches by timestamp. It
    limits the reads themselves only for brokers with `aquifer.remote.fetch.path=manager`.
    """
    reader_max_pending_tasks: int = Field(default=100, ge=1, le=100_000)
    """`remote.log.reader.max.pending.tasks`: maximum requests that wait for a reader thread; the excess is rejected."""
    fetch_timeout_ms: int = Field(default=30_000, ge=1)
    """How long a remote read is retried if its caller set no deadline."""
    segment_lookup_ttl_ms: int = Field(default=2000, ge=0)
    """How long offset-to-segment lookups are cached."""

    retention_minutes: int | None = Field(default=None, ge=1, le=_INT32_MAX)
    """`remote.log.retention.minutes`: overrides `retention.ms` of topics for remote segments."""
    retention_bytes: int | None = Field(default=None, ge=0)
    """`remote.log.retention.bytes`: overrides `retention.bytes` of topics for remote segments."""

    copy_max_bytes_per_second: int | None = Field(default=None, ge=1)
    """Rate limit for this manager's copies from all brokers together, besides each broker's
    `remote.log.manager.copy.max.bytes.per.second`; unset: no limit.
    """
    fetch_max_bytes_per_second: int | None = Field(default=None, ge=1)
    """Rate limit for this manager's remote reads for all brokers together, besides each broker's
    `remote.log.manager.fetch.max.bytes.per.second`; unset: no limit.
    """
    quota_window_seconds: int = Field(default=11, ge=1)
    """Averaging window of the quotas: `remote.log.manager.copy.quota.window.num` times the window size."""

    index_cache_bytes: int = Field(default=1024**3, ge=1)
    """`remote.log.index.file.cache.total.size.bytes`: maximum size of the cached segment indexes on disk."""
    index_cache_entries: int | None = Field(default=None, ge=1)
    """Maximum files in the index cache; unset: no limit."""

    remote_index_rotate_bytes: int = Field(default=10 * 1024**2, ge=1, le=_INT32_MAX)
    """`remote.log.index.rotate.bytes`: maximum size of one local remote log index."""
    remote_index_rotate_ms: int = Field(default=7 * 24 * 3_600_000, ge=1)
    """`remote.log.index.rotate.ms`: maximum time span of the records in one local remote log index."""
    remote_index_unused_ms: int = Field(default=7 * 24 * 3_600_000, ge=1)
    """Local remote indexes unused for this long are deleted."""

    deletion_failure_topic_name: str = "__remote_segments_to_be_deleted"
    """`remote.log.deletion.failure.topic.name`: topic that lists segments whose deletion is failing."""
    deletion_failure_bootstrap_servers: str | None = None
    """Brokers (host:port) that host the topic of failed deletions; unset: failures are logged and
    retried, but not published.
    """
    deletion_failure_client_properties: dict[str, SecretStr] = Field(default_factory=dict)
    """Kafka client properties for the topic of failed deletions, as JSON: `security.protocol`, `sasl.*` and `ssl.*`."""

    manifest_interval_ms: int = Field(default=30_000, ge=1)
    """How often plain offset commits are saved in the cluster manifest, and so how much work
    consumers repeat after a rebuild.
    """

    link_source_metadata: RoleSettings = RoleSettings(class_name=_GRPC_METADATA)
    """The metadata service that the plugin of a link's source uses, if it is not this cluster's.
    Links then read tiered records from that bucket.
    """
    link_source_storage: RoleSettings = RoleSettings(class_name=_GRPC_STORAGE)
    """The storage service of that plugin."""
    wal_interval_ms: int = Field(default=10_000, ge=1)
    """Interval at which the manager asks leaders which WAL files they still need, and deletes the others."""
    wal_scan_interval_ms: int = Field(default=900_000, ge=1)
    """Interval between listings of the store that find unregistered WAL files; the first runs at
    startup. Files of coordinated topics are listed at least this often.
    """

    lease_ms: int = Field(default=30_000, ge=100)
    """A broker is unregistered after this long without a heartbeat."""
    observe_interval_ms: int = Field(default=5000, ge=1)
    """Interval at which each broker is asked which of its logs have changed."""
    broker_call_timeout_ms: int = Field(default=10_000, ge=1)
    """Timeout of calls to a broker, except uploads."""
    stop_grace_ms: int = Field(default=10_000, ge=0)
    """Grace period for running tasks on shutdown."""

    @model_validator(mode="after")
    def _link_source_is_whole(self) -> Self:
        if bool(self.link_source_metadata.endpoints) != bool(self.link_source_storage.endpoints):
            raise ValueError("link_source_metadata and link_source_storage both need endpoints")
        return self

    @model_validator(mode="after")
    def _uploads_end_before_they_are_garbage(self) -> Self:
        if self.copy_abandoned_after_ms <= self.copy_timeout_ms:
            raise ValueError("copy_abandoned_after_ms must be above copy_timeout_ms")
        return self
