"""Reads the offsets that a cluster's segments hold, and which of them have changed."""

from collections.abc import Collection
from itertools import islice

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer.metadata.v1.read_replica_service_pb2_grpc import ReplicaSourceServiceStub
from aquifer_core.bounds.services import SOURCE_RANGES
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.read_replica import source_range_from_pb


class TieredRanges:
    """The bounds of logs that have only segments.

    Methods raise `AquiferError` if the metadata service does not respond.
    """

    def __init__(self, metadata: Channel) -> None:
        self._stub = ReplicaSourceServiceStub(metadata)
        self._cursor = 0

    async def of(
        self, partitions: Collection[TopicIdPartition]
    ) -> dict[TopicIdPartition, SourceRange]:
        """Reads the present ranges."""
        found: dict[TopicIdPartition, SourceRange] = {}
        rest = iter(partitions)
        while some := list(islice(rest, SOURCE_RANGES.most)):
            request = pb.DescribeSourceRangesRequest(
                topic_ids=[str(partition.topic_id) for partition in some],
                partitions=[partition.partition for partition in some],
            )
            response = await call_unary(self._stub.DescribeSourceRanges, request)
            found.update(zip(some, map(source_range_from_pb, response.ranges), strict=True))
        return found

    async def changed(self) -> list[tuple[KafkaUuid, int]] | None:
        """Names the partitions whose range may have changed since the last call, by topic id and
        number. None stands for all.
        """
        request = pb.ListSourceChangesRequest(cursor=self._cursor)
        response = await call_unary(self._stub.ListSourceChanges, request)
        self._cursor = response.cursor
        if response.everything:
            return None
        return list(zip(map(KafkaUuid.parse, response.topic_ids), response.partitions, strict=True))
