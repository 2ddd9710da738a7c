"""The typed client of the metadata service."""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import access_control_service_pb2 as access_pb
from aquifer.metadata.v1 import audit_service_pb2 as audit_pb
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery_pb
from aquifer.metadata.v1 import conversion_service_pb2 as conversion_pb
from aquifer.metadata.v1 import database_service_pb2 as database_pb
from aquifer.metadata.v1 import group_state_service_pb2 as group_state_pb
from aquifer.metadata.v1 import journal_service_pb2 as journal_pb
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb
from aquifer.metadata.v1 import link_service_pb2 as link_pb
from aquifer.metadata.v1 import metadata_topic_service_pb2 as topic_pb
from aquifer.metadata.v1 import read_replica_service_pb2 as read_replica_pb
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as segments_pb
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb
from aquifer.metadata.v1 import roster_service_pb2 as roster_pb
from aquifer.metadata.v1 import trash_service_pb2 as trash_pb
from aquifer.metadata.v1 import wal_metadata_service_pb2 as wal_pb
from aquifer.metadata.v1.access_control_service_pb2_grpc import AccessControlServiceStub
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer.metadata.v1.awaited_manifest_service_pb2 import AwaitManifestRequest
from aquifer.metadata.v1.awaited_manifest_service_pb2_grpc import AwaitedManifestServiceStub
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.metadata.v1.conversion_service_pb2_grpc import ConversionServiceStub
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer.metadata.v1.group_state_service_pb2_grpc import GroupStateServiceStub
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceStub
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.link_service_pb2_grpc import LinkServiceStub
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import MetadataTopicServiceStub
from aquifer.metadata.v1.read_replica_service_pb2_grpc import ReadReplicaServiceStub
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.metadata.v1.roster_service_pb2_grpc import RosterServiceStub
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.capabilities.task_pauses import TaskPause
from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE, READ_REPLICA_OF
from aquifer_core.errors import AquiferError, InvalidRequestError, UnavailableError
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.journal.store import Shards
from aquifer_core.metadata_manager import SegmentEvent
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.client.calls import call_unary, call_upload, with_token
from aquifer_rpc.cluster_parts import watch_request, whole_changes
from aquifer_rpc.convert.cluster import (
    config_change_to_pb,
    new_topic_to_pb,
    partition_result_from_pb,
    topic_from_pb,
    topic_result_from_pb,
    update_from_pb,
)
from aquifer_rpc.convert.health import gap_to_pb
from aquifer_rpc.convert.journal import shards_from_pb
from aquifer_rpc.kafka_reports import ReportedBroker

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer

Snapshot = topology.ClusterUpdate
"""The brokers, topics and dynamic configs of a cluster at one moment."""
_GAPS_PER_REQUEST: Final = 10_000
_COUNTING_S: Final = 600.0
IN_TRASH: Final = "@trash:"
"""Joins the name and the id of a hidden topic, where it must differ from the topic that has the name now."""


