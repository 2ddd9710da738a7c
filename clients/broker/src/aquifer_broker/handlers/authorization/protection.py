"""Withholds protected topics from the clients that no ACL allows to read them.

A topic is *protected* if a link or a read replica has copied it from another cluster, unless that
cluster is known to serve it to everyone. A broker's `Guard` says who may read such a topic:
`NOBODY` (the broker has no authorizer), those whom `ACLS` allow, or the same clients as for any
other topic (`ACCEPTED`).
"""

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
    """Wraps a handler that returns records, so that it withholds protected topics.

    The API's usual ACL check runs first, and gives the handler a predicate, `call.allows_topic`.
    The wrapper makes that predicate false for withheld topics too, which therefore get
    TOPIC_AUTHORIZATION_FAILED. No wrapper is needed if the operator has accepted unprotected reads,
    or if the usual check denies a topic without ACLs anyway.
    """
    guard, security = guard_of(services.config), services.security
    if guard is Guard.ACCEPTED or (
        guard is Guard.ACLS and not services.config.allow_everyone_if_no_acl
    ):
        return handler

    def may_read(client: Client, name: str) -> bool:
        topic = services.view.topic(name)
        if topic is None or not is_protected(topic.configs):
            return True
        # The usual check has allowed this client. That counts only if the topic has ACLs, since a
        # topic without any is open to everyone. `has_acls` needs no principal and no host.
        return guard is Guard.ACLS and (
            security.is_unrestricted(client)
            or security.cache.index.decide(
                "", "", Operation.READ, ResourceType.TOPIC, name
            ).has_acls
        )

    def serve(call: Call[Body]) -> Awaitable[Response]:
        allowed_by_acls = call.allows_topic

        def allows(name: str) -> bool:
            passes_usual_check = allowed_by_acls is None or allowed_by_acls(name)
            return passes_usual_check and may_read(call.client, name)

        return handler(replace(call, allows_topic=allows))

    return serve
