"""gRPC front end of `ClusterManifests`."""

from collections.abc import AsyncIterator
from dataclasses import asdict

from aquifer.storage.v1 import cluster_manifest_service_pb2 as pb
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceServicer
from aquifer_core.cluster_metadata.recovery import join_manifest, split_manifest
from aquifer_core.errors import InvalidRequestError
from aquifer_core.runtime.clock import SystemClock

from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.journal_mirror import JournalMirrors
from aquifer_storage.domain.kept_start_copies import KeptStartCopies
from aquifer_storage.domain.ownership.takeover import Takeover


class ClusterManifestServicer(ClusterManifestServiceServicer):
    """Serves `ClusterManifestService`."""

    def __init__(
        self,
        manifests: ClusterManifests,
        takeover: Takeover | None = None,
        mirrors: JournalMirrors | None = None,
        kept_starts: KeptStartCopies | None = None,
    ) -> None:
        self._kept_starts = kept_starts
        self._mirrors = mirrors
        self._takeover = takeover or Takeover(manifests.owners, SystemClock())
        self._manifests = manifests

    async def PutManifest(
        self, request_iterator: AsyncIterator[pb.PutManifestRequest], context: object
    ) -> pb.PutManifestResponse:
        first, data = await join_manifest(request_iterator)
        if first is None or not data or len(data) != first.size_bytes:
            raise InvalidRequestError("the manifest is incomplete; send size_bytes bytes")
        await self._manifests.put(first.cluster_id, first.sequence, data)
        return pb.PutManifestResponse()

    async def ListManifests(
        self, request: pb.ListManifestsRequest, context: object
    ) -> pb.ListManifestsResponse:
        """Lists the manifests of all clusters.

        With `with_owners`, it also names the clusters that have an owner record, a journal mirror
        or hand-overs in the store.
        """
        response = pb.ListManifestsResponse(
            manifests=[
                pb.StoredManifest(**asdict(manifest)) for manifest in await self._manifests.stored()
            ],
            read_only=self._takeover.read_only,
        )
        if request.with_owners:
            response.owned_cluster_ids.extend(await self._manifests.owners.cluster_ids())
            if self._mirrors:
                response.journal_cluster_ids.extend(await self._mirrors.cluster_ids())
            response.hand_over_cluster_ids.extend(await self._manifests.hand_overs.cluster_ids())
        return response

    async def GetManifest(
        self, request: pb.GetManifestRequest, context: object
    ) -> AsyncIterator[pb.GetManifestResponse]:
        for part in split_manifest(await self._manifests.get(request.cluster_id, request.sequence)):
            yield pb.GetManifestResponse(data=part)

    async def AwaitClusterStopped(
        self, request: pb.AwaitClusterStoppedRequest, context: object
    ) -> pb.AwaitClusterStoppedResponse:
        version = await self._takeover.await_stopped(request.cluster_id)
        return pb.AwaitClusterStoppedResponse(owner_version=version)

    async def ClaimCluster(
        self, request: pb.ClaimClusterRequest, context: object
    ) -> pb.ClaimClusterResponse:
        await self._takeover.claim(request.cluster_id, request.version)
        return pb.ClaimClusterResponse()

    async def PutHandOver(
        self, request: pb.PutHandOverRequest, context: object
    ) -> pb.PutHandOverResponse:
        await self._manifests.hand_overs.put(request.cluster_id, request.version, request.data)
        return pb.PutHandOverResponse()

    async def GetHandOvers(
        self, request: pb.GetHandOversRequest, context: object
    ) -> AsyncIterator[pb.GetHandOversResponse]:
        async for key, data in self._manifests.hand_overs.read(request.cluster_id):
            yield pb.GetHandOversResponse(key=key, data=data)

    async def DeleteHandOvers(
        self, request: pb.DeleteHandOversRequest, context: object
    ) -> pb.DeleteHandOversResponse:
        await self._manifests.hand_overs.delete(request.cluster_id, request.until_version)
        return pb.DeleteHandOversResponse()

    async def GetKeptStartCopies(
        self, request: pb.GetKeptStartCopiesRequest, context: object
    ) -> AsyncIterator[pb.GetKeptStartCopiesResponse]:
        if self._kept_starts is not None:
            async for cluster_id, page in self._kept_starts.pages():
                yield pb.GetKeptStartCopiesResponse(cluster_id=cluster_id, page=page)
