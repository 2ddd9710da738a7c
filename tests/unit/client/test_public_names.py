import inspect
from types import FunctionType

import aquifer_client


def test_public_names_are_exactly_as_pinned() -> None:
    """Adding a name is a commitment; removing one breaks callers."""
    assert sorted(aquifer_client.__all__) == [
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


def test_every_public_name_is_documented() -> None:
    for name in aquifer_client.__all__:
        value = getattr(aquifer_client, name)
        assert value.__doc__, name
        for member, method in vars(value).items():
            if isinstance(method, FunctionType) and not member.startswith("_"):
                assert inspect.getdoc(method), f"{name}.{member}"
