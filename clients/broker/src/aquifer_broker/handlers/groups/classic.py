"""JoinGroup, SyncGroup, Heartbeat, LeaveGroup and FindCoordinator."""

from enum import IntEnum
from typing import Final

from aquifer_core.bounds.coordination import TRANSACTIONAL_ID
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic.values import JoinRequest, MemberIdentity, SyncRequest
from aquifer_broker.coordination.limits import check, in_turns
from aquifer_broker.handlers.groups.heartbeats import error_fields
from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, millis, no_error
from aquifer_broker.protocol.messages.requests import (
    FindCoordinatorRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupMemberIdentity,
    LeaveGroupRequest,
    SyncGroupRequest,
)
from aquifer_broker.protocol.messages.responses import (
    FindCoordinatorResponse,
    HeartbeatResponse,
    JoinGroupResponse,
    LeaveGroupResponse,
    SyncGroupResponse,
)

_BATCHED_KEYS_SINCE: Final = 4
_BATCHED_MEMBERS_SINCE: Final = 3


class _Found(ErrorFields):
    """A coordinator's address, or why there is none."""

    node_id: int
    host: str
    port: int


class _KeyType(IntEnum):
    GROUP = 0
    TRANSACTION = 1
    SHARE = 2


class FindCoordinatorHandler(ApiHandler):
    """Handles FindCoordinator v0 to v6."""

    async def __call__(self, call: Call[FindCoordinatorRequest]) -> FindCoordinatorResponse:
        """One coordinator per key; up to v3 there is one key."""
        if call.version < _BATCHED_KEYS_SINCE:
            return {**await self._find(call, call.body.key), "coordinators": ()}
        keys = in_turns(dict.fromkeys(call.body.coordinator_keys))
        return {"coordinators": [{"key": key, **await self._find(call, key)} async for key in keys]}

    async def _find(self, call: Call[FindCoordinatorRequest], key: str) -> _Found:
        """Returns the address of the coordinator of a group id or transactional id, or an error."""
        key_type = call.body.key_type
        no_coordinator: _Found = {
            "node_id": -1,
            "host": "",
            "port": -1,
            "error_code": ErrorCode.coordinator_not_available,
            "error_message": "no broker is available",
        }
        if key_type not in (_KeyType.GROUP, _KeyType.TRANSACTION):
            message = f"unknown coordinator type {key_type}"
            return {
                **no_coordinator,
                "error_code": ErrorCode.invalid_request,
                "error_message": message,
            }
        # An id that is too long is refused here, where an error message can name the limit. Most
        # later responses to the client have no field for a message.
        try:
            if key_type == _KeyType.GROUP:
                await self._services.groups.check_id(key)
            else:
                check(TRANSACTIONAL_ID, len(key.encode()), ErrorCode.invalid_request)
        except Exception as error:
            return {**no_coordinator, **error_fields(error)}
        broker = self._services.placement.coordinator(key)
        if broker is None or (endpoint := broker.endpoint(call.client.listener)) is None:
            return no_coordinator
        return {
            "node_id": broker.broker_id,
            "host": endpoint.host,
            "port": endpoint.port,
            **no_error(),
        }


class JoinGroupHandler(ApiHandler):
    """Handles JoinGroup v0 to v9."""

    async def __call__(self, call: Call[JoinGroupRequest]) -> JoinGroupResponse:
        """Adds the member to its group, and responds when the rebalance has formed a generation."""
        body = call.body
        session_timeout_ms = millis(body.session_timeout)
        # v0 had one timeout for both.
        rebalance_timeout_ms = (
            millis(body.rebalance_timeout) if call.version else session_timeout_ms
        )
        result = await self._services.groups.join(
            body.group_id,
            JoinRequest(
                identity=_identity(body),
                client_id=call.request.client_id or "",
                client_host=f"/{call.client.host}",
                session_timeout_ms=session_timeout_ms,
                rebalance_timeout_ms=rebalance_timeout_ms,
                protocol_type=body.protocol_type,
                protocols=tuple((protocol.name, protocol.metadata) for protocol in body.protocols),
                requires_known_member_id=call.version >= 4,
                can_skip_assignment=call.version >= 9,
            ),
        )
        name = result.protocol_name
        return {
            "error_code": result.error,
            "generation_id": result.generation_id,
            "protocol_type": result.protocol_type,
            # Nullable since v7.
            "protocol_name": name if name is not None or call.version >= 7 else "",
            "leader": result.leader_id,
            "skip_assignment": result.skip_assignment,
            "member_id": result.member_id,
            "members": [
                {
                    "member_id": member.member_id,
                    "group_instance_id": member.group_instance_id,
                    "metadata": member.metadata,
                }
                for member in result.members
            ],
        }


