"""ConsumerGroupHeartbeat, ConsumerGroupDescribe, ShareGroupHeartbeat and ShareGroupDescribe."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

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
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, millis, no_error
from aquifer_broker.protocol.error_codes import coordinator_error_code
from aquifer_broker.protocol.messages.requests import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupHeartbeatRequest,
    ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest,
)
from aquifer_broker.protocol.messages.responses import (
    ConsumerGroupDescribeAssignment,
    ConsumerGroupDescribeMember,
    ConsumerGroupDescribeResponse,
    ConsumerGroupHeartbeatResponse,
    ConsumerGroupHeartbeatResponseTopicPartitions,
    ShareGroupDescribeMember,
    ShareGroupDescribeResponse,
    ShareGroupHeartbeatResponse,
)

logger = structlog.get_logger(__name__)

# The member types of ConsumerGroupDescribe.
_CLASSIC_MEMBER: Final = 0
_CONSUMER_MEMBER: Final = 1
_NOT_REPORTED: Final = -(2**31)
"""Kafka's default for authorized operations. `authorization.operations` replaces it on request."""


def error_fields(
    error: Exception, unavailable: ErrorCode = ErrorCode.coordinator_not_available
) -> ErrorFields:
    """The error code and message of a failed group request."""
    code = coordinator_error_code(error, unavailable)
    if code is ErrorCode.unknown_server_error:
        logger.error("group_request_failed", exc_info=error)
    return {"error_code": code, "error_message": str(error)[:1000]}


def partition_key(topic_id: uuid.UUID | None, number: int) -> PartitionKey:
    """A partition of a request; kio decodes the zero id as None."""
    return KafkaUuid(topic_id.bytes) if topic_id else KafkaUuid.ZERO, number


