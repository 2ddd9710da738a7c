"""DescribeGroups, ListGroups and DeleteGroups."""

import structlog
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic.group import Group
from aquifer_broker.coordination.classic.values import GroupState
from aquifer_broker.coordination.limits import in_turns
from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.error_codes import coordinator_error_code
from aquifer_broker.protocol.messages.requests import (
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    ListGroupsRequest,
)
from aquifer_broker.protocol.messages.responses import (
    DeletableGroupResult,
    DeleteGroupsResponse,
    DescribedGroupMember,
    DescribeGroupsDescribedGroup,
    DescribeGroupsResponse,
    ListedGroup,
    ListGroupsResponse,
)

logger = structlog.get_logger(__name__)

_TYPE = "classic"


class DescribeGroupsHandler(ApiHandler):
    """Handles DescribeGroups v0 to v6."""

    async def __call__(self, call: Call[DescribeGroupsRequest]) -> DescribeGroupsResponse:
        """Members, state and assignments of groups."""
        group_ids = in_turns(dict.fromkeys(call.body.groups))
        return {
            "groups": [
                await self._describe_group(group_id, call.version) async for group_id in group_ids
            ]
        }

    async def _describe_group(self, group_id: str, version: int) -> DescribeGroupsDescribedGroup:
        """Describes one classic group.

        An id that has only committed offsets is an empty group. Any other id, including that of a
        consumer or share group, is a dead group, and from v6 on gets GROUP_ID_NOT_FOUND.
        """
        groups = self._services.groups
        error = await groups.load(group_id)
        group = groups.get(group_id)  # This finds only classic groups.
        state = GroupState.DEAD
        if error is ErrorCode.none and group is None:
            try:
                consumer_or_share_group = groups.loaded(group_id)
                if not consumer_or_share_group and await groups.offsets.has_offsets(group_id):
                    state = GroupState.EMPTY
                elif version >= 6:
                    error = ErrorCode.group_id_not_found
            except Exception as failure:
                error = coordinator_error_code(failure, ErrorCode.coordinator_load_in_progress)
        if error is not ErrorCode.none or group is None:
            return _described(group_id, error, state)
        is_stable = group.state is GroupState.STABLE
        return {
            **_described(group_id, error, group.state),
            "protocol_type": group.protocol_type or "",
            "protocol_data": (group.protocol_name or "") if is_stable else "",
            "members": _members(group),
        }


class ListGroupsHandler(ApiHandler):
    """Handles ListGroups v0 to v5."""

    async def __call__(self, call: Call[ListGroupsRequest]) -> ListGroupsResponse:
        """Lists the groups that this broker coordinates and that pass the request's filters.

        There are three sorts: classic groups, ids that have only committed offsets, and *heartbeat
        groups*, which are the consumer and share groups.
        """
        groups = self._services.groups
        try:
            ids_with_offsets = await groups.offsets.list_groups()
            heartbeat_groups = await groups.load_all()
        except Exception as failure:
            logger.warning("groups_not_listed", error=str(failure))
            code = coordinator_error_code(failure, ErrorCode.coordinator_load_in_progress)
            return {"error_code": code, "groups": ()}
        classic_groups = {group.group_id: group for group in groups.groups()}
        heartbeat_groups = {
            key: group for key, group in heartbeat_groups.items() if key not in classic_groups
        }
        listed = [_listed(group_id, group) for group_id, group in classic_groups.items()]
        # An id with only offsets is listed as an empty group, if this broker is its coordinator.
        listed += [
            _listed(group_id, None)
            async for group_id in in_turns(ids_with_offsets)
            if group_id not in classic_groups
            and group_id not in heartbeat_groups
            and self._services.placement.refusal(group_id) is ErrorCode.none
        ]
        listed += [
            {
                "group_id": group_id,
                "protocol_type": group.kind,
                "group_state": group.state,
                "group_type": group.kind,
            }
            for group_id, group in heartbeat_groups.items()
        ]
        states = {state.lower() for state in call.body.states_filter}
        types = {kind.lower() for kind in call.body.types_filter}
        return {
            "error_code": ErrorCode.none,
            "groups": [
                group
                for group in listed
                if (not states or group["group_state"].lower() in states)
                and (not types or group["group_type"] in types)
            ],
        }


class DeleteGroupsHandler(ApiHandler):
    """Handles DeleteGroups v0 to v2."""

    async def __call__(self, call: Call[DeleteGroupsRequest]) -> DeleteGroupsResponse:
        """Deletes empty groups with their offsets."""
        results: list[DeletableGroupResult] = []
        async for group_id in in_turns(dict.fromkeys(call.body.groups_names)):
            try:
                error = await self._services.groups.delete(group_id)
            except Exception as failure:
                error = coordinator_error_code(failure, ErrorCode.coordinator_not_available)
                if error is not ErrorCode.non_empty_group:
                    logger.warning("group_not_deleted", group=group_id, error=str(failure))
            results.append({"group_id": group_id, "error_code": error})
        return {"results": results}


def _described(group_id: str, error: ErrorCode, state: GroupState) -> DescribeGroupsDescribedGroup:
    """Returns a group's description without its protocol and members."""
    missing = error is ErrorCode.group_id_not_found
    return {
        "error_code": error,
        "error_message": f"Group {group_id} not found." if missing else None,
        "group_id": group_id,
        "group_state": state if error is ErrorCode.none or missing else "",
        "protocol_type": "",
        "protocol_data": "",
        "members": (),
    }


def _members(group: Group) -> list[DescribedGroupMember]:
    """Describes a group's members.

    As in Kafka, only a stable group shows their subscriptions. A rebalancing group shows their last
    assignments.
    """
    is_stable = group.state is GroupState.STABLE
    return [
        {
            "member_id": member.member_id,
            "group_instance_id": member.group_instance_id,
            "client_id": member.client_id,
            "client_host": member.client_host,
            "member_metadata": member.metadata(group.protocol_name) if is_stable else b"",
            "member_assignment": member.assignment,
        }
        for member in group.members
    ]


def _listed(group_id: str, group: Group | None) -> ListedGroup:
    return {
        "group_id": group_id,
        "protocol_type": (group.protocol_type or "") if group is not None else "",
        "group_state": group.state if group is not None else GroupState.EMPTY,
        "group_type": _TYPE,
    }
