"""Keys of tiered storage (Kafka's RemoteLogManagerConfig)."""

from typing import Final

from aquifer_core.config.definitions import (
    INT_MAX,
    LONG_MAX,
    ConfigType,
    between,
    define,
    not_empty,
)
from aquifer_core.config.kinds import boolean, non_negative_int, positive_int, positive_long

STORAGE_PREFIX: Final = "remote.log.storage."
METADATA_PREFIX: Final = "remote.log.metadata."

GRPC_STORAGE_MANAGER: Final = "aquifer_client.GrpcRemoteStorageManager"
"""The RemoteStorageManager that shipped configurations name."""
GRPC_METADATA_MANAGER: Final = "aquifer_client.GrpcRemoteLogMetadataManager"
"""The RemoteLogMetadataManager that shipped configurations name."""


REMOTE_DEFINITIONS: Final = (
    boolean(
        "remote.log.storage.enable",
        False,
        (
            "Enables tiered storage. If false, the broker loads no storage plugin and does not "
            "use the manager service."
        ),
        aliases=("remote.log.storage.system.enable",),
    ),
    define(
        "remote.log.storage.manager.class.name",
        ConfigType.CLASS,
        None,
        "Dotted Python path of the RemoteStorageManager class. It is required for tiered storage.",
        validator=not_empty,
    ),
    define(
        "remote.log.metadata.manager.class.name",
        ConfigType.CLASS,
        None,
        (
            f"Dotted Python path of the RemoteLogMetadataManager class. `{GRPC_METADATA_MANAGER}` "
            "keeps segment metadata in PostgreSQL. If no class is set, segment metadata is kept "
            "in an internal topic."
        ),
        validator=not_empty,
    ),
    define(
        "remote.log.manager.thread.pool.size",
        ConfigType.INT,
        10,
        "Maximum concurrent copy and expiration tasks.",
        validator=between(1, 1000),
        counts_elsewhere="AQUIFER_MANAGER_THREAD_POOL_SIZE of the manager",
    ),
    define(
        "remote.log.manager.task.interval.ms",
        ConfigType.LONG,
        30_000,
        "Interval between runs of a partition's copy and expiration tasks.",
        validator=between(1, INT_MAX),
        counts_elsewhere="AQUIFER_MANAGER_TASK_INTERVAL_MS of the manager",
    ),
    positive_long(
        "remote.log.manager.task.retry.backoff.ms",
        500,
        "Initial backoff after a task fails.",
        counts_elsewhere="AQUIFER_MANAGER_TASK_RETRY_BACKOFF_MS of the manager",
    ),
    positive_long(
        "remote.log.manager.task.retry.backoff.max.ms",
        30_000,
        "Maximum backoff after a task fails.",
        counts_elsewhere="AQUIFER_MANAGER_TASK_RETRY_BACKOFF_MAX_MS of the manager",
    ),
    define(
        "remote.log.reader.threads",
        ConfigType.INT,
        10,
        "Maximum number of concurrent lookups in remote segments, by offset or by timestamp.",
        validator=between(1, 1000),
        counts_elsewhere="AQUIFER_MANAGER_READER_THREADS of the manager",
    ),
    define(
        "remote.log.reader.max.pending.tasks",
        ConfigType.INT,
        100,
        (
            "Maximum number of remote reads that may wait in the queue. Further fetches get an "
            "empty response with a throttle time."
        ),
        validator=between(1, 100_000),
    ),
    positive_long(
        "remote.log.index.file.cache.total.size.bytes",
        1 << 30,
        "Disk space for the cached indexes of remote segments.",
        counts_elsewhere="AQUIFER_MANAGER_INDEX_CACHE_BYTES of the manager",
    ),
    non_negative_int(
        "remote.log.metadata.custom.metadata.max.bytes",
        128,
        "No effect: the broker does not limit a segment's custom metadata.",
    ),
    positive_int(
        "remote.fetch.max.wait.ms",
        500,
        "Maximum time that a fetch waits for remote records.",
        dynamic=True,
    ),
    positive_long(
        "remote.list.offsets.request.timeout.ms",
        30_000,
        "Timeout of a search by timestamp in remote data.",
        dynamic=True,
    ),
    positive_long(
        "remote.log.manager.copy.max.bytes.per.second",
        LONG_MAX,
        "Rate limit for copying this broker's segments to remote storage.",
        dynamic=True,
    ),
    positive_long(
        "remote.log.manager.fetch.max.bytes.per.second",
        LONG_MAX,
        (
            "Limit on the bytes per second that this broker reads from remote segments to serve "
            "consumers."
        ),
        dynamic=True,
    ),
)
"""Other keys under `STORAGE_PREFIX` and `METADATA_PREFIX` are the plugins' and go to them untouched."""
