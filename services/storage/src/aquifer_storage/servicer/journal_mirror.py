"""gRPC front end of `JournalMirrors`."""

from collections.abc import AsyncIterator

from aquifer.storage.v1 import journal_mirror_service_pb2 as pb
from aquifer.storage.v1.journal_mirror_service_pb2_grpc import JournalMirrorServiceServicer
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.journal.logs import wal_namespace
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.journal import mirror_object_from_pb, mirror_object_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE, pages

from aquifer_storage.domain.journal_mirror import JournalMirrors
from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.domain.wal.keys import WalAddress
from aquifer_storage.domain.wal.placeholders import read_placeholders
from aquifer_storage.servicer.deletions import causes


class JournalMirrorServicer(JournalMirrorServiceServicer):
    """Serves `JournalMirrorService`."""

    def __init__(self, mirrors: JournalMirrors, files: WalFiles) -> None:
        self._mirrors = mirrors
        self._files = files

    async def PutMirrorObject(
        self, request: pb.PutMirrorObjectRequest, context: object
    ) -> pb.PutMirrorObjectResponse:
        name = mirror_object_from_pb(request.name)
        await self._mirrors.put(request.cluster_id, name, request.rounds)
        return pb.PutMirrorObjectResponse()

    async def ListMirrorObjects(
        self, request: pb.ListMirrorObjectsRequest, context: object
    ) -> AsyncIterator[pb.ListMirrorObjectsResponse]:
        page = pb.ListMirrorObjectsResponse()
        async for name in self._mirrors.objects(request.cluster_id):
            page.names.append(mirror_object_to_pb(name))
            if len(page.names) == PAGE_SIZE:
                yield page
                page = pb.ListMirrorObjectsResponse()
        yield page

    async def GetMirrorObject(
        self, request: pb.GetMirrorObjectRequest, context: object
    ) -> pb.GetMirrorObjectResponse:
        rounds = await self._mirrors.get(request.cluster_id, mirror_object_from_pb(request.name))
        return pb.GetMirrorObjectResponse(rounds=rounds)

    async def DeleteMirrorObjects(
        self, request: pb.DeleteMirrorObjectsRequest, context: object
    ) -> pb.DeleteMirrorObjectsResponse:
        """Deletes mirror objects, and reports those that remain; without `allow_partial`, it raises."""
        names = [mirror_object_from_pb(name) for name in request.names]
        failed = await self._mirrors.delete(request.cluster_id, names)
        return pb.DeleteMirrorObjectsResponse(
            failures=(
                pb.MirrorObjectFailure(name=mirror_object_to_pb(name), cause=cause)
                for name, cause in causes(failed, is_partial_allowed=request.allow_partial).items()
            )
        )

    async def ListWalBatches(
        self, request: pb.ListWalBatchesRequest, context: object
    ) -> AsyncIterator[pb.ListWalBatchesResponse]:
        """Yields pages of a WAL file's partitions, each with the placeholders of its batches."""
        address = WalAddress(wal_namespace(request.cluster_id), WalFileId.parse(request.name))
        sections = (
            pb.SectionBatches(topic_id_partition=tip_to_pb(partition), placeholders=placeholders)
            for partition, placeholders in await read_placeholders(self._files, address)
        )
        for page in pages(sections):
            yield pb.ListWalBatchesResponse(sections=page)