class GroupHeartbeatHandlers:
    """Serves ConsumerGroupHeartbeat v0 and v1, and ShareGroupHeartbeat v1."""

    def __init__(self, services: BrokerServices) -> None:
        self._groups = services.groups

    def consumer(
        self, call: Call[ConsumerGroupHeartbeatRequest]
    ) -> Awaitable[ConsumerGroupHeartbeatResponse]:
        """Joins, renews or ends the membership in a consumer group."""
        return self._serve(call.body.group_id, GroupType.CONSUMER, _consumer_heartbeat(call))

    def share(
        self, call: Call[ShareGroupHeartbeatRequest]
    ) -> Awaitable[ShareGroupHeartbeatResponse]:
        """Joins, renews or ends the membership in a share group."""
        return self._serve(call.body.group_id, GroupType.SHARE, _share_heartbeat(call))

    async def _serve(
        self, group_id: str, kind: GroupType, request: Heartbeat
    ) -> ConsumerGroupHeartbeatResponse:
        """Validates and applies a heartbeat, and returns the response, which both APIs share.

        A negative member epoch means that the member has left, so it gets no heartbeat interval.
        """
        settings = self._groups.configs.membership(group_id, kind)
        try:
            self._validate(group_id, kind, request, settings.assignors)
            epoch, assigned = await self._groups.member_heartbeat(group_id, kind, request)
        except Exception as error:
            return {
                **error_fields(error),
                "member_id": None,
                "member_epoch": 0,
                "heartbeat_interval": 0,
                "assignment": None,
            }
        topics: list[ConsumerGroupHeartbeatResponseTopicPartitions] = [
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

    def _validate(
        self, group_id: str, kind: GroupType, request: Heartbeat, assignors: tuple[str, ...]
    ) -> None:
        """Raises if a heartbeat's fields are invalid for its member epoch.

        `JOIN_EPOCH` (0) joins the group, `LEAVE_EPOCH` (-1) leaves it, and `STATIC_LEAVE_EPOCH`
        (-2) is only for a static member. `assignors` are the names that the group allows.
        """
        names = (group_id, request.member_id, request.instance_id, request.rack_id)
        if any(name is not None and not name.strip() for name in names):
            raise InvalidRequestError("group, member, instance and rack ids must not be empty")
        lowest_epoch = STATIC_LEAVE_EPOCH if request.instance_id else LEAVE_EPOCH
        if request.epoch < lowest_epoch:
            raise InvalidRequestError(f"member epoch {request.epoch} is invalid for this member")
        if request.epoch >= JOIN_EPOCH:
            # `check_names` and `check` enforce limits on length. A leaving member is exempt.
            check_names(request.rack_id)
            longest_topic_name = max(map(len, request.topics or ()), default=0)
            check(SUBSCRIBED_NAME, longest_topic_name, ErrorCode.invalid_request)
        if request.epoch == JOIN_EPOCH:
            check_names(request.member_id, request.instance_id, request.client_id)
            is_share = kind is GroupType.SHARE
            lacks_subscription = request.topics is None and request.regex is None
            if lacks_subscription or (is_share and not request.topics):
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


def _consumer_heartbeat(call: Call[ConsumerGroupHeartbeatRequest]) -> Heartbeat:
    """Converts a ConsumerGroupHeartbeat request, and generates the id of a new v0 member."""
    body, owned = call.body, None
    timeout_ms, names = millis(body.rebalance_timeout), body.subscribed_topic_names
    if body.topic_partitions is not None:
        owned = {
            partition_key(topic.topic_id, number)
            for topic in body.topic_partitions
            for number in topic.partitions
        }
    # From v1, clients generate their own ids (KIP-1082).
    needs_id = not body.member_id and call.version == 0 and body.member_epoch == JOIN_EPOCH
    return Heartbeat(
        member_id=str(KafkaUuid.random()) if needs_id else body.member_id,
        epoch=body.member_epoch,
        client_id=call.request.client_id or "",
        client_host=f"/{call.client.host}",
        instance_id=body.instance_id,
        rack_id=body.rack_id,
        rebalance_timeout_ms=timeout_ms if timeout_ms >= 0 else None,
        topics=None if names is None else sorted(set(names)),
        regex=body.subscribed_topic_regex,
        assignor=body.server_assignor,
        owned=owned,
        allows_topic=call.allows_topic,
    )


def _share_heartbeat(call: Call[ShareGroupHeartbeatRequest]) -> Heartbeat:
    body, names = call.body, call.body.subscribed_topic_names
    return Heartbeat(
        member_id=body.member_id,
        epoch=body.member_epoch,
        client_id=call.request.client_id or "",
        client_host=f"/{call.client.host}",
        rack_id=body.rack_id,
        topics=None if names is None else sorted(set(names)),
        allows_topic=call.allows_topic,
    )


class _GroupFields(ErrorFields):
    """What the descriptions of both kinds of group have, apart from the members."""

    group_id: str
    group_state: str
    group_epoch: int
    assignment_epoch: int
    assignor_name: str
    authorized_operations: int


class GroupDescribeHandlers:
    """Serves ConsumerGroupDescribe v0 and v1, and ShareGroupDescribe v1."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services

    async def consumer(
        self, call: Call[ConsumerGroupDescribeRequest]
    ) -> ConsumerGroupDescribeResponse:
        """Describes consumer groups.

        A classic group gets GROUP_ID_NOT_FOUND, which makes clients fall back to DescribeGroups.
        """
        groups = await self._describe(call.body.group_ids, GroupType.CONSUMER, self._consumer)
        return {"groups": [{**fields, "members": members} for fields, members in groups]}

    async def share(self, call: Call[ShareGroupDescribeRequest]) -> ShareGroupDescribeResponse:
        """Describes share groups."""
        groups = await self._describe(call.body.group_ids, GroupType.SHARE, self._member)
        return {"groups": [{**fields, "members": members} for fields, members in groups]}

    async def _describe[Described](
        self, group_ids: Iterable[str], kind: GroupType, describe: Callable[[Member], Described]
    ) -> list[tuple[_GroupFields, list[Described]]]:
        distinct = in_turns(dict.fromkeys(group_ids))
        return [await self._one(group_id, kind, describe) async for group_id in distinct]

    async def _one[Described](
        self, group_id: str, kind: GroupType, describe: Callable[[Member], Described]
    ) -> tuple[_GroupFields, list[Described]]:
        """Returns a group's fields and its members, each converted by `describe`.

        If the group cannot be found or is not of this `kind`, the fields carry the error.
        """
        try:
            group = await self._services.groups.require(group_id, kind)
        except Exception as error:
            failed: _GroupFields = {
                **error_fields(error),
                "group_id": group_id,
                "group_state": "",
                "group_epoch": 0,
                "assignment_epoch": 0,
                "assignor_name": "",
                "authorized_operations": _NOT_REPORTED,
            }
            return failed, []
        fields: _GroupFields = {
            **no_error(),
            "group_id": group_id,
            "group_state": group.state,
            "group_epoch": group.epoch,
            "assignment_epoch": group.epoch,
            "assignor_name": group.assignor,
            "authorized_operations": _NOT_REPORTED,
        }
        members = [describe(member) for member in group.members.values()]
        # One group can take long to describe, so other requests get a turn after each.
        await asyncio.sleep(0)
        return fields, members

    def _member(self, member: Member) -> ShareGroupDescribeMember:
        return {
            "member_id": member.member_id,
            "rack_id": member.rack_id,
            "member_epoch": member.epoch,
            "client_id": member.client_id,
            "client_host": member.client_host,
            "subscribed_topic_names": member.topics,
            "assignment": self._assignment(member.assigned | member.revoking),
        }

    def _consumer(self, member: Member) -> ConsumerGroupDescribeMember:
        return {
            **self._member(member),
            "instance_id": member.instance_id,
            "subscribed_topic_regex": member.regex,
            "target_assignment": self._assignment(member.target),
            # Only a member that uses the classic protocol has a `classic_session_timeout_ms`.
            "member_type": _CLASSIC_MEMBER
            if member.classic_session_timeout_ms
            else _CONSUMER_MEMBER,
        }

    def _assignment(self, partitions: set[PartitionKey]) -> ConsumerGroupDescribeAssignment:
        return {
            "topic_partitions": [
                {"topic_id": topic_id, "topic_name": topic.name, "partitions": numbers}
                for topic_id, numbers in by_topic(partitions).items()
                if (topic := self._services.view.topic_by_id(topic_id))
            ]
        }
