"""The audit log: `audit` events in the process's log, written at every log level."""

import logging
from collections import Counter, defaultdict
from typing import Any, Final

import structlog
from aquifer_core.runtime.limits import TokenBucket
from google.protobuf.message import Message

from aquifer_rpc.request_context import REQUEST_ID, current_trace_id, new_request_id

logger = structlog.wrap_logger(
    None, wrapper_class=structlog.make_filtering_bound_logger(logging.INFO)
)

_REFUSALS_PER_S: Final = 20
_REFUSAL_BURST_S: Final = 100
_MAX_PRINCIPALS: Final = 1024
_MAX_ITEMS: Final = 1000
_MAX_CHARACTERS: Final = 256
# An allow list, so that a new field with a secret or with records is never logged.
_TARGET_FIELDS: Final = frozenset(
    {"topic", "topics", "topic_id", "topic_ids", "partition", "name", "names", "id", "group_id"}
    | {"resource_type", "resource_name", "key", "key_id", "broker_id", "replicas", "total_count"}
    | {"offset", "start_offset", "end_offset", "log_start_offset", "state", "type"}
    | {"delete_remote", "dry_run", "validate_only", "heal", "unclean", "resume"}
    | {"principal", "host", "operation", "permission_type", "pattern_type", "mechanism"}
)

_refusals: Final[defaultdict[str, TokenBucket]] = defaultdict(
    lambda: TokenBucket(_REFUSALS_PER_S, burst_s=_REFUSAL_BURST_S)
)
_suppressed: Final[Counter[str]] = Counter()


def audit(*, principal: str, action: str, allowed: bool, **fields: Any) -> None:
    """Writes an event. Without a trace, the request id serves as the trace id.

    Refusals are rate limited per principal, so that they cannot fill the disk; the next one written
    counts the dropped ones in `suppressed`.
    """
    if not allowed:
        key = principal if principal in _refusals or len(_refusals) < _MAX_PRINCIPALS else ""
        if _refusals[key].delay_s():
            _suppressed[key] += 1
            return
        _refusals[key].take(1)
        if suppressed := _suppressed.pop(key, 0):
            fields["suppressed"] = suppressed
    fields.setdefault("trace_id", current_trace_id() or REQUEST_ID.get() or new_request_id())
    level = logging.INFO if allowed else logging.WARNING
    logger.log(level, "audit", principal=principal, action=action, allowed=allowed, **fields)


def describe_target(request: Message) -> dict[str, Any]:
    """The fields of a request that identify what it changes."""
    target: dict[str, Any] = {}
    field: Any
    for field in request.DESCRIPTOR.fields:
        if not _identifies_target(field):
            continue
        value = getattr(request, field.name)
        if field.is_repeated:
            if value:
                target[field.name] = [_describe(field, each) for each in value[:_MAX_ITEMS]]
            if len(value) > _MAX_ITEMS:
                target[f"{field.name}_count"] = len(value)
        elif not field.has_presence or request.HasField(field.name):
            target[field.name] = _describe(field, value)
    return target


def _identifies_target(field: Any) -> bool:
    if field.message_type is not None:
        return not field.message_type.GetOptions().map_entry
    return bool(field.name in _TARGET_FIELDS and field.type != field.TYPE_BYTES)


def _describe(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return describe_target(value)
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return field.enum_type.values_by_number[value].name
    return value[:_MAX_CHARACTERS] if isinstance(value, str) else value
