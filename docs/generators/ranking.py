"""Which settings come first in the reference, and which move to the page of advanced settings."""

import re

MOST_IMPORTANT = {
    "diskless.enable": (
        "`true` makes the topic a [coordinated topic](../concepts.md), whose records are kept "
        "in the bucket instead of on brokers' disks."
    ),
    "diskless.mode": (
        "`leader` makes a diskless topic [leader-based](../side/leader-based-topics.md) "
        "instead of coordinated. A leader-based topic needs brokers with disks."
    ),
    "remote.storage.enable": "Turns a classic topic into a tiered topic.",
    "retention.ms": "Records are deleted after this many milliseconds, both from disks and from the bucket.",
    "local.retention.ms": (
        "Tiering frees disk space only if you set this below `retention.ms`, or limit "
        "`local.retention.bytes`."
    ),
    "segment.bytes": "A tiered topic's records reach the bucket only when their segment is closed.",
    "default.replication.factor": "With only one replica, losing a disk loses the records that are not tiered yet.",
    "min.insync.replicas": "A write with `acks=all` is acknowledged only while this many replicas are in sync.",
    "broker.stateless": "A stateless broker keeps no persistent data, and serves only coordinated topics.",
    "broker.rack": (
        "Names the broker's zone, so that replicas are spread over zones and clients can use "
        "brokers in their own zone."
    ),
    "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": (
        "Deleted records stay in the [trash](../operate/trash.md) for this long."
    ),
    "AQUIFER_STORAGE_KEY_PREFIX": (
        "Separates this cluster's objects from other objects in the bucket. Choose the prefix "
        "before the cluster first starts."
    ),
    "AQUIFER_STORAGE_ENCRYPTION__KEY_RING_FILE": "Turns on [encryption at rest](../secure/encryption.md).",
    "authorizer.class.name": "Until it is set, every Kafka client may do everything.",
    "AQUIFER_METADATA_DATABASE__DURABLE": (
        "Set it for a [managed database](../install/postgresql.md#providers) that never loses "
        "a commit. Coordinated writes then wait only for the upload of their records, and not "
        "also for the upload of their journal entry."
    ),
    "diskless.wal.puts.per.second": (
        "A higher rate lowers the latency of diskless writes, but raises the cost of PUT requests."
    ),
    "AQUIFER_STORAGE_READING__CHUNK_CACHE_BYTES": (
        "Memory for caching remote segments. Count the partitions that consumers read from the "
        "bucket at the same time, and allow 32 MiB for each."
    ),
    "remote.log.manager.copy.max.bytes.per.second": (
        "Keeps a backlog of segment uploads from using all of a broker's network bandwidth."
    ),
    "remote.log.manager.fetch.max.bytes.per.second": (
        "Limits reads from the bucket, so that consumers of old records do not slow down other "
        "clients."
    ),
    "aquifer.telemetry.endpoint": (
        "The collector to which a broker sends its metrics and traces. The alerts depend on "
        "those metrics. The services use `TELEMETRY__OTLP_ENDPOINT` for the same purpose."
    ),
}

ADVANCED_NAMES = (
    # Timers, retries and batch sizes of the services' own work.
    r"[A-Z0-9_]*(INTERVAL|TIMEOUT|POLL|HEARTBEAT|AFTER|WAIT|RESERVE|REMAINING|DEADLINE|TTL)_M?S",
    r"[A-Z0-9_]*(BACKOFF|KEEPALIVE|JITTER|ATTEMPTS|_BATCH|PAGE_SIZE|HEDGE_RATIO|QUOTA_WINDOW)[A-Z_]*",
    r"AQUIFER_MANAGER_(REMOTE_INDEX|COPY_SEGMENTS|COPY_RUNS|DELETION_FAILURE|LEASE|SCRUB|STOP)\w*",
    r"AQUIFER_MANAGER_\w+__(CLASS_NAME|PROPERTIES)",
    r"AQUIFER_STORAGE_\w+__(CHUNK_SIZE|PART_SIZE|SINGLE_PUT|PARALLEL|CPU|READ_SIZE|ZSTD)\w*",
    "AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS",
    # Details of gRPC.
    r"MAX_(MESSAGE_BYTES|RPC_S|CONCURRENT_RPCS|QUEUE_SPANS)|STREAM_WINDOW_BYTES|REUSE_PORT",
    "REFLECTION|DOWN_S|ROUND_ROBIN|DNS_REFRESH_S|PRIVATE_CONNECTION",
    r"AQUIFER_STORAGE_(\w+__(CONNECTIONS|SIGN_PAYLOADS|MAX_TRANSFERS|READ_AHEAD_BYTES|ANONYMOUS))",
    r"AQUIFER_MANAGER_(THREAD_POOL|READER|INDEX_CACHE|RETENTION)\w*",
    r"AQUIFER_METADATA_(CLUSTER__(BROKER_LEASE|DEFAULT|MAX_REP)|REMOTE_LOG__\w*HISTORY)\w*",
    r"MAX_CONNECTIONS|DRAIN_\w+",
    # Keys of Kafka whose defaults suit nearly every cluster.
    r"group\.(?!max\.size)\S+|offset\.metadata\.max\.bytes|log\.cleaner\.(?!io)\S+",
    r"log\.(flush|roll\.(jitter|hours)|retention\.(minutes|hours)|segment\.delete|message)\S*",
    r"sasl\.oauthbearer\.(allow|scope|clock|jwt)\S+|principal\.builder\.class|ssl\.\w+store\.type",
    r"\S+\.replication\.throttled\.\S+|replica\.alter\.\S+|remote\.log\.retention\.\S+",
    r"(socket\.request|fetch|max\.decompressed\.message)\.(max\.)?bytes|request\.timeout\.ms",
    r"diskless\.wal\.(file|buffer)\.bytes|max\.request\.partition\.size\.limit|controller\.\S+",
    # Kafka's bounds of other settings, and the intervals of its periodic work.
    r"group\.(consumer|share)\.m(in|ax)\.(?!size|share)\S+",
    r"\S+\.((check|cleanup|checkpoint|scheduler)\.interval|backoff|backoff\.max)\.(ms|seconds)",
    r"(log\.)?index\.\S+|segment\.index\.bytes|internal\.segment\.bytes|quota\.window\.\S+",
    r"replica\.(fetch|socket)\.\S+|compression\.\w+\.level|aquifer\.remote\.fetch\.\S+",
)


def is_advanced(name: str, meaning: str) -> bool:
    """Whether a setting is rarely worth changing, or is accepted only for Kafka's sake."""
    return "No effect" in meaning or any(re.fullmatch(pattern, name) for pattern in ADVANCED_NAMES)
