"""gRPC servicer of ClusterMetadataService: brokers, topics, configs, partitions and group offsets.

The module `stored` has the limits on what a request may store, and their `check` methods raise if a
count is too high. `fit_results` and `fit_configs` trim a response to gRPC's message size. A paged
listing reads one row more than a page (`rows_to_read`), from which `first_page` tells whether more
follow.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, replace

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceServicer
from aquifer_core.bounds import stored
from aquifer_core.cluster_metadata.offset_expiry import OffsetExpiry
from aquifer_core.cluster_metadata.topology import BrokerInfo, TopicPartition
from aquifer_core.config.declared import operator_configs
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.convert import uuid_from_pb
from aquifer_rpc.convert.cluster import (
    broker_from_pb,
    config_change_from_pb,
    coordination_from_pb,
    due_offsets_from_pb,
    due_offsets_to_pb,
    group_offset_from_pb,
    group_offset_to_pb,
    isr_change_from_pb,
    new_partitions_from_pb,
    new_topic_from_pb,
    partition_result_to_pb,
    replica_report_from_pb,
    topic_partitions_from_pb,
    topic_result_to_pb,
)
from aquifer_rpc.group_pages import first_page, rows_to_read

from aquifer_metadata.domain import ports
from aquifer_metadata.domain.cluster import BrokerClaim, ConfigResource, ConfigResourceType
from aquifer_metadata.domain.producer_ids import check_block_size
from aquifer_metadata.domain.trash import HiddenPartition
from aquifer_metadata.servicer.cluster import cluster_requests
from aquifer_metadata.servicer.cluster.cluster_responses import fit_configs, fit_results
from aquifer_metadata.servicer.cluster.cluster_watch_messages import ClusterWatchMessages

_MAX_NAME_LENGTH = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterStores:
    """The service's stores."""

    brokers: ports.BrokerStore
    topics: ports.TopicStore
    configs: ports.ConfigStore
    partitions: ports.PartitionStore
    groups: ports.GroupStore
    producer_ids: ports.ProducerIdStore
    watch: ports.ClusterWatch
    clocks: ports.ClockStore


