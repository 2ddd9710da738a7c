"""The settings without which a process is of no use beyond one machine."""

from typing import NamedTuple


class Essential(NamedTuple):
    """A setting with an example value."""

    name: str
    example: str
    purpose: str


_RULE = "[security or a private network](../install/deployment.md#ports-beyond-loopback)"
_ADDRESS = f"Its address, which needs {_RULE}."

ESSENTIAL = {
    "storage": (
        Essential("AQUIFER_STORAGE_GRPC__LISTEN", "0.0.0.0:7100", _ADDRESS),
        Essential("AQUIFER_STORAGE_S3__ENDPOINT", "https://s3.example.com", "The object store."),
        Essential("AQUIFER_STORAGE_S3__BUCKET", "kafka", "The bucket."),
        Essential(
            "AQUIFER_STORAGE_S3__CREDENTIALS_FILE",
            "/etc/aquifer/s3-credentials",
            "Or [another source of credentials](../install/object-stores.md#credentials).",
        ),
        Essential(
            "AQUIFER_STORAGE_METADATA__ENDPOINTS",
            "metadata:7200",
            (
                "The metadata replicas, with which it keeps the trash and can [refuse a wrong "
                "bucket](../install/object-stores.md#store-identity)."
            ),
        ),
    ),
    "metadata": (
        Essential("AQUIFER_METADATA_GRPC__LISTEN", "0.0.0.0:7200", _ADDRESS),
        Essential(
            "AQUIFER_METADATA_DATABASE__DSN",
            "postgresql://aquifer@db/aquifer",
            "The [database](../install/postgresql.md#connect).",
        ),
    ),
    "manager": (
        Essential("AQUIFER_MANAGER_GRPC__LISTEN", "0.0.0.0:7300", _ADDRESS),
        Essential("AQUIFER_MANAGER_STORAGE__ENDPOINTS", "storage:7100", "The storage replicas."),
        Essential("AQUIFER_MANAGER_METADATA__ENDPOINTS", "metadata:7200", "The metadata replicas."),
        Essential(
            "AQUIFER_MANAGER_DATA_DIR",
            "/var/lib/aquifer/manager",
            "A directory that survives restarts.",
        ),
    ),
    "coordinator": (
        Essential("AQUIFER_COORDINATOR_GRPC__LISTEN", "0.0.0.0:7800", _ADDRESS),
        Essential(
            "AQUIFER_COORDINATOR_ADVERTISED",
            "coordinator-1:7800",
            "Where brokers reach this process; never a name that replicas share.",
        ),
        Essential(
            "AQUIFER_COORDINATOR_STORAGE__ENDPOINTS", "storage:7100", "The storage replicas."
        ),
        Essential(
            "AQUIFER_COORDINATOR_METADATA__ENDPOINTS", "metadata:7200", "The metadata replicas."
        ),
    ),
    "broker": (
        Essential("node.id", "1", "Unique in the cluster."),
        Essential("log.dirs", "/var/lib/aquifer/logs", "Directories on a lasting disk."),
        Essential("listeners", "PLAINTEXT://:9092", f"Beyond loopback, it needs {_RULE}."),
        Essential(
            "advertised.listeners", "PLAINTEXT://broker-1:9092", "Where Kafka clients reach it."
        ),
        Essential("aquifer.metadata.endpoints", "metadata:7200", "The metadata replicas."),
        Essential("default.replication.factor", "3", "For every new topic."),
        Essential("min.insync.replicas", "2", "See [replication](../side/replication.md)."),
    ),
    "broker, for tiered and diskless topics": (
        Essential("remote.log.storage.enable", "true", "Off by default."),
        Essential(
            "remote.log.storage.manager.class.name",
            "aquifer_client.GrpcRemoteStorageManager",
            "The client of the storage service.",
        ),
        Essential("remote.log.storage.endpoints", "storage:7100", "The storage replicas."),
        Essential(
            "remote.log.metadata.manager.class.name",
            "aquifer_client.GrpcRemoteLogMetadataManager",
            "Keeps segment metadata in PostgreSQL instead of [a topic](../side/metadata-topic.md).",
        ),
        Essential("aquifer.manager.endpoints", "manager:7300", "The manager replicas."),
        Essential(
            "aquifer.broker.log.service.listener",
            "broker-1:7400",
            "Where managers reach it; the default is on loopback.",
        ),
    ),
}