class SyncGroupHandler(ApiHandler):
    """Handles SyncGroup v0 to v5."""

    async def __call__(self, call: Call[SyncGroupRequest]) -> SyncGroupResponse:
        """Returns the member's assignment, once the group's leader has sent the assignments."""
        body = call.body
        # From v5 the client sends the protocol that it expects (KIP-559).
        if call.version >= 5 and (body.protocol_type is None or body.protocol_name is None):
            return {"error_code": ErrorCode.inconsistent_group_protocol, "assignment": b""}
        result = await self._services.groups.sync(
            body.group_id,
            SyncRequest(
                identity=_identity(body),
                generation_id=body.generation_id,
                protocol_type=body.protocol_type,
                protocol_name=body.protocol_name,
                assignments={
                    assignment.member_id: assignment.assignment for assignment in body.assignments
                },
            ),
        )
        return {
            "error_code": result.error,
            "protocol_type": result.protocol_type,
            "protocol_name": result.protocol_name,
            "assignment": result.assignment,
        }


class HeartbeatHandler(ApiHandler):
    """Handles Heartbeat v0 to v4."""

    async def __call__(self, call: Call[HeartbeatRequest]) -> HeartbeatResponse:
        """Renews a member's session."""
        body = call.body
        groups = self._services.groups
        code = await groups.load(body.group_id)
        if code is ErrorCode.coordinator_load_in_progress:
            # As in Kafka, the heartbeat succeeds: clients do not expect that error here, and the
            # members' sessions start only when the group is loaded.
            return {"error_code": ErrorCode.none}
        return {
            "error_code": code
            or groups.heartbeat(body.group_id, _identity(body), body.generation_id)
        }


class LeaveGroupHandler(ApiHandler):
    """Handles LeaveGroup v0 to v5."""

    async def __call__(self, call: Call[LeaveGroupRequest]) -> LeaveGroupResponse:
        """Removes members from a group, and stores the group if any has left.

        Up to v2 a request has exactly one member, whose error is that of the whole response.
        """
        body = call.body
        is_batch = call.version >= _BATCHED_MEMBERS_SINCE
        leaving = (
            list(map(_identity, body.members))
            if is_batch
            else [MemberIdentity(member_id=body.member_id, group_instance_id=None)]
        )
        if code := await self._services.groups.load(body.group_id):
            return {"error_code": code, "members": ()}
        codes = self._services.groups.leave(body.group_id, leaving)
        if isinstance(codes, ErrorCode):
            return {"error_code": codes, "members": ()}
        any_has_left = ErrorCode.none in codes
        if any_has_left and (code := await self._services.groups.flush(body.group_id)):
            return {"error_code": code, "members": ()}
        if not is_batch:
            return {"error_code": codes[0], "members": ()}
        return {
            "error_code": ErrorCode.none,
            "members": [
                {
                    "member_id": member.member_id,
                    "group_instance_id": member.group_instance_id,
                    "error_code": code,
                }
                for member, code in zip(leaving, codes, strict=True)
            ],
        }


def _identity(
    body: JoinGroupRequest | SyncGroupRequest | HeartbeatRequest | LeaveGroupMemberIdentity,
) -> MemberIdentity:
    return MemberIdentity(member_id=body.member_id, group_instance_id=body.group_instance_id)