class ClusterMetadataServicer(ClusterMetadataServiceServicer):
    """Serves the cluster's state from its stores. `level` returns the current cluster level."""

    def __init__(self, stores: ClusterStores, level: Callable[[], int]) -> None:
        self._stores = stores
        self._level = level
        self._watch_messages = ClusterWatchMessages(stores.watch)

    async def AllocateBrokerId(
        self, request: pb.AllocateBrokerIdRequest, context: object
    ) -> pb.AllocateBrokerIdResponse:
        return pb.AllocateBrokerIdResponse(broker_id=await self._stores.brokers.allocate_id())

    async def ClaimBrokerId(
        self, request: pb.ClaimBrokerIdRequest, context: object
    ) -> pb.ClaimBrokerIdResponse:
        """Reserves a broker id for a starting process, and returns for how long."""
        _check_broker_id(request.broker_id)
        uuid_from_pb(request.incarnation, "incarnation")  # Only validates.
        claim = BrokerClaim(
            broker_id=request.broker_id,
            incarnation=request.incarnation,
            lock_id=_valid_name(request.lock_id, "lock_id"),
        )
        return pb.ClaimBrokerIdResponse(lease_ms=await self._stores.brokers.claim(claim))

    async def RegisterBroker(
        self, request: pb.RegisterBrokerRequest, context: object
    ) -> pb.RegisterBrokerResponse:
        cluster_requests.check_registration(request)
        broker = _valid_broker(request.broker)
        if request.HasField("topic_defaults"):
            broker = replace(broker, topic_defaults=dict(request.topic_defaults.configs))
        lease = await self._stores.brokers.register(broker)
        return pb.RegisterBrokerResponse(
            cluster_id=lease.cluster_id,
            broker_epoch=lease.broker_epoch,
            lease_ms=lease.lease_ms,
            cluster_level=self._level(),
        )

    async def Heartbeat(
        self, request: pb.HeartbeatRequest, context: object
    ) -> pb.HeartbeatResponse:
        lease = await self._stores.brokers.heartbeat(request.broker_id, request.broker_epoch)
        return pb.HeartbeatResponse(
            lease_ms=lease.lease_ms, version=lease.version, cluster_level=self._level()
        )

    async def UnregisterBroker(
        self, request: pb.UnregisterBrokerRequest, context: object
    ) -> pb.UnregisterBrokerResponse:
        await self._stores.brokers.unregister(request.broker_id, request.broker_epoch)
        return pb.UnregisterBrokerResponse()

    async def RemoveBroker(
        self, request: pb.RemoveBrokerRequest, context: object
    ) -> pb.RemoveBrokerResponse:
        await self._stores.brokers.remove(request.broker_id)
        return pb.RemoveBrokerResponse()

    async def DescribeClocks(
        self, request: pb.DescribeClocksRequest, context: object
    ) -> pb.DescribeClocksResponse:
        readings = await self._stores.clocks.describe()
        return pb.DescribeClocksResponse(
            database_time_ms=readings.database_time_ms,
            service_time_ms=readings.service_time_ms,
            skews=[
                pb.ClockSkew(process=process, skew_ms=skew_ms)
                for process, skew_ms in sorted(readings.skews_ms.items())
            ],
        )

    async def ReportClock(
        self, request: pb.ReportClockRequest, context: object
    ) -> pb.ReportClockResponse:
        process = _valid_name(request.skew.process, "skew.process")
        await self._stores.clocks.report(process, request.skew.skew_ms)
        return pb.ReportClockResponse()

    async def CreateTopics(
        self, request: pb.CreateTopicsRequest, context: object
    ) -> pb.CreateTopicsResponse:
        cluster_requests.check_assigned(request.topics, self._stores.topics.max_partitions)
        created = await self._stores.topics.create(
            [new_topic_from_pb(topic) for topic in request.topics],
            validate_only=request.validate_only,
        )
        response = pb.CreateTopicsResponse(
            results=[topic_result_to_pb(result) for result in created.results],
            version=created.version,
        )
        return fit_results(response)

    async def DeleteTopics(
        self, request: pb.DeleteTopicsRequest, context: object
    ) -> pb.DeleteTopicsResponse:
        stored.TOPICS_PER_REQUEST.check(len(request.names) + len(request.topic_ids))
        cluster_requests.check_topic_names(request.names)
        deleted = await self._stores.topics.delete(
            request.names, [uuid_from_pb(text, "topic_ids") for text in request.topic_ids]
        )
        response = pb.DeleteTopicsResponse(
            results=[topic_result_to_pb(result) for result in deleted.results],
            version=deleted.version,
        )
        return fit_results(response)

    async def CreatePartitions(
        self, request: pb.CreatePartitionsRequest, context: object
    ) -> pb.CreatePartitionsResponse:
        cluster_requests.check_assigned(request.topics, self._stores.topics.max_partitions)
        cluster_requests.check_topic_names(topic.name for topic in request.topics)
        grown = await self._stores.topics.add_partitions(
            [new_partitions_from_pb(topic) for topic in request.topics],
            validate_only=request.validate_only,
        )
        response = pb.CreatePartitionsResponse(
            results=[topic_result_to_pb(result) for result in grown.results],
            version=grown.version,
        )
        return fit_results(response)

    async def AlterConfigs(
        self, request: pb.AlterConfigsRequest, context: object
    ) -> pb.AlterConfigsResponse:
        stored.CONFIG_CHANGES.check(len(request.changes))
        resource = _config_resource(request.resource_type, request.resource_name)
        configs, version = await self._stores.configs.alter(
            resource,
            [config_change_from_pb(change) for change in request.changes],
            validate_only=request.validate_only,
        )
        return fit_configs(
            pb.AlterConfigsResponse(version=version), _visible_configs(resource, configs)
        )

    async def DescribeConfigs(
        self, request: pb.DescribeConfigsRequest, context: object
    ) -> pb.DescribeConfigsResponse:
        """Returns the explicitly set configs of a topic or a broker, and the related defaults.

        For a registered broker, the defaults are the topic defaults in its file. For the empty
        name, which stands for all brokers, they are the cluster's default partition count and
        replication factor. Configs that do not fit the response are left out only if the caller
        accepts omissions.
        """
        resource = _config_resource(request.resource_type, request.resource_name)
        configs = _visible_configs(resource, await self._stores.configs.describe(resource))
        defaults = await (
            self._stores.configs.topic_defaults(resource)
            if resource.name
            else self._stores.topics.creation_defaults()
        )
        response = pb.DescribeConfigsResponse(
            topic_defaults=None if defaults is None else pb.BrokerConfigs(configs=defaults)
        )
        if request.accepts_omissions:
            return fit_configs(response, configs)
        response.configs.update(configs)
        return response

    async def AlterPartitions(
        self, request: pb.AlterPartitionsRequest, context: object
    ) -> pb.AlterPartitionsResponse:
        cluster_requests.check_isr_changes(request.changes)
        results = await self._stores.partitions.change_isrs(
            [isr_change_from_pb(change) for change in request.changes]
        )
        return fit_results(pb.AlterPartitionsResponse(results=map(partition_result_to_pb, results)))

    async def ReportReplicas(
        self, request: pb.ReportReplicasRequest, context: object
    ) -> pb.ReportReplicasResponse:
        stored.CHANGED_PARTITIONS.check(len(request.reports))
        await self._stores.partitions.report_replicas(
            request.broker_id,
            request.broker_epoch,
            [replica_report_from_pb(report) for report in request.reports],
        )
        return pb.ReportReplicasResponse()

    async def GiveUpReplicas(
        self, request: pb.GiveUpReplicasRequest, context: object
    ) -> pb.GiveUpReplicasResponse:
        """Stops waiting for the logs that a broker lacks, and returns the partitions that waited."""
        stored.CHANGED_PARTITIONS.check(len(request.partitions))
        given_up = await self._stores.partitions.give_up_replicas(
            request.broker_id, uuid_from_pb(request.topic_id, "topic_id"), request.partitions
        )
        return pb.GiveUpReplicasResponse(partitions=given_up)

    async def ElectLeaders(
        self, request: pb.ElectLeadersRequest, context: object
    ) -> pb.ElectLeadersResponse:
        """Holds leader elections. Only with `per_partition` does the response have each result."""
        cluster_requests.check_named(request.partitions)
        results, version = await self._stores.partitions.elect_leaders(
            topic_partitions_from_pb(request.partitions),
            unclean=request.unclean,
            per_partition=request.per_partition,
        )
        response = pb.ElectLeadersResponse(
            version=version,
            results=map(partition_result_to_pb, results) if request.per_partition else (),
        )
        return fit_results(response)

    async def ReassignPartitions(
        self, request: pb.ReassignPartitionsRequest, context: object
    ) -> pb.ReassignPartitionsResponse:
        """Starts, replaces or cancels reassignments.

        Only with `per_partition` does the response have each result.
        """
        cluster_requests.check_named(request.reassignments)
        results, version = await self._stores.partitions.reassign(
            [
                (_partition_to_reassign(reassignment), tuple(reassignment.replicas))
                for reassignment in request.reassignments
            ],
            per_partition=request.per_partition,
        )
        response = pb.ReassignPartitionsResponse(
            version=version,
            results=map(partition_result_to_pb, results) if request.per_partition else (),
        )
        return fit_results(response)

    def WatchClusterMetadata(
        self, request: pb.WatchClusterMetadataRequest, context: object
    ) -> AsyncIterator[pb.WatchClusterMetadataResponse]:
        return self._watch_messages.stream(request)

    async def AllocateProducerIds(
        self, request: pb.AllocateProducerIdsRequest, context: object
    ) -> pb.AllocateProducerIdsResponse:
        count = check_block_size(request.count)
        first = await self._stores.producer_ids.allocate_producer_ids(count)
        return pb.AllocateProducerIdsResponse(first_producer_id=first, count=count)

    async def CommitOffsets(
        self, request: pb.CommitOffsetsRequest, context: object
    ) -> pb.CommitOffsetsResponse:
        await self._stores.groups.commit(
            request.group_id,
            [group_offset_from_pb(offset) for offset in request.offsets],
            coordination_from_pb(request),
        )
        return pb.CommitOffsetsResponse()

    async def FetchOffsets(
        self, request: pb.FetchOffsetsRequest, context: object
    ) -> pb.FetchOffsetsResponse:
        after = TopicPartition(topic=request.after.topic, partition=request.after.partition)
        offsets = await self._stores.groups.fetch(
            request.group_id,
            topic_partitions_from_pb(request.partitions),
            after if request.HasField("after") else None,
            rows_to_read(request.page_size),
        )
        page, has_more = first_page(
            [group_offset_to_pb(offset) for offset in offsets], request.page_size
        )
        return pb.FetchOffsetsResponse(offsets=page, has_more=has_more)

    async def DeleteOffsets(
        self, request: pb.DeleteOffsetsRequest, context: object
    ) -> pb.DeleteOffsetsResponse:
        await self._stores.groups.delete(
            request.group_id,
            topic_partitions_from_pb(request.partitions),
            coordination_from_pb(request),
        )
        return pb.DeleteOffsetsResponse()

    async def ListDueOffsets(
        self, request: pb.ListDueOffsetsRequest, context: object
    ) -> pb.ListDueOffsetsResponse:
        """Returns a page of the group offsets that `ExpireOffsets` could change."""
        due = await self._stores.groups.due(
            request.expiry_time_ms,
            request.retention_ms,
            due_offsets_from_pb(request.after) if request.HasField("after") else None,
            rows_to_read(request.page_size),
        )
        page, has_more = first_page(list(map(due_offsets_to_pb, due)), request.page_size)
        return pb.ListDueOffsetsResponse(due=page, has_more=has_more)

    async def ExpireOffsets(
        self, request: pb.ExpireOffsetsRequest, context: object
    ) -> pb.ExpireOffsetsResponse:
        expiry = OffsetExpiry(
            topics=tuple(request.topics),
            expiry_time_ms=request.expiry_time_ms,
            retention_ms=request.retention_ms if request.HasField("retention_ms") else None,
            now_ms=request.now_ms,
        )
        deleted = await self._stores.groups.expire(
            request.group_id, expiry, coordination_from_pb(request)
        )
        return pb.ExpireOffsetsResponse(deleted=deleted)

    async def ListGroups(
        self, request: pb.ListGroupsRequest, context: object
    ) -> pb.ListGroupsResponse:
        stored.check_no_nul(request.topic, "the topic")
        ids = await self._stores.groups.group_ids(
            request.after, rows_to_read(request.page_size), request.topic
        )
        page, has_more = first_page(ids, request.page_size)
        return pb.ListGroupsResponse(group_ids=page, has_more=has_more)


