"""Describes, for audit events, the changes that RPCs make to topics, configs or access."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from aquifer_core.text.escaping import shortened

from aquifer_rpc.auth.audit import describe_target

Change = dict[str, Any]
"""One thing that was changed. Its fields are listed in docs/secure/audit.md."""

UNCONFIRMED: Final = {"unconfirmed": True}
"""Marks a change whose request ended without an answer, so that it may have been made."""
_EVENT_CHARACTERS: Final = 100_000
"""The size at which changes are split among events, well below that at which the log cuts a list."""


def config_entry(key: str, value: str | None, operation: str = "SET") -> Change:
    """Describes the change of a config.

    It includes the value only for a known topic config, because any other may be a secret.
    """
    entry = {"key": shortened(key), "operation": operation}
    definition = TOPIC_DEFINITIONS.get(key)
    if value is not None and definition is not None and not definition.sensitive:
        entry["value"] = shortened(value)
    return entry


def per_event(changes: Iterable[Change]) -> Iterator[list[Change]]:
    """Yields the changes in groups of about `_EVENT_CHARACTERS`, one group for each audit event.

    The log would cut off a much longer list.
    """
    group: list[Change] = []
    size = 0
    for change in changes:
        group.append(change)
        size += len(repr(change))
        if size > _EVENT_CHARACTERS:
            yield group
            group, size = [], 0
    if group:
        yield group


async def with_changes(
    method: str, request: Any, handling: Awaitable[Any], report: Callable[[list[Change]], None]
) -> Any:
    """Awaits and returns the response to an RPC listed in `CHANGES`, and reports what it changed.

    A request that only validates reports nothing. One that ends without an answer may have taken
    effect, so its target is reported as unconfirmed.
    """
    if getattr(request, "validate_only", False):
        return await handling
    try:
        response = await handling
    except asyncio.CancelledError, DeadlineExceededError, UnavailableError:
        report([describe_target(request) | UNCONFIRMED])
        raise
    report(list(CHANGES[method](request, response)))
    return response


def _succeeded(requested: Iterable[Any], response: Any) -> Iterator[tuple[Any, Any]]:
    pairs = zip(requested, response.results, strict=False)
    return ((asked, result) for asked, result in pairs if not result.error_reason)


def _created_topics(request: Any, response: Any) -> Iterator[Change]:
    """Yields a change for each topic that was created.

    The partition count comes from the response, or else from the request's assignments or count.
    """
    for topic, result in _succeeded(request.topics, response):
        yield {
            "topic": result.name,
            "topic_id": result.topic_id,
            "partitions": len(result.topic.partitions or topic.assignments) or topic.num_partitions,
            "configs": [config_entry(*config) for config in sorted(topic.configs.items())],
        }


def _deleted_topics(_request: Any, response: Any) -> Iterator[Change]:
    for result in response.results:
        if not result.error_reason:
            yield {"topic": result.name, "topic_id": result.topic_id}


def _added_partitions(request: Any, response: Any) -> Iterator[Change]:
    for topic, _ in _succeeded(request.topics, response):
        yield {"topic": topic.name, "partitions": topic.total_count}


def _altered_configs(request: Any, _response: Any) -> Iterator[Change]:
    """Yields one change that names the resource and lists the requested changes of its configs."""
    configs = [
        config_entry(
            change.key,
            change.value if change.HasField("value") else None,
            _enum_name(change, "operation").removeprefix("CONFIG_OPERATION_"),
        )
        for change in request.changes
    ]
    kind = _enum_name(request, "resource_type").removeprefix("CONFIG_RESOURCE_TYPE_")
    yield {"resource_type": kind, "resource_name": request.resource_name, "configs": configs}


def _enum_name(message: Any, field: str) -> str:
    number = getattr(message, field)
    value = message.DESCRIPTOR.fields_by_name[field].enum_type.values_by_number.get(number)
    return str(number if value is None else value.name)


def _changed_partitions(requested: Iterable[Any], response: Any) -> Iterable[Any]:
    """Selects the requested partitions that changed. A response without results means that all did."""
    if not response.results:
        return requested
    return (asked for asked, result in _succeeded(requested, response) if result.changed)


def _elected(request: Any, response: Any) -> Iterator[Change]:
    for partition in _changed_partitions(request.partitions, response):
        yield {
            "topic": partition.topic,
            "partition": partition.partition,
            "unclean": request.unclean,
        }


def _reassigned(request: Any, response: Any) -> Iterator[Change]:
    for reassignment in _changed_partitions(request.reassignments, response):
        yield {
            "topic": reassignment.topic,
            "partition": reassignment.partition,
            "replicas": list(reassignment.replicas),
        }


def _put_link(request: Any, _response: Any) -> Iterator[Change]:
    link = request.link
    source = ",".join(f"{address.host}:{address.port}" for address in link.bootstrap)
    yield {"link": link.name, "source": shortened(source), "pattern": shortened(link.topics)}


def _deleted_link(request: Any, response: Any) -> Iterator[Change]:
    yield {"link": request.name} | describe_target(response.access)
    yield from ({"link": request.name, "topic": name} for name in response.topics)


def _followed_topics(request: Any, response: Any) -> Iterator[Change]:
    """Yields a change for each topic that a link was asked to copy, unless the response has a problem for it."""
    for topic in request.topics:
        if topic.name not in response.problems:
            yield {
                "link": request.run.name,
                "topic": topic.name,
                "partitions": topic.partitions,
                "configs": [config_entry(*config) for config in sorted(topic.configs.items())],
            }


def _copied_access(request: Any, response: Any) -> Iterator[Change]:
    if changed := describe_target(response):
        yield {"link": request.run.name} | changed


def _promoted_topics(request: Any, _response: Any) -> Iterator[Change]:
    for final in request.topics:
        topic = final.topic
        yield {"link": request.run.name, "topic": topic.name, "losses": list(topic.losses)}


def _as_requested(request: Any, _response: Any) -> Iterator[Change]:
    yield describe_target(request)


_PACKAGE: Final = "/aquifer.metadata.v1"
CHANGES: Final[Mapping[str, Callable[[Any, Any], Iterator[Change]]]] = {
    f"{_PACKAGE}.ClusterMetadataService/CreateTopics": _created_topics,
    f"{_PACKAGE}.ClusterMetadataService/DeleteTopics": _deleted_topics,
    f"{_PACKAGE}.ClusterMetadataService/CreatePartitions": _added_partitions,
    f"{_PACKAGE}.ClusterMetadataService/AlterConfigs": _altered_configs,
    f"{_PACKAGE}.ClusterMetadataService/ElectLeaders": _elected,
    f"{_PACKAGE}.ClusterMetadataService/ReassignPartitions": _reassigned,
    f"{_PACKAGE}.ClusterMetadataService/RemoveBroker": _as_requested,
    f"{_PACKAGE}.ClusterMetadataService/GiveUpReplicas": _as_requested,
    f"{_PACKAGE}.AccessControlService/AlterAccessControl": _as_requested,
    f"{_PACKAGE}.AccessControlService/AlterClientQuotas": _as_requested,
    f"{_PACKAGE}.AccessControlService/ConfirmAccessControl": _as_requested,
    f"{_PACKAGE}.LinkService/PutLink": _put_link,
    f"{_PACKAGE}.LinkService/DeleteLink": _deleted_link,
    f"{_PACKAGE}.LinkService/FollowTopics": _followed_topics,
    f"{_PACKAGE}.LinkService/CopyAccess": _copied_access,
    f"{_PACKAGE}.LinkService/SealLinkedTopics": _promoted_topics,
    f"{_PACKAGE}.AuditService/AcceptGaps": _as_requested,
    f"{_PACKAGE}.AuditService/ReviseGaps": _as_requested,
}
