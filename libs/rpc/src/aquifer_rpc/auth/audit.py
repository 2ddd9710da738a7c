"""The audit log: `audit` events in the process's log, written at every log level."""

import itertools
import logging
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import lru_cache
from typing import Any, Final

import structlog
from aquifer_core.bounds.text import AUDIT_RATE, LOG_COLLECTION
from aquifer_core.runtime.limits import TokenBucket
from google.protobuf.message import Message

from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.request_context import REQUEST_ID, current_trace_id, new_request_id

logger = structlog.wrap_logger(
    None, wrapper_class=structlog.make_filtering_bound_logger(logging.INFO)
)

_BURST_S: Final = 100
_EVENT_CHARACTERS: Final = 512
"""The rate limit counts an event once more for each this many characters."""
_REPORT_INTERVAL_S: Final = 10.0
_MAX_BUDGETS: Final = 2048
_RECENT_EVENTS: Final = 4096
_MAX_ITEMS: Final = 1000
_MAX_CHARACTERS: Final = 256
# An allow list, so that a new field with a secret or with records is never logged.
_TARGET_FIELDS: Final = frozenset(
    {"topic", "topics", "topic_id", "topic_ids", "partition", "name", "names", "id", "group_id"}
    | {"resource_type", "resource_name", "key", "key_id", "broker_id", "replicas", "total_count"}
    | {"offset", "start_offset", "end_offset", "log_start_offset", "state", "type", "segment_ids"}
    | {"delete_remote", "dry_run", "validate_only", "heal", "unclean", "resume"}
    | {"principal", "host", "operation", "permission_type", "pattern_type", "mechanism"}
    | {"quota_type", "user", "client_id", "bytes_per_second"}
)

_budgets: Final[defaultdict[tuple[str, bool], TokenBucket]] = defaultdict(
    lambda: TokenBucket(AUDIT_RATE.most, burst_s=_BURST_S)
)
_suppressed: Final[Counter[tuple[str, bool]]] = Counter()


def audit(*, principal: str, action: str, allowed: bool, **fields: Any) -> None:
    """Writes an audit event. Without a trace, the request id serves as the trace id.

    Refusals and repeated calls are rate limited for each principal, so that they cannot fill the
    disk. A call with a confirmed change in `fields["changes"]` is always written, because a flood
    must not hide a deletion. So is an allowed call that does not repeat a recent one.

    The next event of the same principal and outcome counts the dropped events in `suppressed`.
    """
    key = (principal, allowed)
    if key not in _budgets and len(_budgets) >= _MAX_BUDGETS:
        # Further principals share one budget.
        key = ("", allowed)
    has_confirmed_change = any("unconfirmed" not in change for change in fields.get("changes", ()))
    text = "" if has_confirmed_change else ascii(fields)
    if not allowed:
        is_rate_limited = True
    elif has_confirmed_change:
        is_rate_limited = False
    else:
        recent_equal_events = next(_occurrences(hash((principal, action, text))))
        is_rate_limited = recent_equal_events > 0
    if is_rate_limited:
        if _budgets[key].delay_s():  # The token bucket is empty.
            _suppressed[key] += 1
            return
        # A long event costs more tokens.
        _budgets[key].take(1 + min(len(text), LOG_COLLECTION.most) // _EVENT_CHARACTERS)
    if suppressed := _suppressed.pop(key, 0):
        fields["suppressed"] = suppressed
    fields.setdefault("trace_id", current_trace_id() or REQUEST_ID.get() or new_request_id())
    level = logging.INFO if allowed else logging.WARNING
    logger.log(level, "audit", principal=principal, action=action, allowed=allowed, **fields)


@asynccontextmanager
async def reporting_suppressed(owner: str) -> AsyncIterator[None]:
    """Writes the counts of dropped events periodically while the block runs, and at its end.

    Otherwise only a later event would report them, and a flood may have none.
    """

    async def report() -> None:
        while _suppressed:
            (principal, allowed), count = _suppressed.popitem()
            fields = {"principal": principal, "allowed": allowed, "suppressed": count}
            logger.warning("audit", action="Suppressed", **fields)

    try:
        async with SupervisedLoop(f"{owner} audit log", report, interval_s=_REPORT_INTERVAL_S):
            yield
    finally:
        await report()


@lru_cache(_RECENT_EVENTS)
def _occurrences(_fingerprint: int) -> Iterator[int]:
    """Returns an event's counter. It counts from 0, and starts again for an event that is no longer recent."""
    return itertools.count()


def describe_target(request: Message) -> dict[str, Any]:
    """Returns the fields of a request that identify what it changes, with nested messages as dicts.

    Only scalar fields on the allow list are included. A long list is cut, and its length is added
    as `NAME_count`.
    """
    target: dict[str, Any] = {}
    field: Any
    for field in request.DESCRIPTOR.fields:
        if not _identifies_target(field):
            continue
        value = getattr(request, field.name)
        if field.is_repeated:
            if value:
                target[field.name] = [_describe(field, element) for element in value[:_MAX_ITEMS]]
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
