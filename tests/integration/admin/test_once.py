"""Non-idempotent requests are not retried, even if the response is lost."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_core.ids import KafkaUuid
from fixtures.stack.scripted_services import serving


class Forgetful:
    """Applies the request and loses the response."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def WatchClusterMetadata(self, request: Any, context: Any) -> AsyncIterator[Any]:
        partition = cluster_pb2.Partition(partition=0, leader=1, replicas=[1], isr=[1])
        topic = cluster_pb2.Topic(
            name="orders", topic_id=str(KafkaUuid.random()), partitions=[partition]
        )
        yield cluster_pb2.WatchClusterMetadataResponse(
            version=1, snapshot=cluster_pb2.ClusterSnapshot(topics=[topic])
        )

    async def DescribePartition(self, request: Any, context: Any) -> Any:
        state = manager_pb2.PartitionState(topic_id_partition=request.topic_id_partition)
        return manager_pb2.DescribePartitionResponse(partition=state)

    async def CreateTopics(self, request: Any, context: Any) -> Any:
        self._lose("CreateTopics")

    async def DeleteTopics(self, request: Any, context: Any) -> Any:
        self._lose("DeleteTopics")

    async def CreatePartitions(self, request: Any, context: Any) -> Any:
        self._lose("CreatePartitions")

    async def RunTask(self, request: Any, context: Any) -> Any:
        self._lose("RunTask")

    def _lose(self, method: str) -> None:
        self.asked.append(method)
        raise UnavailableError("the answer is lost", reason=ErrorReason.NOT_READY)


@pytest.mark.parametrize(
    ("arguments", "method"),
    [
        (("topics", "create", "orders"), "CreateTopics"),
        (("topics", "delete", "orders", "--yes"), "DeleteTopics"),
        (("topics", "alter", "orders", "--partitions", "2"), "CreatePartitions"),
        (("partitions", "run-task", "orders", "0", "expiration"), "RunTask"),
        (("scrub", "orders", "--heal"), "RunTask"),
    ],
)
async def test_request_with_lost_response_is_not_retried(
    arguments: tuple[str, ...], method: str
) -> None:
    service = Forgetful()
    async with serving(service) as admin:
        outcome = await admin.run(*arguments)
    assert outcome.code == 1
    assert "the answer is lost" in outcome.err
    assert service.asked == [method]
