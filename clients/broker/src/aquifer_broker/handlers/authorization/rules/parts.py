"""Building blocks of rules. A rule removes what is denied from a request, and adds Kafka's errors to the response."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.services import topic_key
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import Sparse

NextHandler = Callable[[Call], Awaitable[Any]]
Rule = Callable[[Call, Access, NextHandler], Awaitable[Any]]
Check = Callable[[Access, Any], ErrorCode]
"""Decides on a request's body or on one of its elements."""
Failure = Callable[[Any, ErrorCode], Answer]
"""The response to a denied body or element."""


def unrestricted(call: Call, access: Access, handler: NextHandler) -> Awaitable[Any]:
    """The rule of an API that needs no permission."""
    del access
    return handler(call)


def with_body[Body](call: Call[Body], **fields: Any) -> Call[Body]:
    """The call with some fields of its body replaced."""
    return replace(call, request=replace(call.request, body=replace(call.request.body, **fields)))


def on_cluster(operation: Operation) -> Check:
    """Requires an operation on the cluster."""
    return lambda access, _: access.check(operation, ResourceType.CLUSTER)


def on_topic(operation: Operation) -> Check:
    """Requires an operation on an element's topic."""
    return lambda access, requested: access.check_topic(operation, requested)


def on_group(operation: Operation) -> Check:
    """Requires an operation on a group id, or on an element's `group_id`."""
    return lambda access, item: access.check(
        operation, ResourceType.GROUP, getattr(item, "group_id", item) or ""
    )


def on_transaction(operation: Operation) -> Check:
    """Requires an operation on a transactional id, or on a body's `transactional_id`."""
    return lambda access, item: access.check(
        operation, ResourceType.TRANSACTIONAL_ID, getattr(item, "transactional_id", item) or ""
    )


def error_only(_: Any, code: ErrorCode) -> Answer:
    """A response with only an error code."""
    return Sparse(error_code=code)


def requires(*checks: Check, failure: Failure = error_only, then: Rule = unrestricted) -> Rule:
    """A rule that fails the whole request at the first failed check."""

    async def rule(call: Call, access: Access, handler: NextHandler) -> Any:
        for check in checks:
            if code := check(access, call.body):
                return failure(call.body, code)
        return await then(call, access, handler)

    return rule


def failed_topic(requested: Any, code: ErrorCode) -> Answer:
    """A topic with one error code."""
    return Sparse(topic_key(requested), error_code=code)


def failed_partitions(
    request_field: str = "partitions",
    response_field: str = "partitions",
    index_field: str = "partition_index",
    error_field: str = "error_code",
    **values: Any,
) -> Failure:
    """A topic with the error and `values` on each partition."""

    def failure(requested: Any, code: ErrorCode) -> Answer:
        partitions = [
            Sparse({index_field: _partition_index(partition), error_field: code}, **values)
            for partition in getattr(requested, request_field)
        ]
        return Sparse(topic_key(requested), **{response_field: partitions})

    return failure


@dataclass(frozen=True, slots=True)
class ElementRule:
    """A rule that checks each element of a list in the request, and reports denials in a list of the response.

    The handler is skipped if all are denied, because an empty list can mean "everything", unless `always_handle`.
    """

    check: Check
    failure: Failure
    request_field: str = "topics"
    response_field: str = "topics"
    always_handle: bool = False

    async def __call__(self, call: Call, access: Access, handler: NextHandler) -> Any:
        """Serves the allowed elements."""
        allowed, failed = await self.split(call, access, getattr(call.body, self.request_field))
        if not failed:
            return await handler(call)
        if not allowed and not self.always_handle:
            return Sparse({self.response_field: failed})
        response = await handler(with_body(call, **{self.request_field: allowed}))
        if not response.get("error_code"):
            response[self.response_field] = [*response[self.response_field], *failed]
        return response

    async def split(
        self, call: Call, access: Access, items: Iterable[Any]
    ) -> tuple[tuple[Any, ...], list[Answer]]:
        """The allowed elements, and the responses to the others."""
        allowed, failed = [], []

        def decide(item: Any) -> None:
            if code := self.check(access, item):
                failed.append(self.failure(item, code))
            else:
                allowed.append(item)

        await call.pace.map(decide, items)
        return tuple(allowed), failed

    def fail_all(self, body: Any, code: ErrorCode) -> Answer:
        """The response in which every element has the error."""
        return Sparse(
            {
                self.response_field: [
                    self.failure(element, code) for element in getattr(body, self.request_field)
                ]
            }
        )

    def requiring(self, *checks: Check) -> Rule:
        """This rule, with earlier checks whose failure is reported on every element."""
        return requires(*checks, failure=self.fail_all, then=self)


def _partition_index(partition: Any) -> Any:
    for name in ("partition_index", "partition", "index"):
        if hasattr(partition, name):
            return getattr(partition, name)
    return partition
