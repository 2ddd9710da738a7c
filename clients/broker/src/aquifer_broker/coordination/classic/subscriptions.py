"""Parses consumer subscriptions from JoinGroup metadata."""

import struct
from collections.abc import Container

from kio.schema.consumer_protocol_subscription.v0.data import ConsumerProtocolSubscription
from kio.serial import entity_reader
from kio.serial.errors import SerialError
from kio.serial.readers import read_int16

from aquifer_broker.coordination.classic.group import Group
from aquifer_broker.protocol.request_shape import ArrayTooLongError, array_check

_read_subscription = entity_reader(ConsumerProtocolSubscription)
_check_subscription = array_check(ConsumerProtocolSubscription)


def subscribed_topics(group: Group, among: Container[str] | None = None) -> set[str]:
    """Topics that members of a consumer group subscribe to; unreadable metadata counts as none.

    It works on a snapshot of the members, so it may run in a thread.
    """
    topics: set[str] = set()
    for metadata in {member.metadata(group.protocol_name) for member in group.members}:
        try:
            # Later versions only add fields at the end.
            _, size = read_int16(metadata, 0)
            _check_subscription(memoryview(metadata), size)
            subscription, _ = _read_subscription(metadata, size)
        except (SerialError, ValueError, IndexError, struct.error, ArrayTooLongError):
            continue
        topics.update(each for each in subscription.topics if among is None or each in among)
    return topics
