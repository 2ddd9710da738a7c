"""Caches the authorization of Produce, the most frequent request."""

from collections.abc import Awaitable
from typing import Final

from aquifer_core.cluster_metadata.access import Operation, ResourceType

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.topics import has_transactional_batch
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.dispatch import Call, Handler
from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.produce import ProduceAnswer
from aquifer_broker.protocol.messages.requests import ProduceRequest

_MAX_GRANTS: Final = 16_384
_MAX_ID_LENGTH: Final = 1024


class ProduceGrants:
    """Remembers allowed writes until the ACLs or the cluster's metadata change.

    A *grant* says that a principal on a host may write to a topic with a transactional id, or
    without one. A request whose topics all have grants goes straight to `handler`. Any other
    request goes to `with_rule`, which makes the full check and reports the denials.
    """

    def __init__(
        self,
        services: BrokerServices,
        *,
        handler: Handler[ProduceRequest, ProduceAnswer],
        with_rule: Handler[ProduceRequest, ProduceAnswer],
    ) -> None:
        self._services = services
        self._handler = handler
        self._with_rule = with_rule
        self._cache, self._view = services.security.cache, services.view
        self._index, self._version = self._cache.index, self._view.version
        self._grants: set[tuple[object, ...]] = set()

    def serve(self, call: Call[ProduceRequest]) -> Awaitable[ProduceAnswer]:
        """Passes a request to the plain handler if all of it is allowed, and else to the full check."""
        if self._index is not self._cache.index or self._version != self._view.version:
            self._index, self._version = self._cache.index, self._view.version
            self._grants.clear()
        body, client = call.body, call.client
        if body.transactional_id is None and has_transactional_batch(body):
            return self._with_rule(call)  # The rule denies this, whatever the topics' grants.
        for topic in body.topic_data:
            key = topic.topic_key
            grant = client.principal, client.host, body.transactional_id, key
            if grant not in self._grants:
                if not self._is_allowed(call, key):
                    return self._with_rule(call)
                if len(self._grants) >= _MAX_GRANTS:
                    self._grants.clear()
                self._grants.add(grant)
        return self._handler(call)

    def _is_allowed(self, call: Call[ProduceRequest], key: TopicKey) -> bool:
        """Returns whether the ACLs allow a write to a topic, so that it may be cached as a grant.

        The result is also False for an unknown topic and for a very long transactional id. Such a
        request is not cached, and is left to the full check.
        """
        services, transactional_id = self._services, call.body.transactional_id
        index = None if services.security.is_unrestricted(call.client) else self._index
        access, topic = Access(services, call.client, index), services.find_topic(key)
        if topic is None or not access.allows(Operation.WRITE, ResourceType.TOPIC, topic.name):
            return False
        return transactional_id is None or (
            len(transactional_id) <= _MAX_ID_LENGTH
            and access.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, transactional_id)
        )
