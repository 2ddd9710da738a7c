"""Parses the assignments of classic consumers.

Import this module on use: kio would slow down the start of every command.
"""

import struct

from aquifer_core.formats.message_shape import ArrayTooLongError, array_check
from kio.schema.consumer_protocol_assignment.v0.data import ConsumerProtocolAssignment
from kio.serial import entity_reader
from kio.serial.errors import SerialError

_check = array_check(ConsumerProtocolAssignment)


def assigned_partitions(assignment: bytes) -> list[tuple[str, int]]:
    """Parses a classic consumer's assignment; empty if it has another format."""
    try:
        # The version comes first, and later versions only append fields.
        _check(memoryview(assignment), 2)
        parsed, _ = entity_reader(ConsumerProtocolAssignment)(assignment, 2)
    except SerialError, ValueError, IndexError, struct.error, ArrayTooLongError:
        return []
    return [(topic.topic, n) for topic in parsed.assigned_partitions for n in topic.partitions]
