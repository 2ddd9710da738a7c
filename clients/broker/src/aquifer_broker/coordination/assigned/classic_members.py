"""Classic consumers inside a KIP-848 group, so that an application can migrate by rolling restart."""

import struct
from collections.abc import Iterable
from typing import Any, Final

from aquifer_core.bounds.coordination import CONVERTED_GROUP
from aquifer_core.formats.message_shape import ArrayTooLongError, array_check
from kio.schema.consumer_protocol_assignment.v0.data import ConsumerProtocolAssignment
from kio.schema.consumer_protocol_subscription.v0 import data as subscription_v0
from kio.schema.consumer_protocol_subscription.v1 import data as subscription_v1
from kio.schema.errors import ErrorCode
from kio.serial import entity_reader
from kio.serial.errors import SerialError

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.assigned.assignors import PartitionKey, by_topic
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import (
    JOIN_EPOCH,
    GroupError,
    GroupType,
    Heartbeat,
    Member,
)
from aquifer_broker.coordination.classic.group import Group
from aquifer_broker.coordination.classic.values import JoinRequest, MemberIdentity
from aquifer_broker.coordination.limits import check
from aquifer_broker.protocol.writer import message_bytes

_VERSION_0: Final = bytes(2)


def convert(classic: Group, view: ClusterView, now_ms: int) -> HeartbeatGroup:
    """Returns the consumer group that continues a classic group, with its members and their partitions.

    Raises:
        GroupError: The group uses a custom protocol or assignor, or is too large to convert.
    """
    refusal = GroupError(
        ErrorCode.group_id_not_found,
        "the classic group uses a custom protocol or assignor; stop its members first",
    )
    if classic.protocol_type != GroupType.CONSUMER:
        raise refusal
    # `protocols[0][1]` is the subscription that a member sent with its preferred protocol.
    bytes_to_parse = sum(
        len(member.protocols[0][1]) + len(member.assignment) for member in classic.members
    )
    check(CONVERTED_GROUP, bytes_to_parse)
    group = HeartbeatGroup(GroupType.CONSUMER, now_ms)
    group.epoch = classic.generation_id
    for classic_member in classic.members:
        try:
            topics, owned = _subscription(classic_member.protocols[0][1], view)
            if classic_member.assignment:
                assignment = _read(ConsumerProtocolAssignment, classic_member.assignment)
                # User data means a custom assignor, except that librdkafka echoes the sticky
                # assignor's state there, which the coordinator does not need.
                if assignment.user_data and classic.protocol_name != "cooperative-sticky":
                    raise refusal
                owned |= _partitions(assignment.assigned_partitions, view)
        except GroupError:
            raise refusal from None
        member = Member(
            member_id=classic_member.member_id,
            epoch=group.epoch,
            min_commit_epoch=group.epoch,
            client_id=classic_member.client_id,
            client_host=classic_member.client_host,
            instance_id=classic_member.group_instance_id,
            rebalance_timeout_ms=max(0, classic_member.rebalance_timeout_ms),
            classic_session_timeout_ms=classic_member.session_timeout_ms,
            topics=topics,
            target=owned,
            assigned=owned,
        )
        group.add(member)
    return group


def as_heartbeat(request: JoinRequest, member_id: str, view: ClusterView) -> Heartbeat:
    """Translates a classic JoinGroup request into the heartbeat with which a KIP-848 member joins."""
    if request.protocol_type != GroupType.CONSUMER or not request.protocols:
        raise GroupError(ErrorCode.inconsistent_group_protocol, "not a consumer")
    topics, owned = _subscription(request.protocols[0][1], view)
    return Heartbeat(
        member_id=member_id,
        epoch=JOIN_EPOCH,
        client_id=request.client_id,
        client_host=request.client_host,
        instance_id=request.identity.group_instance_id,
        rebalance_timeout_ms=max(0, request.rebalance_timeout_ms),
        classic_session_timeout_ms=request.session_timeout_ms,
        topics=topics,
        owned=owned,
    )


def validate(group: HeartbeatGroup, identity: MemberIdentity, generation_id: int) -> Member:
    """The classic member that sent a SyncGroup or Heartbeat."""
    member = group.member(identity.member_id, identity.group_instance_id)
    if not member.classic_session_timeout_ms:
        raise GroupError(ErrorCode.unknown_member_id, "not a classic member")
    if generation_id != member.epoch:
        raise GroupError(ErrorCode.illegal_generation, "the generation is not the member's epoch")
    return member


def encode_assignment(member: Member, view: ClusterView) -> bytes:
    """A member's partitions as a group leader would encode them."""
    topics = [
        {"topic": topic.name, "partitions": numbers}
        for topic_id, numbers in by_topic(member.assigned).items()
        if (topic := view.topic_by_id(topic_id))
    ]
    assignment = {"assigned_partitions": topics, "user_data": None}
    return _VERSION_0 + message_bytes(ConsumerProtocolAssignment, assignment)


def _subscription(metadata: bytes, view: ClusterView) -> tuple[list[str], set[PartitionKey]]:
    module = subscription_v0 if metadata.startswith(_VERSION_0) else subscription_v1
    subscription = _read(module.ConsumerProtocolSubscription, metadata)
    owned = getattr(subscription, "owned_partitions", ())
    return sorted(set(subscription.topics)), _partitions(owned, view)


def _read(schema: Any, data: bytes) -> Any:
    """Parses the consumer protocol's metadata of any version. Later versions only append fields."""
    try:
        array_check(schema)(memoryview(data), len(_VERSION_0))
        return entity_reader(schema)(data, len(_VERSION_0))[0]
    except SerialError, ValueError, IndexError, struct.error, ArrayTooLongError:
        raise GroupError(ErrorCode.inconsistent_group_protocol, "malformed metadata") from None


def _partitions(topics: Iterable[Any], view: ClusterView) -> set[PartitionKey]:
    """Converts the consumer protocol's lists of partitions to keys, without the partitions that do not exist."""
    return {
        (topic.topic_id, number)
        for assigned in topics
        if (topic := view.topic(assigned.topic))
        for number in assigned.partitions
        if 0 <= number < len(topic.partitions)
    }
