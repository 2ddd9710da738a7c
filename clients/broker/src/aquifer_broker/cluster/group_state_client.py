"""gRPC client of GroupStateService."""

from collections.abc import Sequence
from typing import Final

from aquifer.metadata.v1 import group_state_service_pb2 as pb
from aquifer_client.metadata_calls import MetadataCalls
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.groups import ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.cluster import coordination_to_pb
from aquifer_rpc.convert.group import share_state_from_pb, share_state_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE, pages

_DEADLINE_S: Final = 5.0


class GrpcGroupStateStore:
    """Keeps groups and share partitions' state in the metadata service. Implements `GroupStateStore`.

    Reads queue in `_singles`. Frequent writes go through `calls.write`, which may batch them. Rare
    changes, which may wait for the bucket, queue in `_changes`.
    """

    def __init__(self, channel: Channel, calls: MetadataCalls) -> None:
        self._calls = calls
        self._singles = MetadataServiceClient(channel, deadline_s=_DEADLINE_S, limit=calls.singles)
        self._changes = MetadataServiceClient(channel, deadline_s=_DEADLINE_S, limit=calls.changes)

    async def group_ids(self) -> list[str]:
        return await self._singles.groups_with_state()

    async def get(self, group_id: str) -> StoredGroup:
        response = await self._singles.get_group_state(group_id=group_id)
        return StoredGroup(response.version, response.document)

    async def put(
        self, group_id: str, group: StoredGroup, expected_version: int, coordination: Coordination
    ) -> None:
        """Replaces a group's stored state if that has `expected_version`. A `group` of version 0 deletes it."""
        request = pb.PutGroupStateRequest(
            group_id=group_id,
            version=group.version,
            document=group.document,
            expected_version=expected_version,
            coordinator=coordination_to_pb(coordination),
        )
        if group.version:
            await self._calls.write("put_group_state", request, self._singles.put_group_state)
        else:
            await self._changes.put_group_state.send(request)

    async def shares(self, group_id: str) -> list[ShareState]:
        return await self._singles.share_states(group_id)

    async def reset_shares(
        self, group_id: str, states: Sequence[ShareState], coordination: Coordination
    ) -> None:
        """Replaces or deletes the state of share partitions, in one request for each page of `states`.

        Each request is atomic, and holds up to 70,000 partitions.
        """
        for page in pages(map(share_state_to_pb, states)):
            request = pb.ResetShareStatesRequest(
                group_id=group_id, states=page, coordinator=coordination_to_pb(coordination)
            )
            deadline_s = _DEADLINE_S + len(page) / PAGE_SIZE  # One more second per `PAGE_SIZE`.
            await self._changes.reset_share_states.within(deadline_s).send(request)

    async def claim_share(
        self, group_id: str, topic_id: KafkaUuid, partition: int, leader_epoch: int, token: int
    ) -> ShareState:
        response = await self._singles.claim_share_state(
            group_id=group_id,
            topic_id=str(topic_id),
            partition=partition,
            leader_epoch=leader_epoch,
            token=token,
        )
        return share_state_from_pb(response.state)

    async def write_share(
        self, group_id: str, state: ShareState, token: int, sequence: int, *, is_first: bool = False
    ) -> None:
        request = pb.WriteShareStateRequest(
            group_id=group_id,
            state=share_state_to_pb(state),
            token=token,
            sequence=sequence,
            is_first=is_first,
        )
        await self._calls.write("write_share_state", request, self._singles.write_share_state)
