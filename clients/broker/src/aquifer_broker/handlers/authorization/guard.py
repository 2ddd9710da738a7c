"""Wraps each handler in its API's rule, and audits the decisions."""

from collections.abc import Sequence
from typing import Any, Final

from aquifer_rpc.auth.audit import audit

from aquifer_broker.handlers.authorization.access import Access, Action
from aquifer_broker.handlers.authorization.operations import REPORTING_APIS, add_operations
from aquifer_broker.handlers.authorization.produce_grants import ProduceGrants
from aquifer_broker.handlers.authorization.rules.parts import NextHandler
from aquifer_broker.handlers.authorization.rules.table import ADMINISTRATIVE_RULES, RULES
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.versions import ApiKey

_MAX_LOGGED_DENIALS: Final = 20
_GRANTS_PER_EVENT: Final = 1_000


def authorized(services: BrokerServices, api_key: ApiKey, handler: NextHandler) -> NextHandler:
    """The handler behind its rule. Raises `KeyError` for an API without one."""
    security, rule = services.security, RULES[api_key]
    # The rule for markers applies even without an authorizer.
    is_audited = api_key is ApiKey.WRITE_TXN_MARKERS or (
        security.config.enabled and api_key in ADMINISTRATIVE_RULES
    )
    reports_operations = api_key in REPORTING_APIS
    if not (security.config.authorizes or is_audited or reports_operations):
        return handler

    async def serve(call: Call) -> Any:
        if services.sender_of(call) is not None:
            return await handler(call)
        index = None if security.is_unrestricted(call.client) else security.cache.index
        access = Access(services, call.client, index)
        try:
            response = await (rule(call, access, handler) if index or is_audited else handler(call))
        finally:
            if access.denied:
                audit_call(
                    call, allowed=False, resources=_describe(access.denied[:_MAX_LOGGED_DENIALS])
                )
            if is_audited:
                await _audit_grants(call, access.granted)
        if reports_operations:
            await add_operations(call, access, response)
        return response

    if api_key is ApiKey.PRODUCE:
        return ProduceGrants(services, handler=handler, with_rule=serve).serve
    return serve


def audit_call(call: Call, *, allowed: bool, **fields: Any) -> None:
    """Writes an audit event. It omits the client id, which for a broker is a secret."""
    audit(
        principal=call.client.principal or "",
        action=call.request.api_key.name.title().replace("_", ""),
        allowed=allowed,
        listener=call.client.listener,
        client=call.client.host,
        **fields,
    )


async def _audit_grants(call: Call, granted: Sequence[Action]) -> None:
    """None is left out, so that a long request cannot hide a change."""
    distinct = list(dict.fromkeys(granted))
    for start in range(0, len(distinct), _GRANTS_PER_EVENT):
        if start:
            await call.pace.pause()
        resources = _describe(distinct[start : start + _GRANTS_PER_EVENT])
        audit_call(call, allowed=True, resources=resources)


def _describe(actions: Sequence[Action]) -> list[str]:
    return [
        f"{operation.name} {resource.name} {name[:256]}"
        for operation, resource, name in dict.fromkeys(actions)
    ]
