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
    """Dotted Python path of a plugin class that the manager loads. A `STORAGE` variable names a
    RemoteStorageManager, and a `METADATA` variable names a RemoteLogMetadataManager.
    """
    endpoints: str = ""
    """Comma-separated `host:port` addresses of the storage service (in a `STORAGE` variable) or of
    the metadata service (in a `METADATA` variable). The manager passes the addresses to its plugin
    for that service, as the property `endpoints`. The manager has a second pair of these variables,
    with `LINK_SOURCE` in their names. If a link's source cluster has its own storage and metadata
    services, set that pair to their addresses.
    """
    properties: dict[str, str] = Field(default_factory=dict, repr=False)
    """Further properties for the plugin class, as a JSON object. They are passed unchanged to the
    plugin's `configure` method.
    """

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
    """JSON list of ports, for use while brokers are being moved to TLS. If a broker's gRPC endpoint
    (BrokerLogService) has one of these ports, the manager calls it without TLS or a token.
    """
    data_dir: Path = Path("/var/lib/aquifer/manager")
    """Directory for cached segment indexes, for the manager's own index of remote segments, and for
    segments that are being rewritten. If the directory is lost, its contents are rebuilt from the
    store.
    """

    thread_pool_size: int = Field(default=10, ge=1, le=1000)
    """Maximum number of tasks that run at once, like Kafka's `remote.log.manager.thread.pool.size`.
    The limit applies separately to each type of task, such as copy or expiration. The limit for
    partition deletions is four times this value.
    """
    task_interval_ms: int = Field(default=30_000, ge=1, le=_INT32_MAX)
    """Delay between a task's successful run and its next run, like Kafka's
    `remote.log.manager.task.interval.ms`. A task that has nothing to do waits until its partition
    changes. That wait lasts at most 120 times this interval.
    """
    task_retry_backoff_ms: int = Field(default=500, ge=1)
    """Initial delay before a failed task is retried, like `remote.log.manager.task.retry.backoff.ms`."""
    task_retry_backoff_max_ms: int = Field(default=30_000, ge=1)
    """Maximum delay before a failed task is retried, like `remote.log.manager.task.retry.backoff.max.ms`."""
    task_retry_jitter: float = Field(default=0.2, ge=0, le=0.5)
    """Fraction by which the delay before a task's retry varies at random, like
    `remote.log.manager.task.retry.jitter`.
    """
    task_timeout_ms: int = Field(default=3_600_000, ge=1)
    """If one run of a task takes longer than this, the run is cancelled and counts as failed."""
    copy_segments_per_run: int = Field(default=16, ge=1)
    """Maximum number of segments that a partition's copy task uploads in one run, before other
    partitions get their turn.
    """
    copy_segments_at_once: int = Field(default=3, ge=1, le=64)
    """Maximum number of segments of one partition that are uploaded at once while no other
    partition is waiting. The finished copies are committed to metadata in offset order.
    """
    copy_timeout_ms: int = Field(default=1_800_000, ge=1)
    """Timeout of one segment upload."""
    copy_stall_timeout_ms: int = Field(default=60_000, ge=1)
    """An upload without progress for this long is aborted."""
    copy_runs_per_broker: int = Field(default=8, ge=1, le=1000)
    """Maximum number of segments that are uploaded from one broker at once. Every waiting partition
    gets one upload before a lagging partition gets a second.
    """
    copy_stalled_after_ms: int = Field(default=5000, ge=1)
    """An upload that makes no progress for this long stops counting against
    `AQUIFER_MANAGER_THREAD_POOL_SIZE`, so that uploads from other brokers can run.
    """
    copy_abandoned_after_ms: int = Field(default=3_600_000, ge=1)
    """Age at which an unfinished segment copy counts as abandoned, and can be deleted. It must
    exceed `AQUIFER_MANAGER_COPY_TIMEOUT_MS`.
    """
    scrub_grace_ms: int = Field(default=600_000, ge=0)
    """A scrub reports a segment that is in the store but not in metadata only if the segment is at
    least this old.
    """

    merge_segments: bool = True
    """Whether small remote segments of diskless topics are merged."""
    rewrite_max_bytes_per_second: int = Field(default=64 * 1024**2, ge=1)
    """One rate limit that merging and compaction share. It applies to the sum of bytes read and bytes written."""
    compaction_buffer_bytes: int = Field(default=320 * 1024**2, ge=1024)
    """Maximum memory for the record keys of one compaction pass over a coordinated topic, at 32
    bytes per key. A pass allocates only the memory that it needs. The setting corresponds to
    Kafka's `log.cleaner.dedupe.buffer.size`.
    """

    reader_threads: int = Field(default=10, ge=1, le=1000)
    """Maximum number of concurrent lookups in remote segments, by offset or by timestamp, like
    Kafka's `remote.log.reader.threads`. Reads of the records themselves count against this limit
    only for brokers that have `aquifer.remote.fetch.path=manager`.
    """
    reader_max_pending_tasks: int = Field(default=100, ge=1, le=100_000)
    """Maximum number of requests that wait for a reader thread, like Kafka's
    `remote.log.reader.max.pending.tasks`. Further requests are rejected.
    """
    fetch_timeout_ms: int = Field(default=30_000, ge=1)
    """How long a remote read is retried if its caller set no deadline."""
    segment_lookup_ttl_ms: int = Field(default=2000, ge=0)
    """After the manager has looked up the remote segment for an offset, it caches the result for this long."""

    retention_minutes: int | None = Field(default=None, ge=1, le=_INT32_MAX)
    """Age limit for remote segments, which overrides the topics' `retention.ms`. It corresponds to
    the broker key `remote.log.retention.minutes`.
    """
    retention_bytes: int | None = Field(default=None, ge=0)
    """Size limit for a partition's remote segments, which overrides the topics' `retention.bytes`.
    It corresponds to the broker key `remote.log.retention.bytes`.
    """

    copy_max_bytes_per_second: int | None = Field(default=None, ge=1)
    """Limit on the total rate at which this manager copies segments from all brokers. Each broker's
    `remote.log.manager.copy.max.bytes.per.second` applies as well. If unset, the manager has no
    limit of its own.
    """
    fetch_max_bytes_per_second: int | None = Field(default=None, ge=1)
    """Limit on the total rate at which this manager reads remote segments for all brokers. Each
    broker's `remote.log.manager.fetch.max.bytes.per.second` applies as well. If unset, the manager
    has no limit of its own.
    """
    quota_window_seconds: int = Field(default=11, ge=1)
    """Period over which the copy and fetch rate limits are averaged. It corresponds to Kafka's
    `remote.log.manager.copy.quota.window.num` multiplied by the length of one window.
    """

    index_cache_bytes: int = Field(default=1024**3, ge=1)
    """Maximum disk space for cached segment indexes, like Kafka's
    `remote.log.index.file.cache.total.size.bytes`.
    """
    index_cache_entries: int | None = Field(default=None, ge=1)
    """Maximum number of files in the cache of segment indexes. If unset, the number is not limited."""

    remote_index_rotate_bytes: int = Field(default=10 * 1024**2, ge=1, le=_INT32_MAX)
    """The manager keeps an index of each partition's remote segments on its disk. It starts a new
    index file when the current file reaches this size (`remote.log.index.rotate.bytes`).
    """
    remote_index_rotate_ms: int = Field(default=7 * 24 * 3_600_000, ge=1)
    """The manager keeps an index of each partition's remote segments on its disk. The record
    timestamps in one index file span at most this much time (`remote.log.index.rotate.ms`).
    """
    remote_index_unused_ms: int = Field(default=7 * 24 * 3_600_000, ge=1)
    """The manager deletes its on-disk index of a partition's remote segments if the index has not
    been used for this long.
    """

    deletion_failure_topic_name: str = "__remote_segments_to_be_deleted"
    """Kafka topic in which the manager lists the segments that it is failing to delete
    (`remote.log.deletion.failure.topic.name`).
    """
    deletion_failure_bootstrap_servers: str | None = None
    """`host:port` addresses of the brokers that host the topic in which failed segment deletions
    are listed. If unset, failed deletions are logged and retried, but are not written to a topic.
    """
    deletion_failure_client_properties: dict[str, SecretStr] = Field(default_factory=dict)
    """Kafka client properties, as JSON, with which the manager writes to the topic that lists
    failed segment deletions. They can be `security.protocol`, `sasl.*` and `ssl.*`.
    """

    manifest_interval_ms: int = Field(default=30_000, ge=1)
    """Interval at which consumers' committed offsets are saved in the cluster manifest. After a
    rebuild of the database, consumers resume at the saved offsets, so they may read up to one
    interval's worth of records again.
    """

    link_source_metadata: RoleSettings = RoleSettings(class_name=_GRPC_METADATA)
    """The metadata service that the plugin of a link's source uses, if it is not this cluster's.
    Links then read tiered records from that bucket.
    """
    link_source_storage: RoleSettings = RoleSettings(class_name=_GRPC_STORAGE)
    """The storage service of that plugin."""
    wal_interval_ms: int = Field(default=10_000, ge=1)
    """Interval at which the manager asks partition leaders which WAL files they still need, and
    deletes the files that are no longer needed.
    """
    wal_scan_interval_ms: int = Field(default=900_000, ge=1)
    """Interval at which the manager lists the store to find WAL files that no broker has registered
    with the metadata service. The first listing runs at startup. The manager also lists the WAL
    files of coordinated topics at least this often.
    """

    lease_ms: int = Field(default=30_000, ge=100)
    """The manager drops a broker's registration if the broker sends no heartbeat for this long."""
    observe_interval_ms: int = Field(default=5000, ge=1)
    """Interval at which the manager asks each broker which of the broker's logs have changed."""
    broker_call_timeout_ms: int = Field(default=10_000, ge=1)
    """Timeout of the manager's calls to a broker, other than segment uploads."""
    stop_grace_ms: int = Field(default=10_000, ge=0)
    """How long running tasks may continue when the manager shuts down."""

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
