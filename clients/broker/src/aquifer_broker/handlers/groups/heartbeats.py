"""ConsumerGroupHeartbeat, ConsumerGroupDescribe, ShareGroupHeartbeat and ShareGroupDescribe."""

import asyncio
import uuid
from typing import Any

import structlog
from aquifer_core.bounds.coordination import SUBSCRIBED_NAME
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.assignors import PartitionKey, by_topic
from aquifer_broker.coordination.assigned.values import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    GroupError,
    GroupType,
    Heartbeat,
    Member,
)
from aquifer_broker.coordination.limits import check, check_names, in_turns
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import coordinator_error_code

logger = structlog.get_logger(__name__)


def error_fields(
    error: Exception, unavailable: ErrorCode = ErrorCode.coordinator_not_available
) -> dict[str, Any]:
    """The error code and message of a failed group request."""
    code = coordinator_error_code(error, unavailable)
    if code is ErrorCode.unknown_server_error:
        logger.error("group_request_failed", exc_info=error)
    return {"error_code": code, "error_message": str(error)[:1000]}


def partition_key(topic_id: uuid.UUID | None, number: int) -> PartitionKey:
    """A partition of a request; kio decodes the zero id as None."""
    return KafkaUuid(topic_id.bytes) if topic_id else KafkaUuid.ZERO, number


class GroupHeartbeatHandler:
    """Serves ConsumerGroupHeartbeat v0 and v1, or ShareGroupHeartbeat v1."""

    def __init__(self, services: BrokerServices, kind: GroupType) -> None:
        self._groups = services.groups
        self._kind = kind

    async def __call__(self, call: Call) -> Answer:
        """Joins, renews or ends a membership."""
        group_id = call.body.group_id
        settings = self._groups.configs.membership(group_id, self._kind)
        try:
            request = _heartbeat(call)
            self._validate(group_id, request, settings.assignors)
            epoch, assigned = await self._groups.member_heartbeat(group_id, self._kind, request)
        except Exception as error:
            return {**error_fields(error), "member_epoch": 0, "heartbeat_interval": 0}
        topics = [
            {"topic_id": topic_id, "partitions": numbers}
            for topic_id, numbers in by_topic(assigned or ()).items()
        ]
        return {
            "error_code": ErrorCode.none,
            "member_id": request.member_id,
            "member_epoch": epoch,
            "heartbeat_interval": settings.heartbeat_interval_ms if epoch >= 0 else 0,
            "assignment": None if assigned is None else {"topic_partitions": topics},
        }

    def _validate(self, group_id: str, request: Heartbeat, assignors: tuple[str, ...]) -> None:
        names = (group_id, request.member_id, request.instance_id, request.rack_id)
        if any(name is not None and not name.strip() for name in names):
            raise InvalidRequestError("group, member, instance and rack ids must not be empty")
        if request.epoch < (STATIC_LEAVE_EPOCH if request.instance_id else LEAVE_EPOCH):
            raise InvalidRequestError(f"member epoch {request.epoch} is invalid for this member")
        if request.epoch >= JOIN_EPOCH:
            check_names(request.rack_id)
            check(
                SUBSCRIBED_NAME,
                max(map(len, request.topics or ()), default=0),
                ErrorCode.invalid_request,
            )
        if request.epoch == JOIN_EPOCH:
            check_names(request.member_id, request.instance_id, request.client_id)
            is_share = self._kind is GroupType.SHARE
            if (request.topics, request.regex) == (None, None) or (is_share and not request.topics):
                raise InvalidRequestError("the first heartbeat needs a subscription")
            if not is_share and (request.rebalance_timeout_ms is None or request.owned != set()):
                raise InvalidRequestError(
                    "the first heartbeat needs a rebalance timeout and an empty list of partitions"
                )
        if request.assignor not in (None, *assignors):
            raise GroupError(
                ErrorCode.unsupported_assignor,
                f"the assignor must be one of {', '.join(assignors)}",
            )


def _heartbeat(call: Call) -> Heartbeat:
    body = call.body
    timeout_ms = millis(body.rebalance_timeout) if hasattr(body, "rebalance_timeout") else -1
    names, owned = body.subscribed_topic_names, getattr(body, "topic_partitions", None)
    if owned is not None:
        owned = {
            partition_key(topic.topic_id, number) for topic in owned for number in topic.partitions
        }
    # From v1, clients generate their own ids (KIP-1082).
    needs_id = not body.member_id and call.version == 0 and body.member_epoch == JOIN_EPOCH
    return Heartbeat(
        member_id=str(KafkaUuid.random()) if needs_id else body.member_id,
        epoch=body.member_epoch,
        client_id=call.request.client_id or "",
        client_host=f"/{call.client.host}",
        instance_id=getattr(body, "instance_id", None),
        rack_id=body.rack_id,
        rebalance_timeout_ms=timeout_ms if timeout_ms >= 0 else None,
        topics=None if names is None else sorted(set(names)),
        regex=getattr(body, "subscribed_topic_regex", None),
        assignor=getattr(body, "server_assignor", None),
        owned=owned,
        allows_topic=call.allows_topic,
    )


class GroupDescribeHandler:
    """Serves ConsumerGroupDescribe v0 and v1, or ShareGroupDescribe v1."""

    def __init__(self, services: BrokerServices, kind: GroupType) -> None:
        self._services = services
        self._kind = kind

    async def __call__(self, call: Call) -> Answer:
        """GROUP_ID_NOT_FOUND for a classic group makes clients fall back to DescribeGroups."""
        group_ids = in_turns(dict.fromkeys(call.body.group_ids))
        groups = [{"group_id": key, **await self._one(key)} async for key in group_ids]
        return {"groups": groups}

    async def _one(self, group_id: str) -> dict[str, Any]:
        try:
            group = await self._services.groups.require(group_id, self._kind)
        except Exception as error:
            return {
                **error_fields(error),
                "group_state": "",
                "group_epoch": 0,
                "assignment_epoch": 0,
                "assignor_name": "",
                "members": (),
            }
        described = {
            "error_code": ErrorCode.none,
            "group_state": group.state,
            "group_epoch": group.epoch,
            "assignment_epoch": group.epoch,
            "assignor_name": group.assignor,
            "members": [self._member(member) for member in group.members.values()],
        }
        # One group can take long to describe.
        await asyncio.sleep(0)
        return described

    def _member(self, member: Member) -> dict[str, Any]:
        described = {
            "member_id": member.member_id,
            "rack_id": member.rack_id,
            "member_epoch": member.epoch,
            "client_id": member.client_id,
            "client_host": member.client_host,
            "subscribed_topic_names": member.topics,
            "assignment": self._assignment(member.assigned | member.revoking),
        }
        if self._kind is GroupType.SHARE:
            return described
        return {
            **described,
            "instance_id": member.instance_id,
            "subscribed_topic_regex": member.regex,
            "target_assignment": self._assignment(member.target),
            "member_type": 0 if member.classic_session_timeout_ms else 1,
        }

    def _assignment(self, partitions: set[PartitionKey]) -> dict[str, Any]:
        return {
            "topic_partitions": [
                {"topic_id": topic_id, "topic_name": topic.name, "partitions": numbers}
                for topic_id, numbers in by_topic(partitions).items()
                if (topic := self._services.view.topic_by_id(topic_id))
            ]
        }
