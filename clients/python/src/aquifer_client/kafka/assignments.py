"""Parses the assignments of classic consumers.

Import this module on use: kio would slow down the start of every command.
"""

import struct
from typing import Final

from aquifer_core.formats.message_shape import ArrayTooLongError, array_check
from kio.schema.consumer_protocol_assignment.v0.data import ConsumerProtocolAssignment
from kio.serial import entity_reader
from kio.serial.errors import SerialError

_VERSION_BYTES: Final = 2
_check_array_lengths = array_check(ConsumerProtocolAssignment)


def assigned_partitions(assignment: bytes) -> list[tuple[str, int]]:
    """Returns the partitions in a classic consumer's assignment, or an empty list if it has another format."""
    try:
        # The version comes first, and later versions only append fields.
        _check_array_lengths(memoryview(assignment), _VERSION_BYTES)
        parsed, _ = entity_reader(ConsumerProtocolAssignment)(assignment, _VERSION_BYTES)
    except SerialError, ValueError, IndexError, struct.error, ArrayTooLongError:
        return []
    return [(topic.topic, n) for topic in parsed.assigned_partitions for n in topic.partitions]
