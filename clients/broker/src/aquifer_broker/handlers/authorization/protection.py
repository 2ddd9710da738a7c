"""Withholds the records that ACLs protect at their source from the clients that no ACL allows here."""

from collections.abc import Awaitable
from dataclasses import replace

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from aquifer_core.config.protection import is_protected
from aquifer_core.config.withholding import ALLOW_UNPROTECTED, Guard

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.dispatch import Call, Handler


def guard_of(config: BrokerConfig) -> Guard:
    """To whom a broker with these settings serves a protected topic."""
    if config.values[ALLOW_UNPROTECTED]:
        return Guard.ACCEPTED
    return Guard.ACLS if config.security.authorizes else Guard.NOBODY


def protecting[Body, Response](
    services: BrokerServices, handler: Handler[Body, Response]
) -> Handler[Body, Response]:
    """Wraps a handler that returns records, inside its rule. A withheld topic gets TOPIC_AUTHORIZATION_FAILED."""
    guard, security = guard_of(services.config), services.security
    if guard is Guard.ACCEPTED or (
        guard is Guard.ACLS and not services.config.allow_everyone_if_no_acl
    ):
        return handler

    def may_read(client: Client, name: str) -> bool:
        topic = services.view.topic(name)
        if topic is None or not is_protected(topic.configs):
            return True
        # If the topic has an ACL, the rule has decided by it.
        return guard is Guard.ACLS and (
            security.is_unrestricted(client)
            or security.cache.index.decide(
                "", "", Operation.READ, ResourceType.TOPIC, name
            ).has_acls
        )

    def serve(call: Call[Body]) -> Awaitable[Response]:
        by_rule = call.allows_topic

        def allows(name: str) -> bool:
            return (by_rule is None or by_rule(name)) and may_read(call.client, name)

        return handler(replace(call, allows_topic=allows))

    return serve