def _check_broker_id(broker_id: int) -> None:
    if broker_id < 0:
        raise InvalidRequestError(f"broker id {broker_id} is negative")


def _valid_name(text: str, field: str) -> str:
    if not 0 < len(text) <= _MAX_NAME_LENGTH or not text.isprintable():
        raise InvalidRequestError(f"{field} must have 1 to {_MAX_NAME_LENGTH} printable characters")
    return text


def _valid_broker(message: pb.Broker) -> BrokerInfo:
    _check_broker_id(message.broker_id)
    uuid_from_pb(message.incarnation, "broker.incarnation")
    return broker_from_pb(message)


def _visible_configs(resource: ConfigResource, configs: Mapping[str, str]) -> Mapping[str, str]:
    return operator_configs(configs) if resource.type is ConfigResourceType.TOPIC else configs


def _config_resource(kind: int, name: str) -> ConfigResource:
    stored.check_no_nul(name, "the resource name")
    if kind == pb.CONFIG_RESOURCE_TYPE_TOPIC:
        return ConfigResource(type=ConfigResourceType.TOPIC, name=name)
    if kind == pb.CONFIG_RESOURCE_TYPE_BROKER:
        return ConfigResource(type=ConfigResourceType.BROKER, name=name)
    raise InvalidRequestError(f"resource_type has the unknown value {kind}")


def _partition_to_reassign(message: pb.PartitionReassignment) -> TopicPartition:
    """Returns the partition that a reassignment names, which may be of a topic in the trash."""
    if not message.hidden_topic_id:
        return TopicPartition(topic=message.topic, partition=message.partition)
    topic_id = uuid_from_pb(message.hidden_topic_id, "hidden_topic_id")
    return HiddenPartition(topic=message.topic, partition=message.partition, topic_id=topic_id)
