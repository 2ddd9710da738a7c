"""The typed client of the metadata service."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from aquifer.metadata.v1 import access_control_service_pb2 as access_control_pb2
from aquifer.metadata.v1 import audit_service_pb2 as audit_pb2
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_metadata_pb2
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as cluster_recovery_pb2
from aquifer.metadata.v1 import conversion_service_pb2 as conversion_pb2
from aquifer.metadata.v1 import database_service_pb2 as database_pb2
from aquifer.metadata.v1 import group_state_service_pb2 as group_state_pb2
from aquifer.metadata.v1 import journal_service_pb2 as journal_pb2
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb2
from aquifer.metadata.v1 import metadata_topic_service_pb2 as metadata_topic_pb2
from aquifer.metadata.v1 import read_replica_service_pb2 as read_replica_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as segments_pb2
from aquifer.metadata.v1 import remote_store_service_pb2 as remote_store_pb2
from aquifer.metadata.v1 import trash_service_pb2 as trash_pb2
from aquifer.metadata.v1 import wal_metadata_service_pb2 as wal_metadata_pb2
from aquifer.metadata.v1.access_control_service_pb2_grpc import AccessControlServiceStub
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.metadata.v1.conversion_service_pb2_grpc import ConversionServiceStub
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer.metadata.v1.group_state_service_pb2_grpc import GroupStateServiceStub
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceStub
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import MetadataTopicServiceStub
from aquifer.metadata.v1.read_replica_service_pb2_grpc import ReadReplicaServiceStub
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE, READ_REPLICA_OF
from aquifer_core.errors import AquiferError, InvalidRequestError, UnavailableError
from aquifer_rpc.client.calls import call_unary, call_upload, with_token
from aquifer_rpc.cluster_parts import watch_request, whole_changes

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer, is_unsupported


class Metadata(Peer):
    """The RPCs that the command uses. `protos/aquifer/metadata` documents them.

    Attributes:
        refuses_replica: The command is about stored data, of which a read replica has none.
    """

    refuses_replica = False

    def _bind(self) -> None:  # noqa: PLR0915 - a table
        access_control = AccessControlServiceStub(self.channel)
        self.describe_access_control = Unary(
            self,
            access_control.DescribeAccessControl,
            access_control_pb2.DescribeAccessControlRequest,
        )
        self.confirm_access_control = Unary(
            self,
            access_control.ConfirmAccessControl,
            access_control_pb2.ConfirmAccessControlRequest,
        )

        audit = AuditServiceStub(self.channel)
        self.list_stored_offsets = Stream(
            self, audit.ListStoredOffsets, audit_pb2.ListStoredOffsetsRequest
        )
        self.list_early_deletions = Unary(
            self, audit.ListEarlyDeletions, audit_pb2.ListEarlyDeletionsRequest
        )
        self.accept_gaps = Unary(self, audit.AcceptGaps, audit_pb2.AcceptGapsRequest)
        self.revise_gaps = Unary(self, audit.ReviseGaps, audit_pb2.ReviseGapsRequest)

        cluster_metadata = ClusterMetadataServiceStub(self.channel)
        self.remove_broker = Unary(
            self, cluster_metadata.RemoveBroker, cluster_metadata_pb2.RemoveBrokerRequest, once=True
        )
        self.describe_clocks = Unary(
            self, cluster_metadata.DescribeClocks, cluster_metadata_pb2.DescribeClocksRequest
        )
        self.create_topics = Unary(
            self, cluster_metadata.CreateTopics, cluster_metadata_pb2.CreateTopicsRequest, once=True
        )
        self.delete_topics = Unary(
            self, cluster_metadata.DeleteTopics, cluster_metadata_pb2.DeleteTopicsRequest, once=True
        )
        self.create_partitions = Unary(
            self,
            cluster_metadata.CreatePartitions,
            cluster_metadata_pb2.CreatePartitionsRequest,
            once=True,
        )
        self.alter_configs = Unary(
            self, cluster_metadata.AlterConfigs, cluster_metadata_pb2.AlterConfigsRequest
        )
        self.describe_configs = Unary(
            self, cluster_metadata.DescribeConfigs, cluster_metadata_pb2.DescribeConfigsRequest
        )
        self.elect_leaders = Unary(
            self, cluster_metadata.ElectLeaders, cluster_metadata_pb2.ElectLeadersRequest
        )
        self.reassign_partitions = Unary(
            self,
            cluster_metadata.ReassignPartitions,
            cluster_metadata_pb2.ReassignPartitionsRequest,
        )
        self.fetch_offsets = Unary(
            self, cluster_metadata.FetchOffsets, cluster_metadata_pb2.FetchOffsetsRequest
        )
        self.list_groups = Unary(
            self, cluster_metadata.ListGroups, cluster_metadata_pb2.ListGroupsRequest
        )

        cluster_recovery = ClusterRecoveryServiceStub(self.channel)
        self.describe_recovery = Unary(
            self, cluster_recovery.DescribeRecovery, cluster_recovery_pb2.DescribeRecoveryRequest
        )
        self.restore_journal = Unary(
            self, cluster_recovery.RestoreJournal, cluster_recovery_pb2.RestoreJournalRequest
        )

        self.describe_read_replica = Unary(
            self,
            ReadReplicaServiceStub(self.channel).DescribeReadReplica,
            read_replica_pb2.DescribeReadReplicaRequest,
        )

        conversion = ConversionServiceStub(self.channel)
        self.list_conversions = Stream(
            self, conversion.ListConversions, conversion_pb2.ListConversionsRequest
        )

        database = DatabaseServiceStub(self.channel)
        self.describe_database = Unary(
            self, database.DescribeDatabase, database_pb2.DescribeDatabaseRequest
        )
        self.complete_segment_rebuild = Unary(
            self, database.CompleteSegmentRebuild, database_pb2.CompleteSegmentRebuildRequest
        )

        group_state = GroupStateServiceStub(self.channel)
        self.list_group_states = Unary(
            self, group_state.ListGroupStates, group_state_pb2.ListGroupStatesRequest
        )
        self.list_share_states = Unary(
            self, group_state.ListShareStates, group_state_pb2.ListShareStatesRequest
        )

        journal = JournalServiceStub(self.channel)
        self.describe_shards = Unary(
            self, journal.DescribeShards, journal_pb2.DescribeShardsRequest
        )

        kafka = KafkaClusterServiceStub(self.channel)
        self.list_kafka_brokers = Stream(
            self, kafka.ListKafkaBrokers, kafka_pb2.ListKafkaBrokersRequest
        )
        self.list_kafka_topics = Stream(
            self, kafka.ListKafkaTopics, kafka_pb2.ListKafkaTopicsRequest
        )
        self.forget_kafka_brokers = Unary(
            self, kafka.ForgetKafkaBrokers, kafka_pb2.ForgetKafkaBrokersRequest, once=True
        )

        metadata_topic = MetadataTopicServiceStub(self.channel)
        self.describe_metadata_topic = Unary(
            self,
            metadata_topic.DescribeMetadataTopic,
            metadata_topic_pb2.DescribeMetadataTopicRequest,
        )
        self.begin_metadata_export = Unary(
            self, metadata_topic.BeginMetadataExport, metadata_topic_pb2.BeginMetadataExportRequest
        )
        self.list_cluster_partitions = Stream(
            self,
            metadata_topic.ListClusterPartitions,
            metadata_topic_pb2.ListClusterPartitionsRequest,
        )
        self.replace_partition_metadata = Unary(
            self,
            metadata_topic.ReplacePartitionMetadata,
            metadata_topic_pb2.ReplacePartitionMetadataRequest,
        )
        self.set_metadata_topic_state = Unary(
            self,
            metadata_topic.SetMetadataTopicState,
            metadata_topic_pb2.SetMetadataTopicStateRequest,
        )

        segments = RemoteLogMetadataServiceStub(self.channel)
        self.add_remote_log_segment_metadata = Unary(
            self,
            segments.AddRemoteLogSegmentMetadata,
            segments_pb2.AddRemoteLogSegmentMetadataRequest,
        )
        self.update_remote_log_segment_metadata = Unary(
            self,
            segments.UpdateRemoteLogSegmentMetadata,
            segments_pb2.UpdateRemoteLogSegmentMetadataRequest,
        )
        self.get_highest_offset_for_epoch = Unary(
            self, segments.GetHighestOffsetForEpoch, segments_pb2.GetHighestOffsetForEpochRequest
        )
        self.list_remote_log_segments = Stream(
            self, segments.ListRemoteLogSegments, segments_pb2.ListRemoteLogSegmentsRequest
        )
        self.summarize_partitions = Unary(
            self, segments.SummarizePartitions, segments_pb2.SummarizePartitionsRequest
        )
        self.get_segment_history = Unary(
            self, segments.GetSegmentHistory, segments_pb2.GetSegmentHistoryRequest
        )
        self.list_remote_log_segments_at = Stream(
            self, segments.ListRemoteLogSegmentsAt, segments_pb2.ListRemoteLogSegmentsAtRequest
        )
        self.list_task_pauses = Stream(
            self, segments.ListTaskPauses, segments_pb2.ListTaskPausesRequest
        )

        remote_store = RemoteStoreServiceStub(self.channel)
        self.get_store_binding = Unary(
            self, remote_store.GetStoreBinding, remote_store_pb2.GetStoreBindingRequest
        )
        self.put_store_binding = Unary(
            self, remote_store.PutStoreBinding, remote_store_pb2.PutStoreBindingRequest
        )
        self.describe_owner = Unary(
            self, remote_store.DescribeOwner, remote_store_pb2.DescribeOwnerRequest
        )
        self.sample_segments = Unary(
            self, remote_store.SampleSegments, remote_store_pb2.SampleSegmentsRequest
        )
        self.list_remote_partitions = Stream(
            self, remote_store.ListRemotePartitions, remote_store_pb2.ListRemotePartitionsRequest
        )
        self.list_remote_usage = Stream(
            self, remote_store.ListRemoteUsage, remote_store_pb2.ListRemoteUsageRequest
        )
        self.admit_new_cluster = Unary(
            self, remote_store.AdmitNewCluster, remote_store_pb2.AdmitNewClusterRequest
        )

        trash = TrashServiceStub(self.channel)
        self.describe_trash = Unary(self, trash.DescribeTrash, trash_pb2.DescribeTrashRequest)
        self.list_trashed_topics = Stream(
            self, trash.ListTrashedTopics, trash_pb2.ListTrashedTopicsRequest
        )
        self.release_deleted_topics = Unary(
            self, trash.ReleaseDeletedTopics, trash_pb2.ReleaseDeletedTopicsRequest
        )
        self.reserve_restored_topic = Unary(
            self, trash.ReserveRestoredTopic, trash_pb2.ReserveRestoredTopicRequest
        )
        self.record_restored_segments = Unary(
            self, trash.RecordRestoredSegments, trash_pb2.RecordRestoredSegmentsRequest
        )

        wal_metadata = WalMetadataServiceStub(self.channel)
        self.describe_wal = Unary(
            self, wal_metadata.DescribeWal, wal_metadata_pb2.DescribeWalRequest
        )
        self.list_wal_files = Stream(
            self, wal_metadata.ListWalFiles, wal_metadata_pb2.ListWalFilesRequest
        )
        self.list_wal_pins = Stream(
            self, wal_metadata.ListWalPins, wal_metadata_pb2.ListWalPinsRequest
        )
        self.release_wal_topic = Unary(
            self, wal_metadata.ReleaseWalTopic, wal_metadata_pb2.ReleaseWalTopicRequest
        )
        self.list_journal_pins = Stream(
            self, wal_metadata.ListJournalPins, wal_metadata_pb2.ListJournalPinsRequest
        )
        self.list_journal_files = Stream(
            self, wal_metadata.ListJournalFiles, wal_metadata_pb2.ListJournalFilesRequest
        )
        self.describe_coordinators = Unary(
            self, wal_metadata.DescribeCoordinators, wal_metadata_pb2.DescribeCoordinatorsRequest
        )

    async def snapshot(self, *, of_replica: bool = False) -> cluster_metadata_pb2.ClusterSnapshot:
        """The state of the cluster now. `of_replica` overrides `refuses_replica`."""
        parts = self.read(
            ClusterMetadataServiceStub(self.channel).WatchClusterMetadata, watch_request()
        )
        async with aclosing(whole_changes(parts)) as changes:
            async for change in changes:
                if change.HasField("snapshot"):
                    if self.refuses_replica and not of_replica and _is_replica(change.snapshot):
                        raise InvalidRequestError(
                            "this cluster is a read replica, which stores nothing and follows its source;"
                            " give --metadata of the source, or see `aquifer status`"
                        )
                    return change.snapshot
        raise self.located(UnavailableError("the watch ended before the snapshot"))

    async def recovery_state(self) -> cluster_recovery_pb2.DescribeRecoveryResponse | None:
        """None if the service predates recovery."""
        try:
            return await self.describe_recovery()
        except AquiferError as error:
            if is_unsupported(error):
                return None
            raise

    async def restore_cluster(
        self, requests: AsyncIterator[cluster_recovery_pb2.RestoreClusterRequest], timeout_s: float
    ) -> cluster_recovery_pb2.RestoreClusterResponse:
        """Uploads the options of a restore, and then the parts of a manifest."""
        method = ClusterRecoveryServiceStub(self.channel).RestoreCluster
        try:
            response: cluster_recovery_pb2.RestoreClusterResponse = await call_upload(
                method, requests, deadline_s=timeout_s
            )
        except AquiferError as error:
            raise self.located(error) from error
        return response

    async def check_viewer(self, token: str, timeout_s: float) -> None:
        """Makes a call that needs a viewer's rights, with another token than the session's.

        Raises:
            AquiferError: it failed. The text does not name the service.
        """
        call = self.describe_access_control
        await call_unary(with_token(call.method, token), call.request(), deadline_s=timeout_s)


def _is_replica(snapshot: cluster_metadata_pb2.ClusterSnapshot) -> bool:
    return any(READ_REPLICA_FEATURE in broker.features for broker in snapshot.brokers) or any(
        READ_REPLICA_OF in topic.configs for topic in snapshot.topics[:1]
    )
