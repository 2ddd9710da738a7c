"""Writes the audit events of Kafka requests.

An event lists *actions* (an operation on a resource, which was granted or denied) and *changes*
(what the request did). A change is *unconfirmed* if it may or may not have happened.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Final, Protocol, runtime_checkable

from aquifer_rpc.auth.audit import audit
from aquifer_rpc.auth.changes import UNCONFIRMED, Change, per_event
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Action
from aquifer_broker.handlers.authorization.changes import CHANGES
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.versions import ApiKey

_MAX_LOGGED_DENIALS: Final = 20
_GRANTS_PER_EVENT: Final = 1_000
_MAY_HAVE_SUCCEEDED: Final = (ErrorCode.request_timed_out, ErrorCode.unknown_server_error)


@runtime_checkable
class _CanValidate(Protocol):
    """A request that may ask to be validated and not executed."""

    @property
    def validate_only(self) -> bool: ...


def _audit(call: Call, *, allowed: bool, **fields: object) -> None:
    """Writes one audit event for a request.

    It omits the client id, because the client id with which a broker connects is a secret.
    """
    audit(
        principal=call.client.principal or "",
        action=call.request.api_key.name.title().replace("_", ""),
        allowed=allowed,
        listener=call.client.listener,
        client=call.client.host,
        **fields,
    )


def audit_denials(call: Call, denied: Sequence[Action]) -> None:
    """Writes one event with the first denials of a request."""
    _audit(call, allowed=False, resources=_describe(denied[:_MAX_LOGGED_DENIALS]))


def audit_changes(call: Call, changes: Iterable[Change]) -> None:
    """Writes changes that a request has caused and does not wait for."""
    for some in per_event(changes):
        _audit(call, allowed=True, changes=some)


async def audit_outcome(call: Call, granted: Sequence[Action], response: object) -> None:
    """Writes the granted actions and the changes of an administrative request to the audit log.

    They are split over as many events as needed, so that a long request cannot hide a change. The
    `response` is None if the handler has raised or was cancelled.
    """
    distinct = list(dict.fromkeys(granted))
    grant_chunks = (
        distinct[start : start + _GRANTS_PER_EVENT]
        for start in range(0, len(distinct), _GRANTS_PER_EVENT)
    )
    change_chunks = per_event(_changes(call, response))
    # For some APIs, each confirmed change is also written as text, in the field `changed`.
    text_of = _TEXTS.get(call.request.api_key)
    for event_index, (actions, changes) in enumerate(zip_longest(grant_chunks, change_chunks)):
        if event_index:
            await asyncio.sleep(0)
        fields: dict[str, object] = {"resources": _describe(actions)} if actions else {}
        if changes:
            fields["changes"] = changes
            if text_of is not None:
                fields["changed"] = [
                    text_of(change) for change in changes if "unconfirmed" not in change
                ]
        _audit(call, allowed=True, **fields)


def _changes(call: Call, response: object) -> Iterator[Change]:
    """Yields the changes that a request has made or may have made.

    A change that timed out or got an unknown error is marked as unconfirmed. Without a `response`
    nothing is known, so the only item is the unconfirmed mark itself.
    """
    describe = CHANGES.get(call.request.api_key)
    if describe is None or (isinstance(call.body, _CanValidate) and call.body.validate_only):
        return
    if response is None:
        yield dict(UNCONFIRMED)
        return
    for code, change in describe(call.body, response):
        if not code:
            yield change
        elif code in _MAY_HAVE_SUCCEEDED:
            yield change | UNCONFIRMED


def _describe(actions: Sequence[Action]) -> list[str]:
    return [
        f"{operation.name} {resource.name} {name[:256]}"
        for operation, resource, name in dict.fromkeys(actions)
    ]


def _acl_text(change: Change) -> str:
    return "{} {} from {} {} {} {} {}".format(*change.values())


def _quota_text(change: Change) -> str:
    names = sorted(change["entity"].items(), reverse=True)
    entity = " ".join(f"{kind}={name or '<default>'}" for kind, name in names)
    return f"{entity} {change['key']}={'none' if change['value'] is None else int(change['value'])}"


_TEXTS: Final[Mapping[ApiKey, Callable[[Change], str]]] = {
    ApiKey.CREATE_ACLS: _acl_text,
    ApiKey.DELETE_ACLS: _acl_text,
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: lambda change: change["user"],
    ApiKey.ALTER_CLIENT_QUOTAS: _quota_text,
}
"""The released field `changed`, which has each change as a line of text."""
