"""The typed client of the storage service. `protos/aquifer/storage` documents its RPCs."""

from collections.abc import AsyncGenerator

from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifests
from aquifer.storage.v1 import journal_mirror_service_pb2 as mirror
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1 import secret_service_pb2 as secrets
from aquifer.storage.v1 import segment_trash_service_pb2 as trash
from aquifer.storage.v1 import wal_storage_service_pb2 as wal
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment
from aquifer_rpc.convert import segment_metadata_to_pb, stored_segment_from_pb

from aquifer_client.services.calls import ServiceClient, stream, unary, upload


class StorageServiceClient(ServiceClient):
    """The RPCs of the storage service, and operations on them that use the values of `aquifer_core`."""

    # ClusterManifestService
    put_manifest = upload(manifests.PutManifestRequest, manifests.PutManifestResponse)
    list_manifests = unary(manifests.ListManifestsRequest, manifests.ListManifestsResponse)
    get_manifest = stream(manifests.GetManifestRequest, manifests.GetManifestResponse)
    await_cluster_stopped = unary(
        manifests.AwaitClusterStoppedRequest, manifests.AwaitClusterStoppedResponse
    )
    claim_cluster = unary(
        manifests.ClaimClusterRequest, manifests.ClaimClusterResponse, retry=False
    )
    put_hand_over = unary(manifests.PutHandOverRequest, manifests.PutHandOverResponse, retry=False)
    get_hand_overs = stream(manifests.GetHandOversRequest, manifests.GetHandOversResponse)
    delete_hand_overs = unary(manifests.DeleteHandOversRequest, manifests.DeleteHandOversResponse)
    get_kept_start_copies = stream(
        manifests.GetKeptStartCopiesRequest, manifests.GetKeptStartCopiesResponse
    )

    # JournalMirrorService
    put_mirror_object = unary(mirror.PutMirrorObjectRequest, mirror.PutMirrorObjectResponse)
    list_mirror_objects = stream(mirror.ListMirrorObjectsRequest, mirror.ListMirrorObjectsResponse)
    get_mirror_object = unary(mirror.GetMirrorObjectRequest, mirror.GetMirrorObjectResponse)
    delete_mirror_objects = unary(
        mirror.DeleteMirrorObjectsRequest, mirror.DeleteMirrorObjectsResponse
    )
    list_wal_batches = stream(mirror.ListWalBatchesRequest, mirror.ListWalBatchesResponse)

    # RemoteStorageService
    copy_log_segment_data = upload(pb.CopyLogSegmentDataRequest, pb.CopyLogSegmentDataResponse)
    fetch_log_segment = stream(pb.FetchLogSegmentRequest, pb.FetchLogSegmentResponse)
    fetch_records = stream(pb.FetchRecordsRequest, pb.FetchRecordsResponse)
    fetch_index = stream(pb.FetchIndexRequest, pb.FetchIndexResponse)
    delete_log_segment_data = unary(pb.DeleteLogSegmentDataRequest, pb.DeleteLogSegmentDataResponse)
    delete_remains = unary(pb.DeleteRemainsRequest, pb.DeleteRemainsResponse)
    describe_segment = unary(pb.DescribeSegmentRequest, pb.DescribeSegmentResponse)
    verify_segment = stream(pb.VerifySegmentRequest, pb.VerifySegmentResponse)
    list_stored_segments = stream(pb.ListStoredSegmentsRequest, pb.ListStoredSegmentsResponse)
    rewrap_segment = unary(pb.RewrapSegmentRequest, pb.RewrapSegmentResponse)
    warm_segment = stream(pb.WarmSegmentRequest, pb.WarmSegmentResponse)
    check_store = stream(pb.CheckStoreRequest, pb.CheckStoreResponse)
    waive_safeguard = unary(pb.WaiveSafeguardRequest, pb.WaiveSafeguardResponse)
    get_capabilities = unary(pb.GetCapabilitiesRequest, pb.GetCapabilitiesResponse)
    list_key_references = stream(pb.ListKeyReferencesRequest, pb.ListKeyReferencesResponse)

    # SecretService
    seal_secret = unary(secrets.SealSecretRequest, secrets.SealSecretResponse)
    open_secret = unary(secrets.OpenSecretRequest, secrets.OpenSecretResponse)

    # SegmentTrashService
    list_trash = stream(trash.ListTrashRequest, trash.ListTrashResponse)
    rewrap_trash = unary(trash.RewrapTrashRequest, trash.RewrapTrashResponse)
    check_trash_requests = unary(trash.CheckTrashRequestsRequest, trash.CheckTrashRequestsResponse)

    # WalStorageService
    put_wal_file = upload(wal.PutWalFileRequest, wal.PutWalFileResponse)
    read_wal_file = stream(wal.ReadWalFileRequest, wal.ReadWalFileResponse)
    scan_wal_files = stream(wal.ScanWalFilesRequest, wal.ScanWalFilesResponse)
    describe_wal_file = unary(wal.DescribeWalFileRequest, wal.DescribeWalFileResponse)
    delete_wal_files = unary(wal.DeleteWalFilesRequest, wal.DeleteWalFilesResponse)
    rewrap_wal_files = unary(wal.RewrapWalFilesRequest, wal.RewrapWalFilesResponse)

    async def manifest(
        self, segment: RemoteLogSegmentMetadata, affinity: bytes | None = None
    ) -> StoredSegment:
        """Reads a segment's manifest. Raises `RemoteResourceNotFoundError` if the store lacks it."""
        describe = self.describe_segment.routed_by(affinity)
        response = await describe(metadata=segment_metadata_to_pb(segment))
        return stored_segment_from_pb(response.segment)

    async def stored_segments(
        self, prefix: str, deadline_s: float
    ) -> AsyncGenerator[StoredSegment]:
        """Yields the manifests of all segments whose object keys start with a prefix."""
        async with self.list_stored_segments.within(deadline_s).open(prefix=prefix) as responses:
            async for response in responses:
                yield stored_segment_from_pb(response.segment)

    async def delete_segment(
        self, segment: RemoteLogSegmentMetadata, affinity: bytes | None = None
    ) -> None:
        """Deletes a segment's objects. Idempotent."""
        delete = self.delete_log_segment_data.routed_by(affinity)
        await delete(metadata=segment_metadata_to_pb(segment))
