"""Names a partition whose batches a coordinator orders."""

from typing import Final, NewType

from aquifer_core.cluster_metadata import topology
from aquifer_core.ids import KafkaUuid

COORDINATED_FEATURE: Final = topology.COORDINATED_FEATURE

KEY_BYTES: Final = 20

LogKey = NewType("LogKey", bytes)
"""Topic id and partition, big-endian."""

NO_LOG: Final = LogKey(bytes(KEY_BYTES))


def log_key(topic_id: KafkaUuid, partition: int) -> LogKey:
    """The key of a partition."""
    return LogKey(topic_id.raw + partition.to_bytes(4))


def split_key(key: LogKey) -> tuple[KafkaUuid, int]:
    """Inverts `log_key`."""
    return KafkaUuid(key[:16]), int.from_bytes(key[16:], signed=True)


def log_name(key: LogKey) -> str:
    """Describes a partition for an error or log message."""
    topic_id, partition = split_key(key)
    return f"partition {partition} of the topic with id {topic_id}"


def wal_namespace(cluster_id: str) -> str:
    """Returns what replaces the cluster id in the keys of coordinated WAL files, which have no pins
    and must not be scanned for any.
    """
    return f"{cluster_id}-coordinated"
