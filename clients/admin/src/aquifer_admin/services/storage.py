"""The typed client of the storage service."""

from aquifer.storage.v1 import cluster_manifest_service_pb2 as manifest_pb
from aquifer.storage.v1 import journal_mirror_service_pb2 as mirror_pb
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1 import secret_service_pb2 as secret_pb
from aquifer.storage.v1 import segment_trash_service_pb2 as trash_pb
from aquifer.storage.v1 import wal_storage_service_pb2 as wal_pb
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceStub
from aquifer.storage.v1.journal_mirror_service_pb2_grpc import JournalMirrorServiceStub
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer.storage.v1.secret_service_pb2_grpc import SecretServiceStub
from aquifer.storage.v1.segment_trash_service_pb2_grpc import SegmentTrashServiceStub
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceStub
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment
from aquifer_rpc.convert import segment_metadata_to_pb, stored_segment_from_pb

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer


class Storage(Peer):
    """The RPCs that the command uses. `protos/aquifer/storage` documents them."""

    def _bind(self) -> None:
        manifest = ClusterManifestServiceStub(self.channel)
        self.list_manifests = Unary(self, manifest.ListManifests, manifest_pb.ListManifestsRequest)
        self.get_manifest = Stream(self, manifest.GetManifest, manifest_pb.GetManifestRequest)
        self.get_hand_overs = Stream(self, manifest.GetHandOvers, manifest_pb.GetHandOversRequest)
        self.get_kept_start_copies = Stream(
            self, manifest.GetKeptStartCopies, manifest_pb.GetKeptStartCopiesRequest
        )
        self.await_cluster_stopped = Unary(
            self, manifest.AwaitClusterStopped, manifest_pb.AwaitClusterStoppedRequest
        )
        self.claim_cluster = Unary(
            self, manifest.ClaimCluster, manifest_pb.ClaimClusterRequest, once=True
        )

        mirror = JournalMirrorServiceStub(self.channel)
        self.list_mirror_objects = Stream(
            self, mirror.ListMirrorObjects, mirror_pb.ListMirrorObjectsRequest
        )
        self.list_wal_batches = Stream(self, mirror.ListWalBatches, mirror_pb.ListWalBatchesRequest)

        stub = RemoteStorageServiceStub(self.channel)
        self.fetch_index = Stream(self, stub.FetchIndex, pb.FetchIndexRequest)
        self.fetch_records = Stream(self, stub.FetchRecords, pb.FetchRecordsRequest)
        self.describe_segment = Unary(self, stub.DescribeSegment, pb.DescribeSegmentRequest)
        self.delete_log_segment_data = Unary(
            self, stub.DeleteLogSegmentData, pb.DeleteLogSegmentDataRequest
        )
        self.verify_segment = Stream(self, stub.VerifySegment, pb.VerifySegmentRequest)
        self.list_stored_segments = Stream(
            self, stub.ListStoredSegments, pb.ListStoredSegmentsRequest
        )
        self.rewrap_segment = Unary(self, stub.RewrapSegment, pb.RewrapSegmentRequest)
        self.warm_segment = Stream(self, stub.WarmSegment, pb.WarmSegmentRequest)
        self.check_store = Stream(self, stub.CheckStore, pb.CheckStoreRequest)
        self.waive_safeguard = Unary(self, stub.WaiveSafeguard, pb.WaiveSafeguardRequest)
        self.get_capabilities = Unary(self, stub.GetCapabilities, pb.GetCapabilitiesRequest)
        self.list_key_references = Stream(self, stub.ListKeyReferences, pb.ListKeyReferencesRequest)

        secrets = SecretServiceStub(self.channel)
        self.seal_secret = Unary(self, secrets.SealSecret, secret_pb.SealSecretRequest)

        trash = SegmentTrashServiceStub(self.channel)
        self.list_trash = Stream(self, trash.ListTrash, trash_pb.ListTrashRequest)
        self.check_trash_requests = Unary(
            self, trash.CheckTrashRequests, trash_pb.CheckTrashRequestsRequest
        )
        self.rewrap_trash = Unary(self, trash.RewrapTrash, trash_pb.RewrapTrashRequest)

        wal = WalStorageServiceStub(self.channel)
        self.scan_wal_files = Stream(self, wal.ScanWalFiles, wal_pb.ScanWalFilesRequest)
        self.describe_wal_file = Unary(self, wal.DescribeWalFile, wal_pb.DescribeWalFileRequest)
        self.rewrap_wal_files = Unary(self, wal.RewrapWalFiles, wal_pb.RewrapWalFilesRequest)

    async def manifest(self, segment: RemoteLogSegmentMetadata) -> StoredSegment:
        """Reads a segment's manifest. Raises `RemoteResourceNotFoundError` if the store lacks it."""
        response = await self.describe_segment(metadata=segment_metadata_to_pb(segment))
        return stored_segment_from_pb(response.segment)

    async def stored_segments(self, prefix: str, timeout_s: float) -> list[StoredSegment]:
        """Reads the manifests of all segments whose object keys start with a prefix."""
        async with self.list_stored_segments.within(timeout_s).open(prefix=prefix) as listing:
            return [stored_segment_from_pb(response.segment) async for response in listing]

    async def delete_segment(self, segment: RemoteLogSegmentMetadata) -> None:
        """Deletes a segment's objects. Idempotent."""
        await self.delete_log_segment_data(metadata=segment_metadata_to_pb(segment))
