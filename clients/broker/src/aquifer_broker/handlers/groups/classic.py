"""JoinGroup, SyncGroup, Heartbeat, LeaveGroup and FindCoordinator."""

from enum import IntEnum
from typing import Any

from aquifer_core.bounds.coordination import TRANSACTIONAL_ID
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic.values import JoinRequest, MemberIdentity, SyncRequest
from aquifer_broker.coordination.limits import check, in_turns
from aquifer_broker.handlers.groups.heartbeats import error_fields
from aquifer_broker.handlers.metadata import broker_entry
from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import millis


class _KeyType(IntEnum):
    GROUP = 0
    TRANSACTION = 1
    SHARE = 2


class FindCoordinatorHandler(ApiHandler):
    """Handles FindCoordinator v0 to v6."""

    async def __call__(self, call: Call) -> Answer:
        """One coordinator per key; up to v3 there is one key."""
        key_type = getattr(call.body, "key_type", _KeyType.GROUP)
        if hasattr(call.body, "coordinator_keys"):
            keys = in_turns(dict.fromkeys(call.body.coordinator_keys))
            found = [{"key": key, **await self._find(call, key_type, key)} async for key in keys]
            return {"coordinators": found}
        return await self._find(call, key_type, call.body.key)

    async def _find(self, call: Call, key_type: int, key: str) -> dict[str, Any]:
        missing = {
            "node_id": -1,
            "host": "",
            "port": -1,
            "error_code": ErrorCode.coordinator_not_available,
        }
        if key_type not in (_KeyType.GROUP, _KeyType.TRANSACTION):
            message = f"unknown coordinator type {key_type}"
            return {**missing, "error_code": ErrorCode.invalid_request, "error_message": message}
        # Unlike most later responses, this one has a message that can name the limit.
        try:
            if key_type == _KeyType.GROUP:
                await self._services.groups.check_id(key)
            else:
                check(TRANSACTIONAL_ID, len(key.encode()), ErrorCode.invalid_request)
        except Exception as error:
            return {**missing, **error_fields(error)}
        broker = self._services.placement.coordinator(key)
        entry = broker_entry(broker, call.client.listener) if broker is not None else None
        if entry is None:
            return {**missing, "error_message": "no broker is available"}
        entry.pop("rack")
        return {**entry, "error_code": ErrorCode.none, "error_message": None}


class JoinGroupHandler(ApiHandler):
    """Handles JoinGroup v0 to v9."""

    async def __call__(self, call: Call) -> Answer:
        """Waits for the rebalance."""
        body = call.body
        session_timeout_ms = millis(body.session_timeout)
        # v0 had one timeout for both.
        rebalance_timeout_ms = session_timeout_ms
        if hasattr(body, "rebalance_timeout"):
            rebalance_timeout_ms = millis(body.rebalance_timeout)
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

    async def __call__(self, call: Call) -> Answer:
        """Waits for the leader's assignment."""
        body = call.body
        # From v5 the client sends the protocol that it expects (KIP-559).
        if call.version >= 5 and (body.protocol_type is None or body.protocol_name is None):
            return {"error_code": ErrorCode.inconsistent_group_protocol, "assignment": b""}
        result = await self._services.groups.sync(
            body.group_id,
            SyncRequest(
                identity=_identity(body),
                generation_id=body.generation_id,
                protocol_type=getattr(body, "protocol_type", None),
                protocol_name=getattr(body, "protocol_name", None),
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

    async def __call__(self, call: Call) -> Answer:
        """Renews a member's session."""
        body = call.body
        groups = self._services.groups
        code = await groups.load(body.group_id)
        if code is ErrorCode.coordinator_load_in_progress:
            # As in Kafka: clients do not expect this code, and sessions start when the group is loaded.
            return {"error_code": ErrorCode.none}
        return {
            "error_code": code
            or groups.heartbeat(body.group_id, _identity(body), body.generation_id)
        }


class LeaveGroupHandler(ApiHandler):
    """Handles LeaveGroup v0 to v5."""

    async def __call__(self, call: Call) -> Answer:
        """Remove members; up to v2 a request has exactly one."""
        body = call.body
        leaving = body.members if hasattr(body, "members") else (body,)
        if code := await self._services.groups.load(body.group_id):
            return {"error_code": code, "members": ()}
        codes = self._services.groups.leave(body.group_id, list(map(_identity, leaving)))
        if isinstance(codes, ErrorCode):
            return {"error_code": codes, "members": ()}
        if ErrorCode.none in codes and (code := await self._services.groups.flush(body.group_id)):
            return {"error_code": code, "members": ()}
        if not hasattr(body, "members"):
            return {"error_code": codes[0]}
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


def _identity(body: Any) -> MemberIdentity:
    return MemberIdentity(
        member_id=body.member_id, group_instance_id=getattr(body, "group_instance_id", None)
    )
