"""gRPC client of the cluster metadata."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing
from operator import attrgetter
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_client.cluster_manifests import ManifestWaits
from aquifer_client.metadata_calls import MetadataCalls
from aquifer_client.services import metadata as client
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.paging import read_pages
from aquifer_client.transaction_log import GrpcTransactionLog
from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.lag import EndOffsets, LagKind, LagSummary
from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import FOREVER
from aquifer_rpc.cluster_parts import decoded_update
from aquifer_rpc.convert.cluster import (
    broker_to_pb,
    coordination_to_pb,
    due_offsets_from_pb,
    group_offset_to_pb,
    isr_change_to_pb,
    partition_result_from_pb,
    replica_report_to_pb,
)
from aquifer_rpc.group_pages import PAGE_SIZE, pages

from aquifer_broker.cluster.access_client import GrpcAccessStore
from aquifer_broker.cluster.group_lag_client import GrpcGroupLag
from aquifer_broker.cluster.group_state_client import GrpcGroupStateStore
from aquifer_broker.cluster.ports import ConfigResource, ProducerIdBlock

_LEASE_DEADLINE_S: Final = 3.0
_LEADERSHIP_DEADLINE_S: Final = 10.0
_SCAN_DEADLINE_S: Final = 30.0
_OFFSETS_DEADLINE_S: Final = 5.0


class GrpcClusterMetadata:
    """Implements `cluster.ports.ClusterMetadata` with ClusterMetadataService.

    Calls that Kafka clients cause wait in the queues of `calls`, which limit how many run at once.
    """

    def __init__(self, channel: Channel, *, deadline_s: float = 30.0) -> None:
        self._channel = channel
        self.calls = calls = MetadataCalls(channel)
        # The broker's own calls have no limit, because no Kafka client can multiply them.
        self._metadata = MetadataServiceClient(channel)
        # Reads and offset commits share the queue `singles`. Administrative changes, which may be
        # slow, have the queue `changes`.
        self._offsets = MetadataServiceClient(
            channel, deadline_s=_OFFSETS_DEADLINE_S, limit=calls.singles
        )
        self._configs = MetadataServiceClient(channel, deadline_s=deadline_s, limit=calls.singles)
        self._changes = MetadataServiceClient(channel, deadline_s=deadline_s, limit=calls.changes)
        self._lag = GrpcGroupLag(channel)
        self._manifests = ManifestWaits(channel)
        self.access = GrpcAccessStore(channel, calls.changes)
        self.group_states = GrpcGroupStateStore(channel, calls)
        self.transactions = GrpcTransactionLog(channel, calls)

    async def await_manifest(self) -> None:
        await self._manifests.wait()

    async def allocate_broker_id(self) -> int:
        answer = await self._metadata.allocate_broker_id.within(_LEASE_DEADLINE_S)()
        return answer.broker_id

    async def claim_broker_id(self, broker_id: int, incarnation: str, lock_id: str) -> int:
        answer = await self._metadata.claim_broker_id.within(_LEASE_DEADLINE_S)(
            broker_id=broker_id, incarnation=incarnation, lock_id=lock_id
        )
        return answer.lease_ms

    async def register_broker(self, broker: topology.BrokerInfo) -> topology.Lease:
        """Registers the broker and returns its lease. It also notes the cluster level in the response."""
        defaults = broker.topic_defaults
        # The deadline is the longer one, because registering changes every partition of the broker.
        answer = await self._metadata.register_broker.within(_LEADERSHIP_DEADLINE_S)(
            broker=broker_to_pb(broker),
            topic_defaults=None if defaults is None else pb.BrokerConfigs(configs=defaults),
        )
        self.calls.level = answer.cluster_level
        return topology.Lease(
            cluster_id=answer.cluster_id, broker_epoch=answer.broker_epoch, lease_ms=answer.lease_ms
        )

    async def heartbeat(self, broker_id: int, broker_epoch: int) -> int:
        answer = await self._metadata.heartbeat.within(_LEASE_DEADLINE_S)(
            broker_id=broker_id, broker_epoch=broker_epoch
        )
        self.calls.level = answer.cluster_level
        return answer.lease_ms

    async def unregister_broker(self, broker_id: int, broker_epoch: int) -> None:
        await self._metadata.unregister_broker.within(_LEADERSHIP_DEADLINE_S)(
            broker_id=broker_id, broker_epoch=broker_epoch
        )

    async def remove_broker(self, broker_id: int) -> None:
        remove = self._changes.remove_broker.within(_LEADERSHIP_DEADLINE_S).retrying(True)
        await remove(broker_id=broker_id)

    async def watch(
        self, from_version: int, *, on_part: Callable[[], None] | None = None
    ) -> AsyncIterator[topology.ClusterUpdate]:
        """Streams the cluster's changes, hidden topics included, until the stream fails.

        A snapshot comes first if `from_version` is 0 or too old. `on_part` is called as a large
        change arrives, before it is complete.
        """
        changes = self._metadata.cluster_changes(
            from_version, with_hidden=True, deadline_s=FOREVER, on_part=on_part
        )
        async with aclosing(changes):
            async for message in changes:
                yield await decoded_update(message, on_part)

    async def creation_defaults(self) -> dict[str, int]:
        await self._channel.until_connected()
        configs = await self._configs.describe_configs(client.ConfigResource.BROKER, "")
        return {key: int(value) for key, value in (configs.topic_defaults or {}).items()}

    async def create_topics(
        self, topics: Sequence[topology.NewTopic], *, validate_only: bool = False
    ) -> list[topology.TopicResult]:
        return await self._changes.create_topics(topics, validate_only=validate_only)

    async def delete_topics(
        self, names: Sequence[str], topic_ids: Sequence[KafkaUuid] = ()
    ) -> list[topology.TopicResult]:
        return await self._changes.delete_topics(names, topic_ids)

    async def create_partitions(
        self, topics: Sequence[topology.NewPartitions], *, validate_only: bool = False
    ) -> list[topology.TopicResult]:
        return await self._changes.create_partitions(topics, validate_only=validate_only)

    async def alter_configs(
        self,
        resource: ConfigResource,
        name: str,
        changes: Sequence[topology.ConfigChange],
        *,
        validate_only: bool = False,
    ) -> None:
        await self._changes.alter_configs(
            client.ConfigResource[resource.name], name, changes, validate_only=validate_only
        )

    async def change_isrs(
        self, changes: Sequence[topology.IsrChange]
    ) -> list[topology.PartitionResult]:
        response = await self._metadata.alter_partitions.within(_LEADERSHIP_DEADLINE_S)(
            changes=map(isr_change_to_pb, changes)
        )
        return [partition_result_from_pb(result) for result in response.results]

    async def report_replicas(
        self, broker_id: int, broker_epoch: int, reports: Sequence[topology.ReplicaReport]
    ) -> None:
        await self._metadata.report_replicas.within(_LEADERSHIP_DEADLINE_S)(
            broker_id=broker_id,
            broker_epoch=broker_epoch,
            reports=map(replica_report_to_pb, reports),
        )

    async def elect_leaders(
        self, partitions: Sequence[tuple[str, int]], *, unclean: bool
    ) -> list[topology.PartitionResult]:
        return await self._changes.elect_leaders(partitions, unclean=unclean)

    async def reassign(
        self, targets: Mapping[tuple[str, int], tuple[int, ...]]
    ) -> list[topology.PartitionResult]:
        return await self._changes.reassign(
            client.Reassignment(topic, partition, replicas)
            for (topic, partition), replicas in targets.items()
        )

    async def summarize_lag(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        return await self._lag.summarize(kind, broker_id, ends, limit)

    async def allocate_producer_ids(self, broker_id: int, count: int) -> ProducerIdBlock:
        answer = await self._metadata.allocate_producer_ids.within(_OFFSETS_DEADLINE_S)(
            broker_id=broker_id, count=count
        )
        return ProducerIdBlock(first_id=answer.first_producer_id, count=answer.count)

    async def commit_offsets(
        self,
        group_id: str,
        offsets: Sequence[topology.GroupOffset],
        coordination: topology.Coordination,
    ) -> None:
        """Stores a group's offsets atomically, in a call that may be batched with other writes.

        `coordination` lets the service fence a broker that no longer coordinates the group.
        """
        request = pb.CommitOffsetsRequest(
            group_id=group_id,
            offsets=map(group_offset_to_pb, offsets),
            coordinator=coordination_to_pb(coordination),
        )
        await self.calls.write(
            "commit_offsets",
            request,
            self._offsets.commit_offsets,
            deadline_s=_OFFSETS_DEADLINE_S + len(offsets) / PAGE_SIZE,
        )

    async def fetch_offsets(
        self, group_id: str, partitions: Sequence[tuple[str, int]] | None
    ) -> list[topology.GroupOffset]:
        return await self._offsets.committed_offsets(group_id, partitions or ())

    async def has_offsets(self, group_id: str) -> bool:
        return bool((await self._offsets.fetch_offsets(group_id=group_id, page_size=1)).offsets)

    async def delete_offsets(
        self,
        group_id: str,
        partitions: Sequence[tuple[str, int]] | None,
        coordination: topology.Coordination,
    ) -> None:
        """Deletes a group's offsets in `partitions`, or all of them if that is None or empty."""
        # Without partitions, `pages` yields one empty page, which stands for the whole group.
        for page in pages(client.partitions_to_pb(partitions or ())):
            await self._changes.delete_offsets.within(_OFFSETS_DEADLINE_S)(
                group_id=group_id, partitions=page, coordinator=coordination_to_pb(coordination)
            )

    async def due_offsets(self, expiry_time_ms: int, retention_ms: int) -> list[DueOffsets]:
        """Lists the offsets of all groups that `expire_offsets` could change, reading every page."""
        found: list[pb.DueOffsets] = await read_pages(
            lambda last: self._metadata.list_due_offsets.within(_SCAN_DEADLINE_S)(
                expiry_time_ms=expiry_time_ms,
                retention_ms=retention_ms,
                page_size=PAGE_SIZE,
                after=last,
            ),
            attrgetter("due"),
        )
        return [due_offsets_from_pb(due) for due in found]

    async def expire_offsets(
        self, group_id: str, expiry: OffsetExpiry, coordination: topology.Coordination
    ) -> int:
        """Expires a group's offsets, one page of topics at a time, and returns how many were deleted."""
        deleted = 0
        for topics in pages(expiry.topics):
            answer = await self._metadata.expire_offsets.within(_SCAN_DEADLINE_S)(
                group_id=group_id,
                topics=topics,
                expiry_time_ms=expiry.expiry_time_ms,
                retention_ms=expiry.retention_ms,
                now_ms=expiry.now_ms,
                coordinator=coordination_to_pb(coordination),
            )
            deleted += answer.deleted
        return deleted

    async def list_groups(self) -> list[str]:
        return await self._offsets.groups_with_offsets()
