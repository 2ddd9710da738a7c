"""Typed async clients of the Aquifer services.

`GrpcRemoteStorageManager` and `GrpcRemoteLogMetadataManager` implement the plugin interfaces, as does
`TopicBasedRemoteLogMetadataManager`.
`RemoteLogManagerClient` and `ClusterMetadataClient` are for inspection and administration. Errors,
identifiers and segment types come from `aquifer_core`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from aquifer_core.cluster_metadata.topology import Endpoint, NewTopic

    from aquifer_client.cluster import ClusterMetadataClient
    from aquifer_client.cluster_values import Broker, ClusterSnapshot, Partition, Topic, TopicResult
    from aquifer_client.config import RemoteRoleConfig
    from aquifer_client.manager import RemoteLogManagerClient
    from aquifer_client.manager_values import (
        PartitionState,
        RemoteFetchPlan,
        TaskAction,
        TaskState,
        TaskType,
    )
    from aquifer_client.metadata import GrpcRemoteLogMetadataManager
    from aquifer_client.services.manager import FoundOffset
    from aquifer_client.services.metadata import ConfigResource
    from aquifer_client.storage import GrpcRemoteStorageManager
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


_NAMES_BY_MODULE = {
    "aquifer_client.cluster": ("ClusterMetadataClient",),
    "aquifer_client.cluster_values": (
        "Broker",
        "ClusterSnapshot",
        "Partition",
        "Topic",
        "TopicResult",
    ),
    "aquifer_client.config": ("RemoteRoleConfig",),
    "aquifer_client.manager": ("RemoteLogManagerClient",),
    "aquifer_client.manager_values": (
        "PartitionState",
        "RemoteFetchPlan",
        "TaskAction",
        "TaskState",
        "TaskType",
    ),
    "aquifer_client.metadata": ("GrpcRemoteLogMetadataManager",),
    "aquifer_client.services.manager": ("FoundOffset",),
    "aquifer_client.services.metadata": ("ConfigResource",),
    "aquifer_client.storage": ("GrpcRemoteStorageManager",),
    "aquifer_client.topic_metadata.manager": ("TopicBasedRemoteLogMetadataManager",),
    "aquifer_core.cluster_metadata.topology": ("Endpoint", "NewTopic"),
}


def __getattr__(name: str) -> object:
    """Imports a name at its first use, so that a process loads only the clients that it calls."""
    for module, names in _NAMES_BY_MODULE.items():
        if name in names:
            return getattr(import_module(module), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
