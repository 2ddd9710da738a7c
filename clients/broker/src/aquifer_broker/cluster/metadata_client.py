"""gRPC client of the cluster metadata."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.lag import EndOffsets, LagKind, LagSummary
from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import FOREVER, call_stream, call_unary, limited
from aquifer_rpc.cluster_manifests import ManifestWaits
from aquifer_rpc.cluster_parts import decoded_update, watch_request, whole_changes
from aquifer_rpc.convert.cluster import (
    broker_to_pb,
    config_change_to_pb,
    coordination_to_pb,
    due_offsets_from_pb,
    group_offset_from_pb,
    group_offset_to_pb,
    isr_change_to_pb,
    new_partitions_to_pb,
    new_topic_to_pb,
    partition_result_from_pb,
    replica_report_to_pb,
    topic_result_from_pb,
)
from aquifer_rpc.group_pages import PAGE_SIZE, pages, read_group_ids, read_offsets, read_pages
from aquifer_rpc.metadata_calls import MetadataCalls
from aquifer_rpc.transaction_client import GrpcTransactionLog

from aquifer_broker.cluster.access_client import GrpcAccessStore
from aquifer_broker.cluster.group_lag_client import GrpcGroupLag
from aquifer_broker.cluster.group_state_client import GrpcGroupStateStore
from aquifer_broker.cluster.ports import ConfigResource, ProducerIdBlock

_LEASE_DEADLINE_S: Final = 3.0
_LEADERSHIP_DEADLINE_S: Final = 10.0
_SCAN_DEADLINE_S: Final = 30.0
_OFFSETS_DEADLINE_S: Final = 5.0

_RESOURCES = {
    ConfigResource.TOPIC: pb.CONFIG_RESOURCE_TYPE_TOPIC,
    ConfigResource.BROKER: pb.CONFIG_RESOURCE_TYPE_BROKER,
}


class GrpcClusterMetadata:
    """Implements `cluster.ports.ClusterMetadata` with ClusterMetadataService."""

    def __init__(self, channel: Channel, *, deadline_s: float = 30.0) -> None:
        self._channel = channel
        self.calls = calls = MetadataCalls(channel)
        self._stub = ClusterMetadataServiceStub(channel)
        """For the broker's own calls, which no client can multiply."""
        self._singles = limited(self._stub, calls.singles)
        self._changes = limited(self._stub, calls.changes)
        self._deadline_s = deadline_s
        self._lag = GrpcGroupLag(channel)
        self._manifests = ManifestWaits(channel)
        self.access = GrpcAccessStore(channel, calls.changes)
        self.group_states = GrpcGroupStateStore(channel, calls)
        self.transactions = GrpcTransactionLog(channel, calls)

    async def await_manifest(self) -> None:
        await self._manifests.wait()

    async def allocate_broker_id(self) -> int:
        request = pb.AllocateBrokerIdRequest()
        answer = await call_unary(
            self._stub.AllocateBrokerId, request, deadline_s=_LEASE_DEADLINE_S
        )
        return answer.broker_id

    async def claim_broker_id(self, broker_id: int, incarnation: str, lock_id: str) -> int:
        request = pb.ClaimBrokerIdRequest(
            broker_id=broker_id, incarnation=incarnation, lock_id=lock_id
        )
        answer = await call_unary(self._stub.ClaimBrokerId, request, deadline_s=_LEASE_DEADLINE_S)
        return answer.lease_ms

    async def register_broker(self, broker: topology.BrokerInfo) -> topology.Lease:
        defaults = broker.topic_defaults
        request = pb.RegisterBrokerRequest(
            broker=broker_to_pb(broker),
            topic_defaults=None if defaults is None else pb.BrokerConfigs(configs=defaults),
        )
        # It changes every partition of the broker.
        answer = await call_unary(
            self._stub.RegisterBroker, request, deadline_s=_LEADERSHIP_DEADLINE_S
        )
        self.calls.level = answer.cluster_level
        return topology.Lease(
            cluster_id=answer.cluster_id, broker_epoch=answer.broker_epoch, lease_ms=answer.lease_ms
        )

    async def heartbeat(self, broker_id: int, broker_epoch: int) -> int:
        request = pb.HeartbeatRequest(broker_id=broker_id, broker_epoch=broker_epoch)
        answer = await call_unary(self._stub.Heartbeat, request, deadline_s=_LEASE_DEADLINE_S)
        self.calls.level = answer.cluster_level
        return answer.lease_ms

    async def unregister_broker(self, broker_id: int, broker_epoch: int) -> None:
        request = pb.UnregisterBrokerRequest(broker_id=broker_id, broker_epoch=broker_epoch)
        await call_unary(self._stub.UnregisterBroker, request, deadline_s=_LEADERSHIP_DEADLINE_S)

    async def remove_broker(self, broker_id: int) -> None:
        request = pb.RemoveBrokerRequest(broker_id=broker_id)
        await call_unary(self._changes.RemoveBroker, request, deadline_s=_LEADERSHIP_DEADLINE_S)

    async def watch(
        self, from_version: int, *, on_part: Callable[[], None] | None = None
    ) -> AsyncIterator[topology.ClusterUpdate]:
        request = watch_request(from_version, with_hidden=True)
        stream = call_stream(self._stub.WatchClusterMetadata, request, deadline_s=FOREVER)
        async with aclosing(whole_changes(stream, on_part)) as changes:
            async for message in changes:
                yield await decoded_update(message, on_part)

    async def creation_defaults(self) -> dict[str, int]:
        await self._channel.until_connected()
        request = pb.DescribeConfigsRequest(
            resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER, accepts_omissions=True
        )
        answer = await call_unary(
            self._singles.DescribeConfigs, request, deadline_s=self._deadline_s
        )
        return {key: int(value) for key, value in answer.topic_defaults.configs.items()}

    async def create_topics(
        self, topics: Sequence[topology.NewTopic], *, validate_only: bool = False
    ) -> list[topology.TopicResult]:
        request = pb.CreateTopicsRequest(
            topics=map(new_topic_to_pb, topics), validate_only=validate_only
        )
        return await self._change_topics(self._changes.CreateTopics, request)

    async def delete_topics(
        self, names: Sequence[str], topic_ids: Sequence[KafkaUuid] = ()
    ) -> list[topology.TopicResult]:
        request = pb.DeleteTopicsRequest(names=names, topic_ids=map(str, topic_ids))
        return await self._change_topics(self._changes.DeleteTopics, request)

    async def create_partitions(
        self, topics: Sequence[topology.NewPartitions], *, validate_only: bool = False
    ) -> list[topology.TopicResult]:
        request = pb.CreatePartitionsRequest(
            topics=map(new_partitions_to_pb, topics), validate_only=validate_only
        )
        return await self._change_topics(self._changes.CreatePartitions, request)

    async def alter_configs(
        self,
        resource: ConfigResource,
        name: str,
        changes: Sequence[topology.ConfigChange],
        *,
        validate_only: bool = False,
    ) -> None:
        request = pb.AlterConfigsRequest(
            resource_type=_RESOURCES[resource],
            resource_name=name,
            changes=map(config_change_to_pb, changes),
            validate_only=validate_only,
        )
        await call_unary(self._changes.AlterConfigs, request, deadline_s=self._deadline_s)

    async def change_isrs(
        self, changes: Sequence[topology.IsrChange]
    ) -> list[topology.PartitionResult]:
        request = pb.AlterPartitionsRequest(changes=map(isr_change_to_pb, changes))
        response = await call_unary(
            self._stub.AlterPartitions, request, deadline_s=_LEADERSHIP_DEADLINE_S
        )
        return [partition_result_from_pb(result) for result in response.results]

    async def report_replicas(
        self, broker_id: int, broker_epoch: int, reports: Sequence[topology.ReplicaReport]
    ) -> None:
        request = pb.ReportReplicasRequest(
            broker_id=broker_id,
            broker_epoch=broker_epoch,
            reports=map(replica_report_to_pb, reports),
        )
        await call_unary(self._stub.ReportReplicas, request, deadline_s=_LEADERSHIP_DEADLINE_S)

    async def elect_leaders(
        self, partitions: Sequence[tuple[str, int]], *, unclean: bool
    ) -> list[topology.PartitionResult]:
        request = pb.ElectLeadersRequest(
            partitions=_partitions(partitions), unclean=unclean, per_partition=True
        )
        response = await call_unary(
            self._changes.ElectLeaders, request, deadline_s=self._deadline_s
        )
        return [partition_result_from_pb(result) for result in response.results]

    async def reassign(
        self, targets: Mapping[tuple[str, int], tuple[int, ...]]
    ) -> list[topology.PartitionResult]:
        request = pb.ReassignPartitionsRequest(
            reassignments=[
                pb.PartitionReassignment(topic=topic, partition=partition, replicas=replicas)
                for (topic, partition), replicas in targets.items()
            ],
            per_partition=True,
        )
        response = await call_unary(
            self._changes.ReassignPartitions, request, deadline_s=self._deadline_s
        )
        return [partition_result_from_pb(result) for result in response.results]

    async def summarize_lag(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        return await self._lag.summarize(kind, broker_id, ends, limit)

    async def allocate_producer_ids(self, broker_id: int, count: int) -> ProducerIdBlock:
        request = pb.AllocateProducerIdsRequest(broker_id=broker_id, count=count)
        answer = await call_unary(
            self._stub.AllocateProducerIds, request, deadline_s=_OFFSETS_DEADLINE_S
        )
        return ProducerIdBlock(first_id=answer.first_producer_id, count=answer.count)

    async def commit_offsets(
        self,
        group_id: str,
        offsets: Sequence[topology.GroupOffset],
        coordination: topology.Coordination,
    ) -> None:
        request = pb.CommitOffsetsRequest(
            group_id=group_id,
            offsets=map(group_offset_to_pb, offsets),
            coordinator=coordination_to_pb(coordination),
        )
        await self.calls.write(
            "commit_offsets",
            request,
            self._singles.CommitOffsets,
            deadline_s=_OFFSETS_DEADLINE_S + len(offsets) / PAGE_SIZE,
        )

    async def fetch_offsets(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None
    ) -> list[topology.GroupOffset]:
        named = _partitions(partitions)
        found = await read_offsets(self._singles, group_id, named, _OFFSETS_DEADLINE_S)
        return [group_offset_from_pb(offset) for offset in found]

    async def has_offsets(self, group_id: str) -> bool:
        request = pb.FetchOffsetsRequest(group_id=group_id, page_size=1)
        answer = await call_unary(
            self._singles.FetchOffsets, request, deadline_s=_OFFSETS_DEADLINE_S
        )
        return bool(answer.offsets)

    async def delete_offsets(
        self,
        group_id: str,
        partitions: Sequence[tuple[str, int]] | None,
        coordination: topology.Coordination,
    ) -> None:
        for page in pages(_partitions(partitions)):
            request = pb.DeleteOffsetsRequest(
                group_id=group_id,
                partitions=page,
                coordinator=coordination_to_pb(coordination),
            )
            await call_unary(self._changes.DeleteOffsets, request, deadline_s=_OFFSETS_DEADLINE_S)

    async def due_offsets(self, expiry_time_ms: int, retention_ms: int) -> list[DueOffsets]:
        found = await read_pages(
            self._stub.ListDueOffsets,
            lambda last: pb.ListDueOffsetsRequest(
                expiry_time_ms=expiry_time_ms,
                retention_ms=retention_ms,
                page_size=PAGE_SIZE,
                after=last,
            ),
            "due",
            _SCAN_DEADLINE_S,
        )
        return [due_offsets_from_pb(due) for due in found]

    async def expire_offsets(
        self, group_id: str, expiry: OffsetExpiry, coordination: topology.Coordination
    ) -> int:
        deleted = 0
        for topics in pages(expiry.topics):
            request = pb.ExpireOffsetsRequest(
                group_id=group_id,
                topics=topics,
                expiry_time_ms=expiry.expiry_time_ms,
                retention_ms=expiry.retention_ms,
                now_ms=expiry.now_ms,
                coordinator=coordination_to_pb(coordination),
            )
            answer = await call_unary(
                self._stub.ExpireOffsets, request, deadline_s=_SCAN_DEADLINE_S
            )
            deleted += answer.deleted
        return deleted

    async def list_groups(self) -> list[str]:
        return await read_group_ids(self._singles, _OFFSETS_DEADLINE_S)

    async def _change_topics(self, method: Any, request: Any) -> list[topology.TopicResult]:
        """Makes a call that is not idempotent, and so is not retried."""
        await self._channel.until_connected()
        answer = await call_unary(method, request, deadline_s=self._deadline_s, retry=False)
        return [topic_result_from_pb(result) for result in answer.results]


def _partitions(partitions: Sequence[tuple[str, int]] | None) -> list[pb.TopicPartition]:
    return [
        pb.TopicPartition(topic=topic, partition=partition) for topic, partition in partitions or ()
    ]
