"""Bounds the lists of a request before its handler runs."""

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from aquifer_core.bounds import services as bounds
from aquifer_core.bounds.bound import Bound
from google.protobuf.message import Message

_PARTITIONS: Final = bounds.REQUEST_PARTITIONS
_OF_REQUEST: Final[Mapping[str, Bound]] = {
    "aquifer.broker.v1.DescribeLogsRequest": bounds.DESCRIBED_LOGS,
    "aquifer.broker.v1.ReportWalReferencesRequest": bounds.WAL_REPORTS,
    "aquifer.manager.v1.HeartbeatRequest": _PARTITIONS,
    "aquifer.manager.v1.OnLeadershipChangeRequest": _PARTITIONS,
    "aquifer.manager.v1.OnTopicConfigChangeRequest": _PARTITIONS,
    "aquifer.manager.v1.PauseTasksRequest": _PARTITIONS,
    "aquifer.manager.v1.ResumeTasksRequest": _PARTITIONS,
    "aquifer.manager.v1.StopPartitionsRequest": _PARTITIONS,
    "aquifer.metadata.v1.OnPartitionLeadershipChangesRequest": _PARTITIONS,
    "aquifer.metadata.v1.OnStopPartitionsRequest": _PARTITIONS,
    "aquifer.metadata.v1.RemoveWalFilesRequest": bounds.WAL_FILE_NAMES,
    "aquifer.metadata.v1.ReportLocalLogsRequest": _PARTITIONS,
    "aquifer.metadata.v1.UpdateTaskPausesRequest": _PARTITIONS,
    "aquifer.storage.v1.DeleteWalFilesRequest": bounds.WAL_FILE_NAMES,
}
"""Requests with a lower limit than `REQUEST_ELEMENTS`."""


def check_elements(request: object) -> None:
    """Refuses a request whose lists and maps, at any depth, have too many entries in total.

    Raises:
        InvalidRequestError: The request exceeds the limit for its type.
    """
    if not isinstance(request, Message) or not _fields_with_lists(request.DESCRIPTOR):
        return
    bound = _OF_REQUEST.get(request.DESCRIPTOR.full_name, bounds.REQUEST_ELEMENTS)
    # An element takes at least a byte, so ordinary requests need no counting.
    if request.ByteSize() > bound.most:
        bound.check(_count(request, bound.most))


def _count(message: Any, limit: int) -> int:
    """Counts the entries of a message's lists and maps, and stops once the count has passed `limit`."""
    count = 0
    for field in _fields_with_lists(message.DESCRIPTOR):
        value = getattr(message, field.name)
        if not field.is_repeated:  # The field is a nested message that contains lists.
            if message.HasField(field.name):
                count += _count(value, limit - count)
            continue
        count += len(value)
        element_type = field.message_type
        if element_type is not None and _fields_with_lists(element_type):
            is_map = element_type.GetOptions().map_entry
            elements = value.values() if is_map else value
            for element in elements:
                if count > limit:
                    break
                count += _count(element, limit - count)
    return count


@cache
def _fields_with_lists(descriptor: Any) -> tuple[Any, ...]:
    return tuple(field for field in descriptor.fields if _has_list(field, frozenset()))


def _has_list(field: Any, within: frozenset[str]) -> bool:
    """Whether a field is a list or map, or contains one. `within` stops recursive message types."""
    kind = field.message_type
    if field.is_repeated or kind is None or kind.full_name in within:
        return bool(field.is_repeated)
    return any(_has_list(nested, within | {kind.full_name}) for nested in kind.fields)
