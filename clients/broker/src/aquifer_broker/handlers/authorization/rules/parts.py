"""Building blocks of authorization rules.

A *rule* stands between the dispatcher and an API's handler. It removes what is denied from a
request, and adds Kafka's errors to the response. A *check* decides on a request's body or on one
*element* of it, such as a topic, and returns an error code that is zero (false) if it is allowed.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.protocol.dispatch import Call, Handler, with_body
from aquifer_broker.protocol.entities import HasErrorCode, NamesTopic, error_only

type Rule[Body, Response] = Callable[
    [Call[Body], Access, Handler[Body, Response]], Awaitable[Response]
]
type Check[Subject] = Callable[[Access, Subject], ErrorCode]
"""Decides on a request's body or on one of its elements."""
type Failure[Subject, Result] = Callable[[Subject, ErrorCode], Result]
"""Returns the response to a denied body, or the result of a denied element."""


class _NamesGroup(Protocol):
    @property
    def group_id(self) -> str | None: ...


class _NamesTransaction(Protocol):
    @property
    def transactional_id(self) -> str: ...


def unrestricted[Body, Response](
    call: Call[Body], access: Access, handler: Handler[Body, Response]
) -> Awaitable[Response]:
    """The rule of an API that needs no permission."""
    del access
    return handler(call)


def on_cluster(operation: Operation) -> Check[object]:
    """Requires an operation on the cluster."""
    return lambda access, _: access.check(operation, ResourceType.CLUSTER)


def on_topic(operation: Operation) -> Check[NamesTopic]:
    """Requires an operation on an element's topic."""
    return lambda access, requested: access.check_topic(operation, requested)


def on_group(operation: Operation) -> Check[_NamesGroup | str]:
    """Requires an operation on a group id, or on an element's `group_id`."""
    return lambda access, item: access.check(
        operation, ResourceType.GROUP, item if isinstance(item, str) else item.group_id or ""
    )


def on_transaction(operation: Operation) -> Check[_NamesTransaction | str]:
    """Requires an operation on a transactional id, or on a body's `transactional_id`."""
    return lambda access, item: access.check(
        operation,
        ResourceType.TRANSACTIONAL_ID,
        item if isinstance(item, str) else item.transactional_id,
    )


def requires[Body, Response: HasErrorCode](
    *checks: Check[Body], then: Rule[Body, Response] = unrestricted
) -> Rule[Body, Response]:
    """Returns a rule that makes `checks` on the request's body, and then applies the rule `then`.

    If a check fails, the response has only that error code.
    """

    def failure(_: Body, code: ErrorCode) -> Response:
        return error_only(code)

    return denies_with(failure, *checks, then=then)


def denies_with[Body, Response](
    failure: Failure[Body, Response],
    *checks: Check[Body],
    then: Rule[Body, Response] = unrestricted,
) -> Rule[Body, Response]:
    """Returns a rule that makes `checks` on the request's body, and then applies the rule `then`.

    If a check fails, the response is built by `failure` from the body and the error code.
    """

    async def rule(call: Call[Body], access: Access, handler: Handler[Body, Response]) -> Response:
        for check in checks:
            if code := check(access, call.body):
                return failure(call.body, code)
        return await then(call, access, handler)

    return rule


async def split[Element, Result](
    call: Call,
    access: Access,
    elements: Iterable[Element],
    check: Check[Element],
    failure: Failure[Element, Result],
) -> tuple[tuple[Element, ...], list[Result]]:
    """Returns the allowed elements of a request, and the results of the denied ones."""
    allowed, failed = [], []

    def decide(element: Element) -> None:
        if code := check(access, element):
            failed.append(failure(element, code))
        else:
            allowed.append(element)

    await call.pace.map(decide, elements)
    return tuple(allowed), failed


@dataclass(frozen=True, slots=True, kw_only=True)
class ElementRule[Body, Response: Mapping[str, object], Element, Result]:
    """A rule that checks each element of an array in the request, such as each topic.

    The handler gets the allowed elements. The results of the denied ones follow its results.

    Attributes:
        elements: Gets the array from a request.
        with_elements: Returns a request with another array.
        results: Gets the elements' results from a response.
        response: Returns the response that has these results, and no error of its own.
        always_handle: The handler runs even if all elements are denied. By default it does not,
            because an empty array can mean "everything".
    """

    check: Check[Element]
    failure: Failure[Element, Result]
    elements: Callable[[Body], Iterable[Element]]
    with_elements: Callable[[Body, tuple[Element, ...]], Body]
    results: Callable[[Response], Sequence[Result]]
    response: Callable[[Sequence[Result]], Response]
    always_handle: bool = False

    async def __call__(
        self, call: Call[Body], access: Access, handler: Handler[Body, Response]
    ) -> Response:
        """Calls the handler for the allowed elements, and appends the errors of the denied ones.

        A response with an error for the whole request is returned as it is.
        """
        elements = self.elements(call.body)
        allowed, failed = await split(call, access, elements, self.check, self.failure)
        if not failed:
            return await handler(call)
        if not allowed and not self.always_handle:
            return self.response(failed)
        response = await handler(with_body(call, self.with_elements(call.body, allowed)))
        if response.get("error_code"):
            return response
        return self.response([*self.results(response), *failed])

    def fail_all(self, body: Body, code: ErrorCode) -> Response:
        """Returns the response in which every element has the error."""
        return self.response([self.failure(element, code) for element in self.elements(body)])

    def requiring(self, *checks: Check[Body]) -> Rule[Body, Response]:
        """Returns this rule with earlier checks, whose failure is reported on every element."""
        return denies_with(self.fail_all, *checks, then=self)
