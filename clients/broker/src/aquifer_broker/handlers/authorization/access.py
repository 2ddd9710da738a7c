"""The permissions of one request's sender."""

from typing import Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, INSPECTING, Operation, ResourceType
from aquifer_core.cluster_metadata.acl_index import AclIndex
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME, STATE_CONFIG
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.entities import NamesTopic

_DENIED: Final = {
    ResourceType.TOPIC: ErrorCode.topic_authorization_failed,
    ResourceType.GROUP: ErrorCode.group_authorization_failed,
    ResourceType.CLUSTER: ErrorCode.cluster_authorization_failed,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.transactional_id_authorization_failed,
}

Action = tuple[Operation, ResourceType, str]


class Access:
    """Decides what the sender of one request may do.

    The `check` methods return Kafka's error code, and record the decision for the audit log. The
    other methods only answer, for filtering a response.
    """

    __slots__ = ("_host", "_index", "_principal", "denied", "granted", "services")

    def __init__(self, services: BrokerServices, client: Client, index: AclIndex | None) -> None:
        """Without an `index` everything is allowed."""
        self.services = services
        self.granted: list[Action] = []
        self.denied: list[Action] = []
        self._principal = client.principal or ""
        self._host = client.host
        self._index = index

    def allows(
        self, operation: Operation, resource: ResourceType, name: str = CLUSTER_NAME
    ) -> bool:
        """Returns whether the ACLs allow an operation on a resource.

        To do more than inspect a protected topic (one that holds remote log metadata), the sender
        needs an ACL that names the topic.
        """
        if self._index is None:
            return True
        by_name = (
            resource is ResourceType.TOPIC
            and operation not in INSPECTING
            and self.is_protected(name)
        )
        return self._index.allows(
            self._principal, self._host, operation, resource, name, by_name=by_name
        )

    def is_protected(self, name: str) -> bool:
        """Whether a topic holds remote log metadata, which only an ACL that names it allows to change."""
        topic = self.services.view.topic(name)
        return name == DEFAULT_NAME or (topic is not None and STATE_CONFIG in topic.configs)

    def allows_some_topic(self, operation: Operation) -> bool:
        """Whether an operation is allowed on at least one topic name."""
        return self._index is None or self._index.allows_some_topic(
            self._principal, self._host, operation
        )

    def can_describe(self, topic: str) -> bool:
        """Whether a topic's name may be revealed."""
        return self.allows(Operation.DESCRIBE, ResourceType.TOPIC, topic)

    def check(
        self, operation: Operation, resource: ResourceType, name: str = CLUSTER_NAME
    ) -> ErrorCode:
        return self.record(
            (operation, resource, name), allowed=self.allows(operation, resource, name)
        )

    def check_topic(self, operation: Operation, requested: NamesTopic) -> ErrorCode:
        """Checks an operation on the topic that a part of a request names, and returns the error code.

        An unknown topic id is refused here, because the topic could appear before the handler looks
        it up, and would then go unchecked.
        """
        name = self.topic_name(requested)
        if name is None:
            return ErrorCode.unknown_topic_id
        return self.check(operation, ResourceType.TOPIC, name)

    def record(self, action: Action, *, allowed: bool) -> ErrorCode:
        """Notes a decision for the audit log, and returns its error code."""
        if allowed:
            self.granted.append(action)
            return ErrorCode.none
        self.denied.append(action)
        return _DENIED[action[1]]

    def topic_name(self, requested: NamesTopic) -> str | None:
        """The topic that an element names. Its id takes precedence, as in the handlers."""
        if isinstance(key := requested.topic_key, str):
            return key
        topic = self.services.find_topic(key)
        return topic.name if topic else None
