"""gRPC adapter of GroupStateService."""

from typing import Protocol

from aquifer.metadata.v1 import group_state_service_pb2 as pb
from aquifer.metadata.v1.group_state_service_pb2_grpc import GroupStateServiceServicer
from aquifer_core.cluster_metadata.groups import GroupStateStore, ShareState, StoredGroup
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.convert.cluster import coordination_of
from aquifer_rpc.convert.group import share_state_from_pb, share_state_to_pb
from aquifer_rpc.group_pages import first_page, rows_to_read

from aquifer_metadata.domain.recovery.awaited import AwaitedManifests


class PagedGroupStateStore(GroupStateStore, Protocol):
    """A store whose lists have a fixed order and can start after an item."""

    async def group_ids(
        self, after: str = "", limit: int | None = None, sharing: KafkaUuid | None = None
    ) -> list[str]:
        """Lists the stored groups, or those with share state in the topic `sharing`."""

    async def shares(
        self, group_id: str, after: ShareState | None = None, limit: int | None = None
    ) -> list[ShareState]:
        """Lists a group's share state."""


class GroupStateServicer(GroupStateServiceServicer):
    """Serves a GroupStateStore."""

    def __init__(self, store: PagedGroupStateStore, manifests: AwaitedManifests) -> None:
        self._store = store
        self._manifests = manifests

    async def ListGroupStates(
        self, request: pb.ListGroupStatesRequest, context: object
    ) -> pb.ListGroupStatesResponse:
        sharing = KafkaUuid.parse(request.share_topic_id) if request.share_topic_id else None
        ids = await self._store.group_ids(request.after, rows_to_read(request.page_size), sharing)
        page, has_more = first_page(ids, request.page_size)
        return pb.ListGroupStatesResponse(group_ids=page, has_more=has_more)

    async def GetGroupState(
        self, request: pb.GetGroupStateRequest, context: object
    ) -> pb.GetGroupStateResponse:
        group = await self._store.get(request.group_id)
        return pb.GetGroupStateResponse(version=group.version, document=group.document)

    async def PutGroupState(
        self, request: pb.PutGroupStateRequest, context: object
    ) -> pb.PutGroupStateResponse:
        group = StoredGroup(request.version, request.document)
        await self._store.put(
            request.group_id, group, request.expected_version, coordination_of(request.coordinator)
        )
        return pb.PutGroupStateResponse()

    async def ListShareStates(
        self, request: pb.ListShareStatesRequest, context: object
    ) -> pb.ListShareStatesResponse:
        after = share_state_from_pb(request.after) if request.HasField("after") else None
        states = await self._store.shares(request.group_id, after, rows_to_read(request.page_size))
        page, has_more = first_page(
            [share_state_to_pb(state) for state in states], request.page_size
        )
        return pb.ListShareStatesResponse(states=page, has_more=has_more)

    async def ResetShareStates(
        self, request: pb.ResetShareStatesRequest, context: object
    ) -> pb.ResetShareStatesResponse:
        states = [share_state_from_pb(state) for state in request.states]
        await self._store.reset_shares(
            request.group_id, states, coordination_of(request.coordinator)
        )
        return pb.ResetShareStatesResponse()

    async def ClaimShareState(
        self, request: pb.ClaimShareStateRequest, context: object
    ) -> pb.ClaimShareStateResponse:
        """Claims a share group's state in one partition for its leader, and returns that state."""
        topic_id = KafkaUuid.parse(request.topic_id)
        state = await self._store.claim_share(
            request.group_id, topic_id, request.partition, request.leader_epoch, request.token
        )
        return pb.ClaimShareStateResponse(state=share_state_to_pb(state))

    async def WriteShareState(
        self, request: pb.WriteShareStateRequest, context: object
    ) -> pb.WriteShareStateResponse:
        """Stores a share group's state in one partition.

        `is_first` marks a leader's first write since its `ClaimShareState`. That write may hold the
        group's first offset in the partition, so it waits until no rebuild would undo it.
        """
        state = share_state_from_pb(request.state)
        await self._store.write_share(request.group_id, state, request.token, request.sequence)
        if request.is_first:
            await self._manifests.secure_position()
        return pb.WriteShareStateResponse()
