"""Parses consumer subscriptions from JoinGroup metadata."""

import struct
from collections.abc import Iterable

from aquifer_core.formats.message_shape import ArrayTooLongError, array_check
from kio.schema.consumer_protocol_subscription.v0.data import ConsumerProtocolSubscription
from kio.serial import entity_reader
from kio.serial.errors import SerialError
from kio.serial.readers import read_int16

_read_subscription = entity_reader(ConsumerProtocolSubscription)
_check_subscription = array_check(ConsumerProtocolSubscription)


def topics_of(subscriptions: Iterable[bytes]) -> frozenset[str] | None:
    """The topics that subscriptions name; None if one is unreadable."""
    topics: set[str] = set()
    for metadata in subscriptions:
        try:
            # The version is skipped, because later versions only add fields at the end.
            _, version_bytes = read_int16(metadata, 0)
            _check_subscription(memoryview(metadata), version_bytes)
            subscription, _ = _read_subscription(metadata, version_bytes)
        except SerialError, ValueError, IndexError, struct.error, ArrayTooLongError:
            return None
        topics.update(subscription.topics)
    return frozenset(topics)


def has_same_topics(before: bytes, after: bytes) -> bool:
    """Whether two subscriptions differ at most in owned partitions, user data and the like."""
    if before == after:
        return True
    topics = topics_of([before])
    return topics is not None and topics == topics_of([after])
