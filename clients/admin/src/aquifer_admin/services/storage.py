"""The typed client of the storage service."""

from aquifer.storage.v1 import cluster_manifest_service_pb2 as cluster_manifest_pb2
from aquifer.storage.v1 import journal_mirror_service_pb2 as journal_mirror_pb2
from aquifer.storage.v1 import remote_storage_service_pb2 as segments_pb2
from aquifer.storage.v1 import segment_trash_service_pb2 as trash_pb2
from aquifer.storage.v1 import wal_storage_service_pb2 as wal_storage_pb2
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceStub
from aquifer.storage.v1.journal_mirror_service_pb2_grpc import JournalMirrorServiceStub
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer.storage.v1.segment_trash_service_pb2_grpc import SegmentTrashServiceStub
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceStub

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer


class Storage(Peer):
    """The RPCs that the command uses. `protos/aquifer/storage` documents them."""

    def _bind(self) -> None:
        cluster_manifest = ClusterManifestServiceStub(self.channel)
        self.list_manifests = Unary(
            self, cluster_manifest.ListManifests, cluster_manifest_pb2.ListManifestsRequest
        )
        self.get_manifest = Stream(
            self, cluster_manifest.GetManifest, cluster_manifest_pb2.GetManifestRequest
        )
        self.get_hand_overs = Stream(
            self, cluster_manifest.GetHandOvers, cluster_manifest_pb2.GetHandOversRequest
        )
        self.await_cluster_stopped = Unary(
            self,
            cluster_manifest.AwaitClusterStopped,
            cluster_manifest_pb2.AwaitClusterStoppedRequest,
        )
        self.claim_cluster = Unary(
            self, cluster_manifest.ClaimCluster, cluster_manifest_pb2.ClaimClusterRequest, once=True
        )

        journal_mirror = JournalMirrorServiceStub(self.channel)
        self.list_mirror_objects = Stream(
            self, journal_mirror.ListMirrorObjects, journal_mirror_pb2.ListMirrorObjectsRequest
        )
        self.list_wal_batches = Stream(
            self, journal_mirror.ListWalBatches, journal_mirror_pb2.ListWalBatchesRequest
        )

        segments = RemoteStorageServiceStub(self.channel)
        self.fetch_index = Stream(self, segments.FetchIndex, segments_pb2.FetchIndexRequest)
        self.fetch_records = Stream(self, segments.FetchRecords, segments_pb2.FetchRecordsRequest)
        self.describe_segment = Unary(
            self, segments.DescribeSegment, segments_pb2.DescribeSegmentRequest
        )
        self.delete_log_segment_data = Unary(
            self, segments.DeleteLogSegmentData, segments_pb2.DeleteLogSegmentDataRequest
        )
        self.verify_segment = Stream(
            self, segments.VerifySegment, segments_pb2.VerifySegmentRequest
        )
        self.list_stored_segments = Stream(
            self, segments.ListStoredSegments, segments_pb2.ListStoredSegmentsRequest
        )
        self.rewrap_segment = Unary(self, segments.RewrapSegment, segments_pb2.RewrapSegmentRequest)
        self.warm_segment = Stream(self, segments.WarmSegment, segments_pb2.WarmSegmentRequest)
        self.check_store = Stream(self, segments.CheckStore, segments_pb2.CheckStoreRequest)
        self.get_capabilities = Unary(
            self, segments.GetCapabilities, segments_pb2.GetCapabilitiesRequest
        )
        self.list_key_references = Stream(
            self, segments.ListKeyReferences, segments_pb2.ListKeyReferencesRequest
        )

        trash = SegmentTrashServiceStub(self.channel)
        self.list_trash = Stream(self, trash.ListTrash, trash_pb2.ListTrashRequest)
        self.restore_segments = Stream(
            self, trash.RestoreSegments, trash_pb2.RestoreSegmentsRequest
        )
        self.empty_trash = Unary(self, trash.EmptyTrash, trash_pb2.EmptyTrashRequest)
        self.rewrap_trash = Unary(self, trash.RewrapTrash, trash_pb2.RewrapTrashRequest)

        wal_storage = WalStorageServiceStub(self.channel)
        self.scan_wal_files = Stream(
            self, wal_storage.ScanWalFiles, wal_storage_pb2.ScanWalFilesRequest
        )
        self.describe_wal_file = Unary(
            self, wal_storage.DescribeWalFile, wal_storage_pb2.DescribeWalFileRequest
        )
        self.rewrap_wal_files = Unary(
            self, wal_storage.RewrapWalFiles, wal_storage_pb2.RewrapWalFilesRequest
        )
