"""The settings without which a process is of no use beyond one machine."""

from typing import NamedTuple


class Essential(NamedTuple):
    """A setting with an example value."""

    name: str
    example: str
    purpose: str


_RULE = "[security or a private network](../install/deployment.md#ports-beyond-loopback)"
_ADDRESS = (
    "The address on which the service listens. Unless it is a loopback address, it "
    f"requires {_RULE}."
)

ESSENTIAL = {
    "storage": (
        Essential("AQUIFER_STORAGE_GRPC__LISTEN", "0.0.0.0:7100", _ADDRESS),
        Essential(
            "AQUIFER_STORAGE_S3__ENDPOINT", "https://s3.example.com", "The URL of the object store."
        ),
        Essential(
            "AQUIFER_STORAGE_S3__BUCKET", "kafka", "The bucket that holds the cluster's data."
        ),
        Essential(
            "AQUIFER_STORAGE_S3__CREDENTIALS_FILE",
            "/etc/aquifer/s3-credentials",
            (
                "A file with the credentials for the store. You can use [another source of "
                "credentials](../install/object-stores.md#credentials) instead."
            ),
        ),
        Essential(
            "AQUIFER_STORAGE_METADATA__ENDPOINTS",
            "metadata:7200",
            (
                "The addresses of the metadata service. Without the metadata service, the storage "
                "service keeps no trash, and cannot [detect that it has the wrong "
                "bucket](../install/object-stores.md#store-identity)."
            ),
        ),
    ),
    "metadata": (
        Essential("AQUIFER_METADATA_GRPC__LISTEN", "0.0.0.0:7200", _ADDRESS),
        Essential(
            "AQUIFER_METADATA_DATABASE__DSN",
            "postgresql://aquifer@db/aquifer",
            "The connection string of the [database](../install/postgresql.md#connect).",
        ),
    ),
    "manager": (
        Essential("AQUIFER_MANAGER_GRPC__LISTEN", "0.0.0.0:7300", _ADDRESS),
        Essential(
            "AQUIFER_MANAGER_STORAGE__ENDPOINTS",
            "storage:7100",
            "The addresses of the storage service.",
        ),
        Essential(
            "AQUIFER_MANAGER_METADATA__ENDPOINTS",
            "metadata:7200",
            "The addresses of the metadata service.",
        ),
        Essential(
            "AQUIFER_MANAGER_DATA_DIR",
            "/var/lib/aquifer/manager",
            "A directory for the manager's indexes. It should survive restarts.",
        ),
    ),
    "coordinator": (
        Essential("AQUIFER_COORDINATOR_GRPC__LISTEN", "0.0.0.0:7800", _ADDRESS),
        Essential(
            "AQUIFER_COORDINATOR_ADVERTISED",
            "coordinator-1:7800",
            (
                "The address at which brokers reach this coordinator. Never use a name that several "
                "coordinators share."
            ),
        ),
        Essential(
            "AQUIFER_COORDINATOR_STORAGE__ENDPOINTS",
            "storage:7100",
            "The addresses of the storage service.",
        ),
        Essential(
            "AQUIFER_COORDINATOR_METADATA__ENDPOINTS",
            "metadata:7200",
            "The addresses of the metadata service.",
        ),
    ),
    "broker": (
        Essential("node.id", "1", "The broker's id, which must be unique in the cluster."),
        Essential(
            "log.dirs", "/var/lib/aquifer/logs", "Directories for the logs, on a persistent disk."
        ),
        Essential(
            "listeners",
            "PLAINTEXT://:9092",
            (
                "The addresses on which the broker listens. Any address other than loopback requires "
                f"{_RULE}."
            ),
        ),
        Essential(
            "advertised.listeners",
            "PLAINTEXT://broker-1:9092",
            "The addresses at which Kafka clients reach this broker.",
        ),
        Essential(
            "aquifer.metadata.endpoints", "metadata:7200", "The addresses of the metadata service."
        ),
        Essential(
            "default.replication.factor",
            "3",
            "The number of replicas of a new topic that does not specify its own.",
        ),
        Essential(
            "min.insync.replicas",
            "2",
            (
                "The number of in-sync replicas that a write with `acks=all` needs. See "
                "[replication](../side/replication.md)."
            ),
        ),
    ),
    "broker, for tiered and diskless topics": (
        Essential(
            "remote.log.storage.enable", "true", "Turns on remote storage, which is off by default."
        ),
        Essential(
            "remote.log.storage.manager.class.name",
            "aquifer_client.GrpcRemoteStorageManager",
            "The class through which the broker calls the storage service.",
        ),
        Essential(
            "remote.log.storage.endpoints", "storage:7100", "The addresses of the storage service."
        ),
        Essential(
            "remote.log.metadata.manager.class.name",
            "aquifer_client.GrpcRemoteLogMetadataManager",
            "Keeps segment metadata in PostgreSQL instead of [a topic](../side/metadata-topic.md).",
        ),
        Essential("aquifer.manager.endpoints", "manager:7300", "The addresses of the managers."),
        Essential(
            "aquifer.broker.log.service.listener",
            "broker-1:7400",
            (
                "The address at which managers reach this broker. The default is a loopback address, "
                "which other machines cannot reach."
            ),
        ),
    ),
}
