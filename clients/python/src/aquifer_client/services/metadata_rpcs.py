"""The RPCs of the metadata service. `protos/aquifer/metadata` documents them."""

from aquifer.metadata.v1 import access_control_service_pb2 as access
from aquifer.metadata.v1 import audit_service_pb2 as audit
from aquifer.metadata.v1 import awaited_manifest_service_pb2 as awaited
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery
from aquifer.metadata.v1 import conversion_service_pb2 as conversion
from aquifer.metadata.v1 import database_service_pb2 as database
from aquifer.metadata.v1 import group_lag_service_pb2 as lag
from aquifer.metadata.v1 import group_state_service_pb2 as groups
from aquifer.metadata.v1 import journal_service_pb2 as journal
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka
from aquifer.metadata.v1 import link_service_pb2 as links
from aquifer.metadata.v1 import metadata_topic_service_pb2 as topic
from aquifer.metadata.v1 import read_replica_service_pb2 as replica
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as segments
from aquifer.metadata.v1 import remote_store_service_pb2 as store
from aquifer.metadata.v1 import roster_service_pb2 as roster
from aquifer.metadata.v1 import segment_replacement_service_pb2 as replacement
from aquifer.metadata.v1 import transaction_service_pb2 as transactions
from aquifer.metadata.v1 import trash_service_pb2 as trash
from aquifer.metadata.v1 import wal_metadata_service_pb2 as wal
from aquifer.metadata.v1 import write_batch_service_pb2 as batch

from aquifer_client.services.calls import ServiceClient, stream, unary, upload


