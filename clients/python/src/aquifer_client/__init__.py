"""Typed async clients of the Aquifer services.

`GrpcRemoteStorageManager` and `GrpcRemoteLogMetadataManager` implement the plugin interfaces, as does
`TopicBasedRemoteLogMetadataManager`.
`RemoteLogManagerClient` and `ClusterMetadataClient` are for inspection and administration. Errors,
identifiers and segment types come from `aquifer_core`.
"""

from typing import TYPE_CHECKING

from aquifer_client.cluster import ClusterMetadataClient
from aquifer_client.cluster_values import (
    Broker,
    ClusterSnapshot,
    ConfigResource,
    Endpoint,
    NewTopic,
    Partition,
    Topic,
    TopicResult,
)
from aquifer_client.config import RemoteRoleConfig
from aquifer_client.manager import RemoteLogManagerClient
from aquifer_client.manager_values import (
    FoundOffset,
    PartitionState,
    RemoteFetchPlan,
    TaskAction,
    TaskState,
    TaskType,
)
from aquifer_client.metadata import GrpcRemoteLogMetadataManager
from aquifer_client.storage import GrpcRemoteStorageManager

if TYPE_CHECKING:
    from aquifer_client.topic_metadata.manager import TopicBasedRemoteLogMetadataManager

__all__ = [
    "Broker",
    "ClusterMetadataClient",
    "ClusterSnapshot",
    "ConfigResource",
    "Endpoint",
    "FoundOffset",
    "GrpcRemoteLogMetadataManager",
    "GrpcRemoteStorageManager",
    "NewTopic",
    "Partition",
    "PartitionState",
    "RemoteFetchPlan",
    "RemoteLogManagerClient",
    "RemoteRoleConfig",
    "TaskAction",
    "TaskState",
    "TaskType",
    "Topic",
    "TopicBasedRemoteLogMetadataManager",
    "TopicResult",
]


def __getattr__(name: str) -> object:
    if name != "TopicBasedRemoteLogMetadataManager":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    # Imported on use: kio and aiokafka would slow down the start of every process.
    from aquifer_client.topic_metadata import manager  # noqa: PLC0415

    return manager.TopicBasedRemoteLogMetadataManager
