"""gRPC adapter of RemoteStoreService, which has the metadata about the object store as a whole.

The *binding* is the id and the location of the store that this database describes.
"""

from collections.abc import AsyncIterator
from dataclasses import asdict

from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer.metadata.v1 import remote_store_service_pb2 as pb
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceServicer
from aquifer_core.bounds.services import STORE_BINDING
from aquifer_core.cluster_metadata.store_binding import StoreBinding
from aquifer_rpc import convert
from aquifer_rpc.server.response_size import first_that_fit

from aquifer_metadata.domain.remote_store import RemoteStore, RemoteUsage
from aquifer_metadata.domain.wal import JournalInspection

_SAMPLE_BYTES = 3 << 20


class RemoteStoreServicer(RemoteStoreServiceServicer):
    """Serves a RemoteStore."""

    def __init__(self, store: RemoteStore, journal: JournalInspection) -> None:
        self._store = store
        self._journal = journal

    async def GetStoreBinding(
        self, request: pb.GetStoreBindingRequest, context: object
    ) -> pb.GetStoreBindingResponse:
        """Returns the binding, if any. With `new_location`, it also returns an id for a new store there."""
        if request.new_location:
            binding, new_id = await self._store.new_store_id(request.new_location)
        else:
            binding, new_id = await self._store.binding(), ""
        return pb.GetStoreBindingResponse(
            binding=pb.StoreBinding(**asdict(binding)) if binding else None, new_store_id=new_id
        )

    async def DescribeOwner(
        self, request: pb.DescribeOwnerRequest, context: object
    ) -> pb.DescribeOwnerResponse:
        topic_id = convert.uuid_from_pb(request.topic_id, "topic_id") if request.topic_id else None
        return pb.DescribeOwnerResponse(**asdict(await self._store.owner(topic_id)))

    async def AdmitNewCluster(
        self, request: pb.AdmitNewClusterRequest, context: object
    ) -> pb.AdmitNewClusterResponse:
        await self._store.admit(request.cluster_id, store_is_used=request.store_is_used)
        return pb.AdmitNewClusterResponse()

    async def PutStoreBinding(
        self, request: pb.PutStoreBindingRequest, context: object
    ) -> pb.PutStoreBindingResponse:
        STORE_BINDING.check(max(len(request.binding.store_id), len(request.binding.location)))
        expected = _binding(request.expected) if request.HasField("expected") else None
        await self._store.bind(_binding(request.binding), expected)
        return pb.PutStoreBindingResponse()

    async def SampleSegments(
        self, request: pb.SampleSegmentsRequest, context: object
    ) -> pb.SampleSegmentsResponse:
        """Returns a few recent segments and WAL files that the store must have."""
        segments = await self._store.sample_segments()
        cluster_id, wal_files = await self._store.sample_wal_files()
        coordinated = await self._journal.newest_files() if request.with_coordinated else ()
        return pb.SampleSegmentsResponse(
            segments=first_that_fit(map(convert.segment_metadata_to_pb, segments), _SAMPLE_BYTES),
            cluster_id=cluster_id,
            wal_files=wal_files,
            coordinated_wal_files=map(str, coordinated),
        )

    async def ListStalledDeletions(
        self, request: pb.ListStalledDeletionsRequest, context: object
    ) -> AsyncIterator[pb.ListStalledDeletionsResponse]:
        async for page in self._store.stalled_deletions(request.min_age_ms):
            yield pb.ListStalledDeletionsResponse(
                segments=map(convert.segment_metadata_to_pb, page)
            )

    async def ListRemotePartitions(
        self, request: pb.ListRemotePartitionsRequest, context: object
    ) -> AsyncIterator[pb.ListRemotePartitionsResponse]:
        for tip, has_segments in await self._store.partitions(request.topic):
            yield pb.ListRemotePartitionsResponse(
                partition=convert.tip_to_pb(tip), has_segments=has_segments
            )

    async def ListRemoteUsage(
        self, request: pb.ListRemoteUsageRequest, context: object
    ) -> AsyncIterator[pb.ListRemoteUsageResponse]:
        async for page in self._store.usage(request.topic):
            yield pb.ListRemoteUsageResponse(partitions=map(_usage_to_pb, page))


def _usage_to_pb(usage: RemoteUsage) -> pb.RemoteUsage:
    fields = usage._asdict()
    partition = TopicIdPartition(
        topic_id=str(fields.pop("topic_id")),
        topic=fields.pop("topic"),
        partition=fields.pop("partition"),
    )
    return pb.RemoteUsage(partition=partition, **fields)


def _binding(message: pb.StoreBinding) -> StoreBinding:
    return StoreBinding(store_id=message.store_id, location=message.location)
