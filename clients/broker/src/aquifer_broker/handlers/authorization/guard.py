"""Wraps each handler in its API's rule, and audits the decisions.

A *rule* checks a request against the ACLs, passes the allowed parts to the handler, and adds errors
for the denied parts to the response.
"""

from aquifer_rpc.request_context import audited_by_caller

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.changes import CHANGES
from aquifer_broker.handlers.authorization.events import audit_denials, audit_outcome
from aquifer_broker.handlers.authorization.operations import ADD_OPERATIONS
from aquifer_broker.handlers.authorization.produce_grants import ProduceGrants
from aquifer_broker.handlers.authorization.rules.table import ADMINISTRATIVE_RULES, RULES
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.dispatch import AnyHandler, Call
from aquifer_broker.protocol.versions import ApiKey


def authorized(services: BrokerServices, api_key: ApiKey, handler: AnyHandler) -> AnyHandler:
    """Returns `handler` wrapped in the authorization and the auditing that its API needs.

    The wrapper applies the API's rule, audits denials and administrative requests, and adds the
    sender's authorized operations to responses that carry them (KIP-430). Requests from other
    brokers skip all of that.

    Raises:
        KeyError: The API has no rule.
    """
    security, rule = services.security, RULES[api_key]
    # An audited API has its rule run even without an authorizer, and its granted actions logged.
    # That is always so for transaction markers, and for administrative APIs if security is enabled.
    is_audited = api_key is ApiKey.WRITE_TXN_MARKERS or (
        security.config.enabled and api_key in ADMINISTRATIVE_RULES
    )
    makes_changes = api_key in CHANGES
    add_operations = ADD_OPERATIONS.get(api_key)
    if not (security.config.authorizes or is_audited or makes_changes or add_operations):
        return handler

    async def serve(call: Call) -> object:
        if services.sender_of(call) is not None:  # The request is from another broker.
            return await handler(call)
        # The index has the ACLs. Without one, everything is allowed.
        index = None if security.is_unrestricted(call.client) else security.cache.index
        access = Access(services, call.client, index)
        response = None
        try:
            # Without an index the rule denies nothing, so it runs only to record what to audit.
            handling = rule(call, access, handler) if index or is_audited else handler(call)
            if makes_changes:
                with audited_by_caller():  # Keeps the services from auditing the changes again.
                    response = await handling
            else:
                response = await handling
        finally:
            if access.denied:
                audit_denials(call, access.denied)
            if is_audited or makes_changes:
                await audit_outcome(call, access.granted, response)
        if add_operations is not None:
            await add_operations(call, access, response)
        return response

    guarded: AnyHandler = serve
    if api_key is ApiKey.PRODUCE:
        # Produce is the most frequent request, so allowed writes are cached and skip the rule.
        return ProduceGrants(services, handler=handler, with_rule=guarded).serve
    return guarded
