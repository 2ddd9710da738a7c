"""Asks the metadata service which deleted records the trash must keep, and which a restore is waiting for."""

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
    """Returns the kept start of a partition with this log start. The trash keeps the records from there."""
    response = await MetadataServiceClient(channel).get_kept_start(
        partition=tip_to_pb(partition), log_start_offset=log_start_offset
    )
    return response.kept_start_offset


class AwaitedRolls:
    """Rolls the active segments that hold deleted records for which a restore from the trash is waiting.

    Only a rolled segment can be tiered.
    """

    def __init__(self, channel: Channel, registry: Registry, brokers: BrokerConnections) -> None:
        self._metadata = MetadataServiceClient(channel)
        self._registry = registry
        self._brokers = brokers
        # The rolls that are done, each as (partition, leader epoch, log start offset).
        self._rolled: set[tuple[TopicIdPartition, int, int]] = set()

    async def roll(self) -> None:
        """Asks the leaders to roll the segments that pending restores are waiting for.

        A roll is done once the active segment begins at or after the log start, and so holds no
        deleted record. It is then not repeated for the same leader epoch and log start.
        """
        leader_addresses = await self._awaited_rolls()
        self._rolled &= leader_addresses.keys()

        async def roll(key: tuple[TopicIdPartition, int, int]) -> None:
            partition, leader_epoch, log_start_offset = key
            logs = self._brokers.logs_at(leader_addresses[key])
            active_base_offset = await logs.roll_segment(partition, leader_epoch)
            if active_base_offset >= log_start_offset:
                self._rolled.add(key)

        await gather_all(roll(key) for key in leader_addresses if key not in self._rolled)

    async def _awaited_rolls(self) -> dict[tuple[TopicIdPartition, int, int], str]:
        """Returns the leader's address for each (partition, leader epoch, log start) to roll.

        The trash keeps the deleted records from the kept start to the log start. A restore waits
        until they are all tiered. Partitions whose leader is not registered here are left out.
        """
        leader_addresses: dict[tuple[TopicIdPartition, int, int], str] = {}
        async for page in self._metadata.list_trash_requests.send(pb.ListTrashRequestsRequest()):
            for request in page.requests:
                for start in request.restore.starts:
                    first_untiered = max(start.tiered_offset, start.kept_start_offset)
                    if first_untiered >= start.log_start_offset:
                        continue
                    if leader := self._registry.leader(tip_from_pb(start.partition)):
                        key = leader.topic_id_partition, leader.leader_epoch, start.log_start_offset
                        leader_addresses[key] = leader.address
        return leader_addresses