class MetadataRpcs(ServiceClient):
    """The declarations of `MetadataServiceClient`. Only the Java plugin calls `WatchSegments`."""

    # AccessControlService
    sync_access_control = stream(access.SyncAccessControlRequest, access.SyncAccessControlResponse)
    alter_access_control = unary(
        access.AlterAccessControlRequest, access.AlterAccessControlResponse
    )
    describe_access_control = unary(
        access.DescribeAccessControlRequest, access.DescribeAccessControlResponse
    )
    confirm_access_control = unary(
        access.ConfirmAccessControlRequest, access.ConfirmAccessControlResponse
    )
    sync_client_quotas = stream(access.SyncClientQuotasRequest, access.SyncClientQuotasResponse)
    alter_client_quotas = unary(access.AlterClientQuotasRequest, access.AlterClientQuotasResponse)

    # AuditService
    list_stored_offsets = stream(audit.ListStoredOffsetsRequest, audit.ListStoredOffsetsResponse)
    _accept_gaps = unary(audit.AcceptGapsRequest, audit.AcceptGapsResponse)
    list_known_bounds = stream(audit.ListKnownBoundsRequest, audit.ListKnownBoundsResponse)
    record_known_bounds = unary(audit.RecordKnownBoundsRequest, audit.RecordKnownBoundsResponse)
    _declare_log_starts = unary(audit.DeclareLogStartsRequest, audit.DeclareLogStartsResponse)
    list_early_deletions = unary(audit.ListEarlyDeletionsRequest, audit.ListEarlyDeletionsResponse)
    list_future_segments = unary(audit.ListFutureSegmentsRequest, audit.ListFutureSegmentsResponse)
    revise_gaps = unary(audit.ReviseGapsRequest, audit.ReviseGapsResponse)
    list_changed_topics = unary(audit.ListChangedTopicsRequest, audit.ListChangedTopicsResponse)

    # AwaitedManifestService
    await_manifest = unary(awaited.AwaitManifestRequest, awaited.AwaitManifestResponse)
    claim_manifest_turn = stream(
        awaited.ClaimManifestTurnRequest, awaited.ClaimManifestTurnResponse
    )
    end_manifest_turn = unary(awaited.EndManifestTurnRequest, awaited.EndManifestTurnResponse)

    # ClusterMetadataService
    allocate_broker_id = unary(cluster.AllocateBrokerIdRequest, cluster.AllocateBrokerIdResponse)
    claim_broker_id = unary(cluster.ClaimBrokerIdRequest, cluster.ClaimBrokerIdResponse)
    register_broker = unary(cluster.RegisterBrokerRequest, cluster.RegisterBrokerResponse)
    heartbeat = unary(cluster.HeartbeatRequest, cluster.HeartbeatResponse)
    unregister_broker = unary(cluster.UnregisterBrokerRequest, cluster.UnregisterBrokerResponse)
    remove_broker = unary(cluster.RemoveBrokerRequest, cluster.RemoveBrokerResponse, retry=False)
    describe_clocks = unary(cluster.DescribeClocksRequest, cluster.DescribeClocksResponse)
    report_clock = unary(cluster.ReportClockRequest, cluster.ReportClockResponse)
    _create_topics = unary(
        cluster.CreateTopicsRequest,
        cluster.CreateTopicsResponse,
        retry=False,
        awaits_connection=True,
    )
    _delete_topics = unary(
        cluster.DeleteTopicsRequest,
        cluster.DeleteTopicsResponse,
        retry=False,
        awaits_connection=True,
    )
    _create_partitions = unary(
        cluster.CreatePartitionsRequest,
        cluster.CreatePartitionsResponse,
        retry=False,
        awaits_connection=True,
    )
    _alter_configs = unary(cluster.AlterConfigsRequest, cluster.AlterConfigsResponse)
    _describe_configs = unary(cluster.DescribeConfigsRequest, cluster.DescribeConfigsResponse)
    alter_partitions = unary(cluster.AlterPartitionsRequest, cluster.AlterPartitionsResponse)
    report_replicas = unary(cluster.ReportReplicasRequest, cluster.ReportReplicasResponse)
    give_up_replicas = unary(
        cluster.GiveUpReplicasRequest, cluster.GiveUpReplicasResponse, retry=False
    )
    _elect_leaders = unary(cluster.ElectLeadersRequest, cluster.ElectLeadersResponse)
    _reassign_partitions = unary(
        cluster.ReassignPartitionsRequest, cluster.ReassignPartitionsResponse
    )
    _watch_cluster_metadata = stream(
        cluster.WatchClusterMetadataRequest, cluster.WatchClusterMetadataResponse
    )
    allocate_producer_ids = unary(
        cluster.AllocateProducerIdsRequest, cluster.AllocateProducerIdsResponse
    )
    commit_offsets = unary(cluster.CommitOffsetsRequest, cluster.CommitOffsetsResponse)
    fetch_offsets = unary(cluster.FetchOffsetsRequest, cluster.FetchOffsetsResponse)
    delete_offsets = unary(cluster.DeleteOffsetsRequest, cluster.DeleteOffsetsResponse)
    list_due_offsets = unary(cluster.ListDueOffsetsRequest, cluster.ListDueOffsetsResponse)
    expire_offsets = unary(cluster.ExpireOffsetsRequest, cluster.ExpireOffsetsResponse)
    list_groups = unary(cluster.ListGroupsRequest, cluster.ListGroupsResponse)

    # ClusterRecoveryService
    describe_recovery = unary(recovery.DescribeRecoveryRequest, recovery.DescribeRecoveryResponse)
    export_manifest = stream(recovery.ExportManifestRequest, recovery.ExportManifestResponse)
    _restore_cluster = upload(recovery.RestoreClusterRequest, recovery.RestoreClusterResponse)
    restore_journal = unary(recovery.RestoreJournalRequest, recovery.RestoreJournalResponse)
    list_read_wal_files = stream(
        recovery.ListReadWalFilesRequest, recovery.ListReadWalFilesResponse
    )
    give_up_late_wal_files = unary(
        recovery.GiveUpLateWalFilesRequest, recovery.GiveUpLateWalFilesResponse
    )
    report_local_logs = unary(recovery.ReportLocalLogsRequest, recovery.ReportLocalLogsResponse)
    report_local_logs_in_parts = upload(
        recovery.ReportLocalLogsInPartsRequest, recovery.ReportLocalLogsInPartsResponse
    )
    find_recorded_partitions = unary(
        recovery.FindRecordedPartitionsRequest, recovery.FindRecordedPartitionsResponse
    )
    append_rebuilt_segments = unary(
        recovery.AppendRebuiltSegmentsRequest, recovery.AppendRebuiltSegmentsResponse
    )
    export_kept_starts = stream(recovery.ExportKeptStartsRequest, recovery.ExportKeptStartsResponse)
    restore_kept_starts = unary(
        recovery.RestoreKeptStartsRequest, recovery.RestoreKeptStartsResponse
    )
    record_trashed_ends = unary(
        recovery.RecordTrashedEndsRequest, recovery.RecordTrashedEndsResponse
    )

    # ConversionService
    report_conversions = upload(
        conversion.ReportConversionsRequest, conversion.ReportConversionsResponse
    )
    list_conversions = stream(conversion.ListConversionsRequest, conversion.ListConversionsResponse)

    # DatabaseService
    describe_database = unary(database.DescribeDatabaseRequest, database.DescribeDatabaseResponse)
    complete_segment_rebuild = unary(
        database.CompleteSegmentRebuildRequest, database.CompleteSegmentRebuildResponse
    )

    # GroupLagService
    summarize_group_lag = unary(
        lag.SummarizeGroupLagRequest, lag.SummarizeGroupLagResponse, retry=False
    )
    list_consumed_topics = unary(
        lag.ListConsumedTopicsRequest, lag.ListConsumedTopicsResponse, retry=False
    )

    # GroupStateService
    list_group_states = unary(groups.ListGroupStatesRequest, groups.ListGroupStatesResponse)
    get_group_state = unary(groups.GetGroupStateRequest, groups.GetGroupStateResponse)
    put_group_state = unary(groups.PutGroupStateRequest, groups.PutGroupStateResponse)
    list_share_states = unary(groups.ListShareStatesRequest, groups.ListShareStatesResponse)
    reset_share_states = unary(groups.ResetShareStatesRequest, groups.ResetShareStatesResponse)
    claim_share_state = unary(groups.ClaimShareStateRequest, groups.ClaimShareStateResponse)
    write_share_state = unary(groups.WriteShareStateRequest, groups.WriteShareStateResponse)

    # JournalService
    describe_shards = unary(journal.DescribeShardsRequest, journal.DescribeShardsResponse)
    claim_shards = unary(journal.ClaimShardsRequest, journal.ClaimShardsResponse)
    release_shard = unary(journal.ReleaseShardRequest, journal.ReleaseShardResponse)
    append_round = unary(journal.AppendRoundRequest, journal.AppendRoundResponse)
    sync_journal_head = unary(journal.SyncJournalHeadRequest, journal.SyncJournalHeadResponse)
    require_round = unary(journal.RequireRoundRequest, journal.RequireRoundResponse, retry=False)
    list_rounds = stream(journal.ListRoundsRequest, journal.ListRoundsResponse)
    list_coordinated_logs = stream(
        journal.ListCoordinatedLogsRequest, journal.ListCoordinatedLogsResponse
    )
    get_chunks = unary(journal.GetChunksRequest, journal.GetChunksResponse)
    put_checkpoint = upload(journal.PutCheckpointRequest, journal.PutCheckpointResponse)
    describe_epoch_use = unary(journal.DescribeEpochUseRequest, journal.DescribeEpochUseResponse)

    # KafkaClusterService
    report_kafka_broker = unary(kafka.ReportKafkaBrokerRequest, kafka.ReportKafkaBrokerResponse)
    report_kafka_broker_unchanged = unary(
        kafka.ReportKafkaBrokerUnchangedRequest, kafka.ReportKafkaBrokerUnchangedResponse
    )
    claim_kafka_topics = unary(kafka.ClaimKafkaTopicsRequest, kafka.ClaimKafkaTopicsResponse)
    record_empty_transaction_indexes = unary(
        kafka.RecordEmptyTransactionIndexesRequest, kafka.RecordEmptyTransactionIndexesResponse
    )
    list_kafka_brokers = stream(kafka.ListKafkaBrokersRequest, kafka.ListKafkaBrokersResponse)
    list_kafka_topics = stream(kafka.ListKafkaTopicsRequest, kafka.ListKafkaTopicsResponse)
    forget_kafka_brokers = unary(
        kafka.ForgetKafkaBrokersRequest, kafka.ForgetKafkaBrokersResponse, retry=False
    )

    # LinkService
    put_link = unary(links.PutLinkRequest, links.PutLinkResponse)
    list_links = stream(links.ListLinksRequest, links.ListLinksResponse)
    delete_link = unary(links.DeleteLinkRequest, links.DeleteLinkResponse, retry=False)
    promote_link = unary(links.PromoteLinkRequest, links.PromoteLinkResponse)
    record_fences = unary(links.RecordFencesRequest, links.RecordFencesResponse)
    list_copied_offsets = stream(links.ListCopiedOffsetsRequest, links.ListCopiedOffsetsResponse)
    claim_links = unary(links.ClaimLinksRequest, links.ClaimLinksResponse)
    sync_link = unary(links.SyncLinkRequest, links.SyncLinkResponse)
    follow_topics = unary(links.FollowTopicsRequest, links.FollowTopicsResponse)
    extend_linked_log = unary(links.ExtendLinkedLogRequest, links.ExtendLinkedLogResponse)
    finish_linked_segments = unary(
        links.FinishLinkedSegmentsRequest, links.FinishLinkedSegmentsResponse
    )
    read_client_settings = unary(links.ReadClientSettingsRequest, links.ReadClientSettingsResponse)
    copy_group_offsets = unary(links.CopyGroupOffsetsRequest, links.CopyGroupOffsetsResponse)
    copy_access = unary(links.CopyAccessRequest, links.CopyAccessResponse)
    count_expiring_offsets = unary(
        links.CountExpiringOffsetsRequest, links.CountExpiringOffsetsResponse
    )
    seal_linked_topics = unary(
        links.SealLinkedTopicsRequest, links.SealLinkedTopicsResponse, retry=False
    )
    open_linked_topics = unary(links.OpenLinkedTopicsRequest, links.OpenLinkedTopicsResponse)

    # MetadataTopicService
    describe_metadata_topic = unary(
        topic.DescribeMetadataTopicRequest, topic.DescribeMetadataTopicResponse
    )
    create_metadata_topic = unary(
        topic.CreateMetadataTopicRequest, topic.CreateMetadataTopicResponse
    )
    activate_metadata_topic = unary(
        topic.ActivateMetadataTopicRequest, topic.ActivateMetadataTopicResponse
    )
    get_partition_deletion = unary(
        topic.GetPartitionDeletionRequest, topic.GetPartitionDeletionResponse
    )
    begin_metadata_export = unary(
        topic.BeginMetadataExportRequest, topic.BeginMetadataExportResponse
    )
    list_cluster_partitions = stream(
        topic.ListClusterPartitionsRequest, topic.ListClusterPartitionsResponse
    )
    replace_partition_metadata = unary(
        topic.ReplacePartitionMetadataRequest, topic.ReplacePartitionMetadataResponse
    )
    set_metadata_topic_state = unary(
        topic.SetMetadataTopicStateRequest, topic.SetMetadataTopicStateResponse
    )

    # ReplicaSourceService
    list_source_topics = stream(replica.ListSourceTopicsRequest, replica.ListSourceTopicsResponse)
    describe_source_ranges = unary(
        replica.DescribeSourceRangesRequest, replica.DescribeSourceRangesResponse
    )
    list_source_changes = unary(replica.ListSourceChangesRequest, replica.ListSourceChangesResponse)
    describe_source_ends = unary(
        replica.DescribeSourceEndsRequest, replica.DescribeSourceEndsResponse
    )

    # ReadReplicaService
    bind_read_replica = unary(replica.BindReadReplicaRequest, replica.BindReadReplicaResponse)
    alter_replica_topics = unary(
        replica.AlterReplicaTopicsRequest, replica.AlterReplicaTopicsResponse
    )
    report_read_replica = unary(replica.ReportReadReplicaRequest, replica.ReportReadReplicaResponse)
    describe_read_replica = unary(
        replica.DescribeReadReplicaRequest, replica.DescribeReadReplicaResponse
    )

    # RemoteLogMetadataService
    add_remote_log_segment_metadata = unary(
        segments.AddRemoteLogSegmentMetadataRequest, segments.AddRemoteLogSegmentMetadataResponse
    )
    update_remote_log_segment_metadata = unary(
        segments.UpdateRemoteLogSegmentMetadataRequest,
        segments.UpdateRemoteLogSegmentMetadataResponse,
    )
    record_segment_deletions = unary(
        segments.RecordSegmentDeletionsRequest, segments.RecordSegmentDeletionsResponse
    )
    record_segment_changes = unary(
        segments.RecordSegmentChangesRequest, segments.RecordSegmentChangesResponse
    )
    get_remote_log_segment_metadata = unary(
        segments.GetRemoteLogSegmentMetadataRequest, segments.GetRemoteLogSegmentMetadataResponse
    )
    get_highest_offset_for_epoch = unary(
        segments.GetHighestOffsetForEpochRequest, segments.GetHighestOffsetForEpochResponse
    )
    put_remote_partition_delete_metadata = unary(
        segments.PutRemotePartitionDeleteMetadataRequest,
        segments.PutRemotePartitionDeleteMetadataResponse,
    )
    list_partition_deletions = stream(
        segments.ListPartitionDeletionsRequest, segments.ListPartitionDeletionsResponse
    )
    list_remote_log_segments = stream(
        segments.ListRemoteLogSegmentsRequest, segments.ListRemoteLogSegmentsResponse
    )
    get_remote_log_size = unary(segments.GetRemoteLogSizeRequest, segments.GetRemoteLogSizeResponse)
    get_next_segment_with_txn_index = unary(
        segments.GetNextSegmentWithTxnIndexRequest, segments.GetNextSegmentWithTxnIndexResponse
    )
    get_segment_run = unary(segments.GetSegmentRunRequest, segments.GetSegmentRunResponse)
    find_segment_for_timestamp = unary(
        segments.FindSegmentForTimestampRequest, segments.FindSegmentForTimestampResponse
    )
    on_partition_leadership_changes = unary(
        segments.OnPartitionLeadershipChangesRequest, segments.OnPartitionLeadershipChangesResponse
    )
    on_stop_partitions = unary(segments.OnStopPartitionsRequest, segments.OnStopPartitionsResponse)
    is_ready = unary(segments.IsReadyRequest, segments.IsReadyResponse)
    get_earliest_log_offset = unary(
        segments.GetEarliestLogOffsetRequest, segments.GetEarliestLogOffsetResponse
    )
    update_earliest_log_offset = unary(
        segments.UpdateEarliestLogOffsetRequest, segments.UpdateEarliestLogOffsetResponse
    )
    list_retention_candidates = unary(
        segments.ListRetentionCandidatesRequest, segments.ListRetentionCandidatesResponse
    )
    summarize_partitions = unary(
        segments.SummarizePartitionsRequest, segments.SummarizePartitionsResponse
    )
    watch_partition = stream(segments.WatchPartitionRequest, segments.WatchPartitionResponse)
    get_segment_history = unary(
        segments.GetSegmentHistoryRequest, segments.GetSegmentHistoryResponse
    )
    list_remote_log_segments_at = stream(
        segments.ListRemoteLogSegmentsAtRequest, segments.ListRemoteLogSegmentsAtResponse
    )
    update_task_pauses = unary(segments.UpdateTaskPausesRequest, segments.UpdateTaskPausesResponse)
    list_task_pauses = stream(segments.ListTaskPausesRequest, segments.ListTaskPausesResponse)

    # RemoteStoreService
    get_store_binding = unary(store.GetStoreBindingRequest, store.GetStoreBindingResponse)
    put_store_binding = unary(store.PutStoreBindingRequest, store.PutStoreBindingResponse)
    describe_owner = unary(store.DescribeOwnerRequest, store.DescribeOwnerResponse)
    sample_segments = unary(store.SampleSegmentsRequest, store.SampleSegmentsResponse)
    list_stalled_deletions = stream(
        store.ListStalledDeletionsRequest, store.ListStalledDeletionsResponse
    )
    list_remote_partitions = stream(
        store.ListRemotePartitionsRequest, store.ListRemotePartitionsResponse
    )
    list_remote_usage = stream(store.ListRemoteUsageRequest, store.ListRemoteUsageResponse)
    admit_new_cluster = unary(store.AdmitNewClusterRequest, store.AdmitNewClusterResponse)

    # RosterService
    report_process = unary(roster.ReportProcessRequest, roster.ReportProcessResponse)
    describe_roster = unary(roster.DescribeRosterRequest, roster.DescribeRosterResponse)
    forget_replica = unary(roster.ForgetReplicaRequest, roster.ForgetReplicaResponse, retry=False)

    # SegmentReplacementService
    get_replacement_obstacle = unary(
        replacement.GetReplacementObstacleRequest, replacement.GetReplacementObstacleResponse
    )
    begin_replacement = unary(
        replacement.BeginReplacementRequest, replacement.BeginReplacementResponse
    )
    commit_replacement = unary(
        replacement.CommitReplacementRequest, replacement.CommitReplacementResponse
    )

    # TransactionService
    acquire_transaction = unary(
        transactions.AcquireTransactionRequest, transactions.AcquireTransactionResponse
    )
    get_transaction = unary(transactions.GetTransactionRequest, transactions.GetTransactionResponse)
    put_transaction = unary(transactions.PutTransactionRequest, transactions.PutTransactionResponse)
    list_transactions = stream(
        transactions.ListTransactionsRequest, transactions.ListTransactionsResponse
    )
    expire_transactions = unary(
        transactions.ExpireTransactionsRequest, transactions.ExpireTransactionsResponse
    )
    stage_offsets = unary(transactions.StageOffsetsRequest, transactions.StageOffsetsResponse)
    list_pending_offsets = unary(
        transactions.ListPendingOffsetsRequest, transactions.ListPendingOffsetsResponse
    )

    # TrashService
    describe_trash = unary(trash.DescribeTrashRequest, trash.DescribeTrashResponse)
    get_disposals = unary(trash.GetDisposalsRequest, trash.GetDisposalsResponse)
    list_trashed_topics = stream(trash.ListTrashedTopicsRequest, trash.ListTrashedTopicsResponse)
    get_topic_fates = unary(trash.GetTopicFatesRequest, trash.GetTopicFatesResponse)
    release_deleted_topics = unary(
        trash.ReleaseDeletedTopicsRequest, trash.ReleaseDeletedTopicsResponse
    )
    get_kept_start = unary(trash.GetKeptStartRequest, trash.GetKeptStartResponse)
    list_kept_records = stream(trash.ListKeptRecordsRequest, trash.ListKeptRecordsResponse)
    raise_kept_starts = unary(trash.RaiseKeptStartsRequest, trash.RaiseKeptStartsResponse)
    record_restored_segments = unary(
        trash.RecordRestoredSegmentsRequest, trash.RecordRestoredSegmentsResponse
    )
    count_arrivals = unary(trash.CountArrivalsRequest, trash.CountArrivalsResponse)
    submit_trash_request = unary(trash.SubmitTrashRequestRequest, trash.SubmitTrashRequestResponse)
    list_trash_requests = stream(trash.ListTrashRequestsRequest, trash.ListTrashRequestsResponse)
    update_trash_request = unary(trash.UpdateTrashRequestRequest, trash.UpdateTrashRequestResponse)

    # WalMetadataService
    add_wal_file = unary(wal.AddWalFileRequest, wal.AddWalFileResponse)
    describe_wal = unary(wal.DescribeWalRequest, wal.DescribeWalResponse)
    list_wal_files = stream(wal.ListWalFilesRequest, wal.ListWalFilesResponse)
    list_wal_pins = stream(wal.ListWalPinsRequest, wal.ListWalPinsResponse)
    apply_wal_report = unary(wal.ApplyWalReportRequest, wal.ApplyWalReportResponse)
    release_wal_topic = unary(wal.ReleaseWalTopicRequest, wal.ReleaseWalTopicResponse)
    remove_wal_files = unary(wal.RemoveWalFilesRequest, wal.RemoveWalFilesResponse)
    list_journal_pins = stream(wal.ListJournalPinsRequest, wal.ListJournalPinsResponse)
    list_journal_files = stream(wal.ListJournalFilesRequest, wal.ListJournalFilesResponse)
    describe_coordinators = unary(wal.DescribeCoordinatorsRequest, wal.DescribeCoordinatorsResponse)

    # WriteBatchService
    write_batch = unary(batch.WriteBatchRequest, batch.WriteBatchResponse)
