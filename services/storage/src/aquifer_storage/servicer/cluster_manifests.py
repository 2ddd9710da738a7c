"""gRPC front end of `ClusterManifests`."""

from collections.abc import AsyncIterator
from dataclasses import asdict

from aquifer.storage.v1 import cluster_manifest_service_pb2 as pb
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceServicer
from aquifer_core.errors import InvalidRequestError
from aquifer_core.recovery import join_manifest, split_manifest

from aquifer_storage.domain.cluster_manifests import ClusterManifests


class ClusterManifestServicer(ClusterManifestServiceServicer):
    """Serves `ClusterManifestService`."""

    def __init__(self, manifests: ClusterManifests) -> None:
        self._manifests = manifests

    async def PutManifest(
        self, request_iterator: AsyncIterator[pb.PutManifestRequest], context: object
    ) -> pb.PutManifestResponse:
        """Writes a manifest."""
        first, data = await join_manifest(request_iterator)
        if first is None or not data or len(data) != first.size_bytes:
            raise InvalidRequestError("the manifest is incomplete; send size_bytes bytes")
        await self._manifests.put(first.cluster_id, first.sequence, data)
        return pb.PutManifestResponse()

    async def ListManifests(
        self, request: pb.ListManifestsRequest, context: object
    ) -> pb.ListManifestsResponse:
        """Lists manifests."""
        return pb.ListManifestsResponse(
            manifests=[pb.StoredManifest(**asdict(each)) for each in await self._manifests.stored()]
        )

    async def GetManifest(
        self, request: pb.GetManifestRequest, context: object
    ) -> AsyncIterator[pb.GetManifestResponse]:
        """Reads a manifest."""
        for part in split_manifest(await self._manifests.get(request.cluster_id, request.sequence)):
            yield pb.GetManifestResponse(data=part)