class Metadata(Peer):
    """The RPCs that the command uses. `protos/aquifer/metadata` documents them.

    Attributes:
        refuses_read_replica: The command is about stored data, of which a read replica has none.
    """

    refuses_read_replica = False
    _converted_topics: Mapping[bytes, topology.TopicInfo] = {}

    def _bind(self) -> None:  # noqa: PLR0915 - a table
        access = AccessControlServiceStub(self.channel)
        self.describe_access_control = Unary(
            self, access.DescribeAccessControl, access_pb.DescribeAccessControlRequest
        )
        self.confirm_access_control = Unary(
            self, access.ConfirmAccessControl, access_pb.ConfirmAccessControlRequest
        )

        audit = AuditServiceStub(self.channel)
        self.list_stored_offsets = Stream(
            self, audit.ListStoredOffsets, audit_pb.ListStoredOffsetsRequest
        )
        self.list_future_segments = Unary(
            self, audit.ListFutureSegments, audit_pb.ListFutureSegmentsRequest
        )
        self.list_early_deletions = Unary(
            self, audit.ListEarlyDeletions, audit_pb.ListEarlyDeletionsRequest
        )
        self._accept_gaps = Unary(self, audit.AcceptGaps, audit_pb.AcceptGapsRequest)
        self.revise_gaps = Unary(self, audit.ReviseGaps, audit_pb.ReviseGapsRequest)

        stub = ClusterMetadataServiceStub(self.channel)
        self.remove_broker = Unary(self, stub.RemoveBroker, pb.RemoveBrokerRequest, once=True)
        self.give_up_replicas = Unary(
            self, stub.GiveUpReplicas, pb.GiveUpReplicasRequest, once=True
        )
        self.describe_clocks = Unary(self, stub.DescribeClocks, pb.DescribeClocksRequest)
        self._create_topics = Unary(self, stub.CreateTopics, pb.CreateTopicsRequest, once=True)
        self._delete_topics = Unary(self, stub.DeleteTopics, pb.DeleteTopicsRequest, once=True)
        self._create_partitions = Unary(
            self, stub.CreatePartitions, pb.CreatePartitionsRequest, once=True
        )
        self._alter_configs = Unary(self, stub.AlterConfigs, pb.AlterConfigsRequest)
        self._describe_configs = Unary(self, stub.DescribeConfigs, pb.DescribeConfigsRequest)
        self._elect_leaders = Unary(self, stub.ElectLeaders, pb.ElectLeadersRequest)
        self._reassign_partitions = Unary(
            self, stub.ReassignPartitions, pb.ReassignPartitionsRequest
        )
        self.fetch_offsets = Unary(self, stub.FetchOffsets, pb.FetchOffsetsRequest)
        self.list_groups = Unary(self, stub.ListGroups, pb.ListGroupsRequest)

        recovery = ClusterRecoveryServiceStub(self.channel)
        self.record_trashed_ends = Unary(
            self, recovery.RecordTrashedEnds, recovery_pb.RecordTrashedEndsRequest
        )
        self.restore_kept_starts = Unary(
            self, recovery.RestoreKeptStarts, recovery_pb.RestoreKeptStartsRequest
        )
        self.describe_recovery = Unary(
            self, recovery.DescribeRecovery, recovery_pb.DescribeRecoveryRequest
        )
        self.await_manifest = Unary(
            self, AwaitedManifestServiceStub(self.channel).AwaitManifest, AwaitManifestRequest
        )
        self.find_recorded_partitions = Unary(
            self, recovery.FindRecordedPartitions, recovery_pb.FindRecordedPartitionsRequest
        )
        self.append_rebuilt_segments = Unary(
            self, recovery.AppendRebuiltSegments, recovery_pb.AppendRebuiltSegmentsRequest
        )
        self.give_up_late_wal_files = Unary(
            self, recovery.GiveUpLateWalFiles, recovery_pb.GiveUpLateWalFilesRequest
        )
        self.restore_journal = Unary(
            self, recovery.RestoreJournal, recovery_pb.RestoreJournalRequest
        )

        self.describe_read_replica = Unary(
            self,
            ReadReplicaServiceStub(self.channel).DescribeReadReplica,
            read_replica_pb.DescribeReadReplicaRequest,
        )

        conversion = ConversionServiceStub(self.channel)
        self.list_conversions = Stream(
            self, conversion.ListConversions, conversion_pb.ListConversionsRequest
        )

        roster = RosterServiceStub(self.channel)
        self.describe_roster = Unary(self, roster.DescribeRoster, roster_pb.DescribeRosterRequest)
        self.forget_replica = Unary(
            self, roster.ForgetReplica, roster_pb.ForgetReplicaRequest, once=True
        )

        database = DatabaseServiceStub(self.channel)
        self.describe_database = Unary(
            self, database.DescribeDatabase, database_pb.DescribeDatabaseRequest
        )
        self.complete_segment_rebuild = Unary(
            self, database.CompleteSegmentRebuild, database_pb.CompleteSegmentRebuildRequest
        )

        group_state = GroupStateServiceStub(self.channel)
        self.list_group_states = Unary(
            self, group_state.ListGroupStates, group_state_pb.ListGroupStatesRequest
        )
        self.list_share_states = Unary(
            self, group_state.ListShareStates, group_state_pb.ListShareStatesRequest
        )

        journal = JournalServiceStub(self.channel)
        self.describe_shards = Unary(self, journal.DescribeShards, journal_pb.DescribeShardsRequest)

        kafka = KafkaClusterServiceStub(self.channel)
        self.list_kafka_brokers = Stream(
            self, kafka.ListKafkaBrokers, kafka_pb.ListKafkaBrokersRequest
        )
        self.list_kafka_topics = Stream(
            self, kafka.ListKafkaTopics, kafka_pb.ListKafkaTopicsRequest
        )
        self.forget_kafka_brokers = Unary(
            self, kafka.ForgetKafkaBrokers, kafka_pb.ForgetKafkaBrokersRequest, once=True
        )

        links = LinkServiceStub(self.channel)
        self.put_link = Unary(self, links.PutLink, link_pb.PutLinkRequest)
        self.list_links = Stream(self, links.ListLinks, link_pb.ListLinksRequest)
        self.delete_link = Unary(self, links.DeleteLink, link_pb.DeleteLinkRequest, once=True)
        self.record_fences = Unary(self, links.RecordFences, link_pb.RecordFencesRequest)
        self.list_copied_offsets = Stream(
            self, links.ListCopiedOffsets, link_pb.ListCopiedOffsetsRequest
        )
        self.promote_link = Unary(self, links.PromoteLink, link_pb.PromoteLinkRequest)

        topic = MetadataTopicServiceStub(self.channel)
        self.describe_metadata_topic = Unary(
            self, topic.DescribeMetadataTopic, topic_pb.DescribeMetadataTopicRequest
        )
        self.begin_metadata_export = Unary(
            self, topic.BeginMetadataExport, topic_pb.BeginMetadataExportRequest
        )
        self.list_cluster_partitions = Stream(
            self, topic.ListClusterPartitions, topic_pb.ListClusterPartitionsRequest
        )
        self.replace_partition_metadata = Unary(
            self, topic.ReplacePartitionMetadata, topic_pb.ReplacePartitionMetadataRequest
        )
        self.set_metadata_topic_state = Unary(
            self, topic.SetMetadataTopicState, topic_pb.SetMetadataTopicStateRequest
        )

        segments = RemoteLogMetadataServiceStub(self.channel)
        self.add_remote_log_segment_metadata = Unary(
            self,
            segments.AddRemoteLogSegmentMetadata,
            segments_pb.AddRemoteLogSegmentMetadataRequest,
        )
        self.update_remote_log_segment_metadata = Unary(
            self,
            segments.UpdateRemoteLogSegmentMetadata,
            segments_pb.UpdateRemoteLogSegmentMetadataRequest,
        )
        self.get_highest_offset_for_epoch = Unary(
            self, segments.GetHighestOffsetForEpoch, segments_pb.GetHighestOffsetForEpochRequest
        )
        self.list_remote_log_segments = Stream(
            self, segments.ListRemoteLogSegments, segments_pb.ListRemoteLogSegmentsRequest
        )
        self.summarize_partitions = Unary(
            self, segments.SummarizePartitions, segments_pb.SummarizePartitionsRequest
        )
        self.get_segment_history = Unary(
            self, segments.GetSegmentHistory, segments_pb.GetSegmentHistoryRequest
        )
        self.list_remote_log_segments_at = Stream(
            self, segments.ListRemoteLogSegmentsAt, segments_pb.ListRemoteLogSegmentsAtRequest
        )
        self.list_task_pauses = Stream(
            self, segments.ListTaskPauses, segments_pb.ListTaskPausesRequest
        )

        store = RemoteStoreServiceStub(self.channel)
        self.get_store_binding = Unary(self, store.GetStoreBinding, store_pb.GetStoreBindingRequest)
        self.put_store_binding = Unary(self, store.PutStoreBinding, store_pb.PutStoreBindingRequest)
        self.describe_owner = Unary(self, store.DescribeOwner, store_pb.DescribeOwnerRequest)
        self.sample_segments = Unary(self, store.SampleSegments, store_pb.SampleSegmentsRequest)
        self.list_remote_partitions = Stream(
            self, store.ListRemotePartitions, store_pb.ListRemotePartitionsRequest
        )
        self.list_remote_usage = Stream(
            self, store.ListRemoteUsage, store_pb.ListRemoteUsageRequest
        )
        self.admit_new_cluster = Unary(self, store.AdmitNewCluster, store_pb.AdmitNewClusterRequest)

        trash = TrashServiceStub(self.channel)
        self.describe_trash = Unary(self, trash.DescribeTrash, trash_pb.DescribeTrashRequest)
        self.list_kept_records = Stream(
            self, trash.ListKeptRecords, trash_pb.ListKeptRecordsRequest
        )
        self.list_trashed_topics = Stream(
            self, trash.ListTrashedTopics, trash_pb.ListTrashedTopicsRequest
        )
        self.release_deleted_topics = Unary(
            self, trash.ReleaseDeletedTopics, trash_pb.ReleaseDeletedTopicsRequest
        )
        self.count_arrivals = Unary(self, trash.CountArrivals, trash_pb.CountArrivalsRequest)
        self.submit_trash_request = Unary(
            self, trash.SubmitTrashRequest, trash_pb.SubmitTrashRequestRequest
        )
        self.list_trash_requests = Stream(
            self, trash.ListTrashRequests, trash_pb.ListTrashRequestsRequest
        )

        wal = WalMetadataServiceStub(self.channel)
        self.describe_wal = Unary(self, wal.DescribeWal, wal_pb.DescribeWalRequest)
        self.list_wal_files = Stream(self, wal.ListWalFiles, wal_pb.ListWalFilesRequest)
        self.list_wal_pins = Stream(self, wal.ListWalPins, wal_pb.ListWalPinsRequest)
        self.release_wal_topic = Unary(self, wal.ReleaseWalTopic, wal_pb.ReleaseWalTopicRequest)
        self.list_journal_pins = Stream(self, wal.ListJournalPins, wal_pb.ListJournalPinsRequest)
        self.list_journal_files = Stream(self, wal.ListJournalFiles, wal_pb.ListJournalFilesRequest)
        self.describe_coordinators = Unary(
            self, wal.DescribeCoordinators, wal_pb.DescribeCoordinatorsRequest
        )

    async def snapshot(self, *, allow_read_replica: bool = False) -> Snapshot:
        """Reads the state of the cluster.

        Raises:
            InvalidRequestError: it is a read replica, `refuses_read_replica` is set, and the caller does not allow one.
        """
        watch = ClusterMetadataServiceStub(self.channel).WatchClusterMetadata
        async with aclosing(
            whole_changes(self.read(watch, watch_request(with_hidden=True)))
        ) as changes:
            async for change in changes:
                if change.HasField("snapshot"):
                    snapshot = self._convert_snapshot(change)
                    is_refused = self.refuses_read_replica and not allow_read_replica
                    if is_refused and _is_read_replica(snapshot):
                        raise InvalidRequestError(
                            "this cluster is a read replica, which stores nothing and follows its source;"
                            " give --metadata of the source, or see `aquifer status`"
                        )
                    return snapshot
        raise self.located(UnavailableError("the watch ended before the snapshot"))

    def _convert_snapshot(self, change: pb.WatchClusterMetadataResponse) -> Snapshot:
        """Converts only the topics that changed since the last snapshot, because 100,000 partitions take a second."""
        topics = {}
        for message in change.snapshot.topics:
            encoded = message.SerializeToString(deterministic=True)
            topics[encoded] = self._converted_topics.get(encoded) or topic_from_pb(message)
        self._converted_topics = topics
        change.snapshot.ClearField("topics")
        return update_from_pb(change).with_hosted(topics.values())

    async def create_topic(
        self, new: topology.NewTopic, topic_id: str | None, *, validate_only: bool = False
    ) -> topology.TopicResult:
        """Creates a topic. `topic_id` is an id to reuse, as the user typed it; the service checks it."""
        message = new_topic_to_pb(new)
        if topic_id is not None:
            message.topic_id = topic_id
        response = await self._create_topics(topics=[message], validate_only=validate_only)
        return topic_result_from_pb(response.results[0])

    async def delete_topics(
        self, names: Sequence[str] = (), topic_ids: Sequence[str] = ()
    ) -> list[topology.TopicResult]:
        """Deletes topics, and returns one result for each."""
        response = await self._delete_topics(names=names, topic_ids=topic_ids)
        return list(map(topic_result_from_pb, response.results))

    async def add_partitions(
        self, name: str, total: int, *, validate_only: bool
    ) -> topology.TopicResult:
        """Grows a topic to `total` partitions."""
        topics = [pb.NewPartitions(name=name, total_count=total)]
        response = await self._create_partitions(topics=topics, validate_only=validate_only)
        return topic_result_from_pb(response.results[0])

    async def alter_topic_configs(
        self, name: str, changes: Iterable[topology.ConfigChange], *, validate_only: bool = False
    ) -> tuple[dict[str, str], int]:
        """Returns the topic's explicit configs after the changes, and how many more the response had no room for."""
        response = await self._alter_configs(
            resource_type=pb.CONFIG_RESOURCE_TYPE_TOPIC,
            resource_name=name,
            changes=map(config_change_to_pb, changes),
            validate_only=validate_only,
        )
        return dict(response.configs), response.omitted_configs

    async def set_broker_config(self, name: str, key: str, value: str | None) -> None:
        """Sets a dynamic config of a broker, or of all if `name` is empty. None deletes it."""
        operation = pb.CONFIG_OPERATION_DELETE if value is None else pb.CONFIG_OPERATION_SET
        changes = [pb.ConfigChange(key=key, value=value, operation=operation)]
        await self._alter_configs(
            resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER, resource_name=name, changes=changes
        )

    async def topic_defaults(self, broker_id: int) -> dict[str, str] | None:
        """Returns the topic defaults in a broker's file; None if its registration has none."""
        response = await self._describe_configs(
            resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER,
            resource_name=str(broker_id),
            accepts_omissions=True,
        )
        defaults = dict(response.topic_defaults.configs)
        return defaults if response.HasField("topic_defaults") else None

    async def reassign(
        self, targets: Mapping[topology.TopicPartition, Sequence[int]]
    ) -> list[topology.PartitionResult]:
        """Starts reassignments, and returns one result for each. An empty target cancels one."""
        moves = []
        for name, replicas in targets.items():
            topic, _, hidden_topic_id = name.topic.partition(IN_TRASH)
            moves.append(
                pb.PartitionReassignment(
                    topic=topic,
                    partition=name.partition,
                    replicas=replicas,
                    hidden_topic_id=hidden_topic_id,
                )
            )
        response = await self._reassign_partitions(reassignments=moves, per_partition=True)
        return list(map(partition_result_from_pb, response.results))

    async def elect_preferred_leaders(self, partitions: Iterable[topology.TopicPartition]) -> int:
        """Returns the number of partitions whose leader has changed."""
        names = [pb.TopicPartition(topic=key.topic, partition=key.partition) for key in partitions]
        response = await self._elect_leaders(partitions=names, per_partition=True)
        return sum(result.changed for result in response.results)

    async def accept_gaps(
        self, topic_id: str, gaps: Sequence[Gap], moved_partitions: Sequence[int] = ()
    ) -> None:
        """Lets consumers skip lost offsets, after accepting the moved bounds of `moved_partitions`."""
        if moved_partitions:
            await self._accept_gaps(topic_id=topic_id, moved_partitions=moved_partitions)
        for start in range(0, len(gaps), _GAPS_PER_REQUEST):
            page = gaps[start : start + _GAPS_PER_REQUEST]
            await self._accept_gaps(topic_id=topic_id, gaps=map(gap_to_pb, page))

    async def segments(
        self, partition: TopicIdPartition, at_ms: int | None = None, segment_id: str | None = None
    ) -> list[RemoteLogSegmentMetadata]:
        """Lists a partition's segments in any state by start offset, now or at a past time; all, or the one with an id.

        Raises:
            OffsetOutOfRangeError: the history does not reach back to `at_ms`.
        """
        where = convert.tip_to_pb(partition)
        listing = (
            self.list_remote_log_segments.open(topic_id_partition=where)
            if at_ms is None
            else self.list_remote_log_segments_at.open(topic_id_partition=where, timestamp_ms=at_ms)
        )
        async with listing as pages:
            return [
                convert.segment_metadata_from_pb(message)
                async for page in pages
                for message in page.segments
                if segment_id in (None, message.segment_id.id)
            ]

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        """Lists a segment's state changes, oldest first. They outlast its deletion."""
        response = await self.get_segment_history(segment_id=convert.segment_id_to_pb(segment_id))
        return [convert.segment_event_from_pb(event, segment_id) for event in response.events]

    async def remote_partitions(self, topic: str) -> dict[TopicIdPartition, bool]:
        """Lists the tiered partitions of all clusters under a topic name (empty: any), with whether
        each has segments.
        """
        rows = await self.list_remote_partitions(topic=topic)
        return {convert.tip_from_pb(row.partition): row.has_segments for row in rows}

    async def kafka_reports(self) -> list[ReportedBroker]:
        """Lists the last report of every broker of Apache Kafka."""
        return await self.list_kafka_brokers()

    async def kafka_topics(
        self, name: str = "", *, counts: bool = False
    ) -> list[kafka_pb.KafkaTopic]:
        """Lists the topics with a name (empty: any) that have segments and are not the broker nodes'."""
        call = self.list_kafka_topics.within(_COUNTING_S if counts else None)
        pages = await call(topic=name, with_counts=counts)
        return [topic for page in pages for topic in page.topics]

    async def pauses(self) -> list[TaskPause]:
        """Lists the stored pauses, including those of deleted topics."""
        pages = await self.list_task_pauses()
        return [convert.task_pause_from_pb(pause) for page in pages for pause in page.pauses]

    async def shards(self) -> Shards:
        """Describes the journal's shards."""
        return shards_from_pb((await self.describe_shards()).shards)

    async def restore_cluster(
        self,
        options: recovery_pb.RestoreClusterRequest,
        parts: Iterable[recovery_pb.RestoreClusterRequest],
        timeout_s: float,
    ) -> recovery_pb.RestoreClusterResponse:
        """Uploads the options of a restore, and then the parts of a manifest and the hand-overs."""

        async def requests() -> AsyncIterator[recovery_pb.RestoreClusterRequest]:
            yield options
            for part in parts:
                yield part

        method = ClusterRecoveryServiceStub(self.channel).RestoreCluster
        self.note_call(method, options)
        try:
            response: recovery_pb.RestoreClusterResponse = await call_upload(
                method, requests(), deadline_s=timeout_s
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


def _is_read_replica(snapshot: Snapshot) -> bool:
    return any(READ_REPLICA_FEATURE in broker.features for broker in snapshot.brokers) or any(
        READ_REPLICA_OF in topic.configs for topic in snapshot.topics[:1]
    )
