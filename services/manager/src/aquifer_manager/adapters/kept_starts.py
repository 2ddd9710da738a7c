"""Asks the metadata service which deleted records the trash still owes, and which a restore is waiting for."""

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert import tip_from_pb, tip_to_pb

from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.ports import BrokerConnections


async def find_kept_start(
    channel: Channel, partition: TopicIdPartition, log_start_offset: int
) -> int:
    """Implements `FindKeptStart`."""
    response = await MetadataServiceClient(channel).get_kept_start(
        partition=tip_to_pb(partition), log_start_offset=log_start_offset
    )
    return response.kept_start_offset


class AwaitedRolls:
    """Closes the active segments that have deleted records for which a restore is waiting, so that they are tiered."""

    def __init__(self, channel: Channel, registry: Registry, brokers: BrokerConnections) -> None:
        self._metadata = MetadataServiceClient(channel)
        self._registry = registry
        self._brokers = brokers
        self._rolled: set[tuple[TopicIdPartition, int, int]] = set()

    async def roll(self) -> None:
        """Rolls each such segment once in a leader epoch."""
        awaited = {
            (leader.topic_id_partition, leader.leader_epoch, start.log_start_offset): leader.address
            async for page in self._metadata.list_trash_requests.send(pb.ListTrashRequestsRequest())
            for request in page.requests
            for start in request.restore.starts
            if max(start.tiered_offset, start.kept_start_offset) < start.log_start_offset
            and (leader := self._registry.leader(tip_from_pb(start.partition)))
        }
        self._rolled &= awaited.keys()

        async def roll(key: tuple[TopicIdPartition, int, int]) -> None:
            partition, leader_epoch, offset = key
            logs = self._brokers.logs_at(awaited[key])
            if await logs.roll_segment(partition, leader_epoch) >= offset:
                self._rolled.add(key)

        await gather_all(roll(key) for key in awaited if key not in self._rolled)
