"""Rules for classic, consumer and share groups."""

from collections import defaultdict
from collections.abc import Awaitable
from dataclasses import replace
from typing import Any, Final

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import (
    ElementRule,
    NextHandler,
    failed_partitions,
    on_cluster,
    on_group,
    on_topic,
    on_transaction,
    with_body,
)
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import Sparse

_KEY_TYPES_SINCE: Final = 1
_BATCHED_KEYS_SINCE: Final = 4
_DESCRIBE_GROUP: Final = on_group(Operation.DESCRIBE)
_COORDINATOR_CHECKS: Final = {0: _DESCRIBE_GROUP, 1: on_transaction(Operation.DESCRIBE)}
_COMMITTED: Final = ElementRule(
    on_topic(Operation.DESCRIBE),
    failed_partitions("partition_indexes", committed_offset=-1, metadata=""),
)
_SHARE_OFFSETS: Final = ElementRule(
    on_topic(Operation.DESCRIBE), failed_partitions(start_offset=-1)
)


def failed_group(requested: Any, code: ErrorCode) -> Answer:
    """A group with one error code."""
    return Sparse(group_id=getattr(requested, "group_id", requested), error_code=code)


async def find_coordinator(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on the group or the transactional id."""
    is_batch = call.version >= _BATCHED_KEYS_SINCE

    def failure(key: str, code: ErrorCode) -> Answer:
        return Sparse({"key": key} if is_batch else {}, error_code=code, node_id=-1, port=-1)

    key_type = call.body.key_type if call.version >= _KEY_TYPES_SINCE else 0
    check = _COORDINATOR_CHECKS.get(key_type, on_cluster(Operation.CLUSTER_ACTION))
    if is_batch:
        return await ElementRule(check, failure, "coordinator_keys", "coordinators")(
            call, access, handler
        )
    code = check(access, call.body.key)
    return failure(call.body.key, code) if code else await handler(call)


async def list_groups(call: Call, access: Access, handler: NextHandler) -> Any:
    """All groups with Describe on the cluster; otherwise those with Describe."""
    response = await handler(call)
    if not access.allows(Operation.DESCRIBE, ResourceType.CLUSTER):
        response["groups"] = [
            group
            for group in response["groups"]
            if access.allows(Operation.DESCRIBE, ResourceType.GROUP, group["group_id"])
        ]
    return response


async def offset_fetch(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on each group and topic."""
    body = call.body
    if call.version >= 8:
        return await _offsets_of_groups(call, access, handler, _COMMITTED, "name")
    if code := _DESCRIBE_GROUP(access, body):
        return _COMMITTED.fail_all(body, code) if call.version == 1 else Sparse(error_code=code)
    if body.topics is not None:
        return await _COMMITTED(call, access, handler)
    response = await handler(call)
    response["topics"] = [
        topic for topic in response["topics"] if access.can_describe(topic["name"])
    ]
    return response


def describe_share_offsets(call: Call, access: Access, handler: NextHandler) -> Awaitable[Any]:
    """Describe on each group and topic."""
    return _offsets_of_groups(call, access, handler, _SHARE_OFFSETS, "topic_name")


async def _offsets_of_groups(
    call: Call, access: Access, handler: NextHandler, topics: ElementRule, name_field: str
) -> Answer:
    """Checks each group and its topics.

    The handler gets all allowed groups at once, so that it can merge repeated ones.
    """
    groups, denied = await ElementRule(_DESCRIBE_GROUP, failed_group).split(
        call, access, call.body.groups
    )
    asked = []
    failures: dict[str, list[Answer]] = defaultdict(list)
    unchecked: set[str] = set()
    for group in groups:
        allowed = None
        if group.topics is not None:
            allowed, failed = await topics.split(call, access, group.topics)
            failures[group.group_id] += failed
        if not allowed:
            unchecked.add(group.group_id)
        asked.append(replace(group, topics=allowed))
        await call.pace.pause()

    def filtered(result: Answer) -> Answer:
        is_checked = result["group_id"] not in unchecked
        visible = [
            topic
            for topic in result["topics"]
            if is_checked or access.can_describe(topic.get(name_field) or "")
        ]
        return type(result)(result, topics=visible + failures.pop(result["group_id"], []))

    results = (await handler(with_body(call, groups=tuple(asked))))["groups"] if asked else ()
    return {"groups": [*await call.pace.map(filtered, results), *denied]}


async def subscription(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on every subscribed topic. A regular expression matches only such topics."""
    for name in call.body.subscribed_topic_names or ():
        if code := access.check(Operation.DESCRIBE, ResourceType.TOPIC, name):
            return Sparse(error_code=code)
        await call.pace.pause()
    return await handler(replace(call, allows_topic=access.can_describe))


async def describe_members(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on each group, and on every topic assigned in it."""

    def visible(group: Answer) -> Answer:
        names = {
            topic["topic_name"]
            for member in group.get("members", ())
            for field in ("assignment", "target_assignment")
            if field in member
            for topic in member[field]["topic_partitions"]
        }
        for name in names:
            if code := access.check(Operation.DESCRIBE, ResourceType.TOPIC, name):
                return failed_group(group["group_id"], code)
        return group

    response = await ElementRule(_DESCRIBE_GROUP, failed_group, "group_ids", "groups")(
        call, access, handler
    )
    return {"groups": await call.pace.map(visible, response["groups"])}


def share_session(call: Call, access: Access, handler: NextHandler) -> Awaitable[Any]:
    """Read on each topic. The handler checks, because a session includes partitions of earlier requests."""
    return handler(
        replace(
            call,
            allows_topic=lambda name: not access.check(Operation.READ, ResourceType.TOPIC, name),
        )
    )
