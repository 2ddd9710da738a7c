"""gRPC client of GroupStateService."""

from collections.abc import Sequence
from typing import Final

from aquifer.metadata.v1 import group_state_service_pb2 as pb
from aquifer.metadata.v1.group_state_service_pb2_grpc import GroupStateServiceStub
from aquifer_core.cluster_metadata.groups import ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_unary, limited
from aquifer_rpc.convert.cluster import coordination_to_pb
from aquifer_rpc.convert.group import share_state_from_pb, share_state_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE, pages, read_pages
from aquifer_rpc.metadata_calls import MetadataCalls

_DEADLINE_S: Final = 5.0


class GrpcGroupStateStore:
    """Implements GroupStateStore."""

    def __init__(self, channel: Channel, calls: MetadataCalls) -> None:
        stub = GroupStateServiceStub(channel)
        self._calls = calls
        self._stub, self._changes = limited(stub, calls.singles), limited(stub, calls.changes)

    async def group_ids(self) -> list[str]:
        return await read_pages(
            self._stub.ListGroupStates,
            lambda last: pb.ListGroupStatesRequest(page_size=PAGE_SIZE, after=last),
            "group_ids",
            _DEADLINE_S,
        )

    async def get(self, group_id: str) -> StoredGroup:
        request = pb.GetGroupStateRequest(group_id=group_id)
        response = await call_unary(self._stub.GetGroupState, request, deadline_s=_DEADLINE_S)
        return StoredGroup(response.version, response.document)

    async def put(
        self, group_id: str, group: StoredGroup, expected_version: int, coordination: Coordination
    ) -> None:
        request = pb.PutGroupStateRequest(
            group_id=group_id,
            version=group.version,
            document=group.document,
            expected_version=expected_version,
            coordinator=coordination_to_pb(coordination),
        )
        if group.version:
            await self._calls.write("put_group_state", request, self._stub.PutGroupState)
        else:
            await call_unary(self._changes.PutGroupState, request, deadline_s=_DEADLINE_S)

    async def shares(self, group_id: str) -> list[ShareState]:
        states = await read_pages(
            self._stub.ListShareStates,
            lambda last: pb.ListShareStatesRequest(
                group_id=group_id,
                page_size=PAGE_SIZE,
                after=last and pb.ShareState(topic_id=last.topic_id, partition=last.partition),
            ),
            "states",
            _DEADLINE_S,
        )
        return [share_state_from_pb(state) for state in states]

    async def reset_shares(
        self, group_id: str, states: Sequence[ShareState], coordination: Coordination
    ) -> None:
        """Replaces or deletes share state; atomically up to 70,000 partitions."""
        for page in pages(map(share_state_to_pb, states)):
            request = pb.ResetShareStatesRequest(
                group_id=group_id, states=page, coordinator=coordination_to_pb(coordination)
            )
            deadline_s = _DEADLINE_S + len(page) / PAGE_SIZE
            await call_unary(self._changes.ResetShareStates, request, deadline_s=deadline_s)

    async def claim_share(
        self, group_id: str, topic_id: KafkaUuid, partition: int, leader_epoch: int, token: int
    ) -> ShareState:
        request = pb.ClaimShareStateRequest(
            group_id=group_id,
            topic_id=str(topic_id),
            partition=partition,
            leader_epoch=leader_epoch,
            token=token,
        )
        response = await call_unary(self._stub.ClaimShareState, request, deadline_s=_DEADLINE_S)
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
        await self._calls.write("write_share_state", request, self._stub.WriteShareState)
