"""Authorization rules for classic, consumer and share groups.

A rule checks a request against the ACLs, passes the allowed parts to the API's `handler`, and adds
errors for the denied parts. Capitalised words such as Describe and Read are Kafka's ACL operations.
"""

from collections.abc import Awaitable, Iterable, Mapping
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import (
    Check,
    ElementRule,
    on_cluster,
    on_group,
    on_transaction,
)
from aquifer_broker.protocol.dispatch import Call, Handler
from aquifer_broker.protocol.entities import HasErrorCode, error_only
from aquifer_broker.protocol.messages.requests import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupHeartbeatRequest,
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    ListGroupsRequest,
    ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest,
)
from aquifer_broker.protocol.messages.responses import (
    ConsumerGroupDescribeAssignment,
    ConsumerGroupDescribedGroup,
    ConsumerGroupDescribeResponse,
    Coordinator,
    DeletableGroupResult,
    DeleteGroupsResponse,
    DescribeGroupsDescribedGroup,
    DescribeGroupsResponse,
    FindCoordinatorResponse,
    ListGroupsResponse,
    ShareGroupDescribeAssignment,
    ShareGroupDescribedGroup,
    ShareGroupDescribeResponse,
)

_BATCHED_KEYS_SINCE: Final = 4
_DESCRIBE_GROUP: Final = on_group(Operation.DESCRIBE)
_COORDINATOR_CHECKS: Final[Mapping[int, Check[str]]] = {
    0: _DESCRIBE_GROUP,
    1: on_transaction(Operation.DESCRIBE),
}
"""The check for each key type of FindCoordinator: 0 is a group, and 1 a transactional id."""

DELETE_GROUPS: Final = ElementRule[
    DeleteGroupsRequest, DeleteGroupsResponse, str, DeletableGroupResult
](
    check=on_group(Operation.DELETE),
    failure=denials.deleted_group,
    elements=lambda body: body.groups_names,
    with_elements=lambda body, allowed: replace(body, groups_names=allowed),
    results=lambda response: response["results"],
    response=lambda results: {"results": results},
)

DESCRIBE_GROUPS: Final = ElementRule[
    DescribeGroupsRequest, DescribeGroupsResponse, str, DescribeGroupsDescribedGroup
](
    check=_DESCRIBE_GROUP,
    failure=denials.classic_group,
    elements=lambda body: body.groups,
    with_elements=lambda body, allowed: replace(body, groups=allowed),
    results=lambda response: response["groups"],
    response=lambda results: {"groups": results},
)

_CONSUMER_GROUPS: Final = ElementRule[
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, str, ConsumerGroupDescribedGroup
](
    check=_DESCRIBE_GROUP,
    failure=denials.consumer_group,
    elements=lambda body: body.group_ids,
    with_elements=lambda body, allowed: replace(body, group_ids=allowed),
    results=lambda response: response["groups"],
    response=lambda results: {"groups": results},
)

_SHARE_GROUPS: Final = ElementRule[
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, str, ShareGroupDescribedGroup
](
    check=_DESCRIBE_GROUP,
    failure=denials.share_group,
    elements=lambda body: body.group_ids,
    with_elements=lambda body, allowed: replace(body, group_ids=allowed),
    results=lambda response: response["groups"],
    response=lambda results: {"groups": results},
)


async def find_coordinator(
    call: Call[FindCoordinatorRequest],
    access: Access,
    handler: Handler[FindCoordinatorRequest, FindCoordinatorResponse],
) -> FindCoordinatorResponse:
    """Requires Describe on each group or transactional id; ClusterAction for other types of key."""
    check = _COORDINATOR_CHECKS.get(call.body.key_type, on_cluster(Operation.CLUSTER_ACTION))
    if call.version < _BATCHED_KEYS_SINCE:
        code = check(access, call.body.key)
        return denials.single_coordinator(call.body, code) if code else await handler(call)
    rule = ElementRule[FindCoordinatorRequest, FindCoordinatorResponse, str, Coordinator](
        check=check,
        failure=denials.coordinator,
        elements=lambda body: body.coordinator_keys,
        with_elements=lambda body, allowed: replace(body, coordinator_keys=allowed),
        results=lambda response: response["coordinators"],
        response=lambda results: {"coordinators": results},
    )
    return await rule(call, access, handler)


async def list_groups(
    call: Call[ListGroupsRequest],
    access: Access,
    handler: Handler[ListGroupsRequest, ListGroupsResponse],
) -> ListGroupsResponse:
    """Lists all groups for a client with Describe on the cluster, and else those it may describe."""
    response = await handler(call)
    if not access.allows(Operation.DESCRIBE, ResourceType.CLUSTER):
        response["groups"] = [
            group
            for group in response["groups"]
            if access.allows(Operation.DESCRIBE, ResourceType.GROUP, group["group_id"])
        ]
    return response


async def subscription[
    Body: ConsumerGroupHeartbeatRequest | ShareGroupHeartbeatRequest,
    Response: HasErrorCode,
](call: Call[Body], access: Access, handler: Handler[Body, Response]) -> Response:
    """Requires Describe on every topic that a heartbeat subscribes to by name.

    A subscription by regular expression matches only the topics that the client may describe.
    """
    for name in call.body.subscribed_topic_names or ():
        if code := access.check(Operation.DESCRIBE, ResourceType.TOPIC, name):
            return error_only(code)
        await call.pace.pause()
    return await handler(replace(call, allows_topic=access.can_describe))


async def describe_consumer_groups(
    call: Call[ConsumerGroupDescribeRequest],
    access: Access,
    handler: Handler[ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse],
) -> ConsumerGroupDescribeResponse:
    """Requires Describe on each group, and on every topic that is or will be assigned in it."""

    def visible(group: ConsumerGroupDescribedGroup) -> ConsumerGroupDescribedGroup:
        assignments = (
            assignment
            for member in group["members"]
            for assignment in (member["assignment"], member["target_assignment"])
        )
        code = _check_assigned_topics(access, assignments)
        return denials.consumer_group(group["group_id"], code) if code else group

    response = await _CONSUMER_GROUPS(call, access, handler)
    return {"groups": await call.pace.map(visible, response["groups"])}


async def describe_share_groups(
    call: Call[ShareGroupDescribeRequest],
    access: Access,
    handler: Handler[ShareGroupDescribeRequest, ShareGroupDescribeResponse],
) -> ShareGroupDescribeResponse:
    """Requires Describe on each group, and on every topic that is assigned in it."""

    def visible(group: ShareGroupDescribedGroup) -> ShareGroupDescribedGroup:
        code = _check_assigned_topics(access, (member["assignment"] for member in group["members"]))
        return denials.share_group(group["group_id"], code) if code else group

    response = await _SHARE_GROUPS(call, access, handler)
    return {"groups": await call.pace.map(visible, response["groups"])}


def _check_assigned_topics(
    access: Access,
    assignments: Iterable[ConsumerGroupDescribeAssignment | ShareGroupDescribeAssignment],
) -> ErrorCode:
    """Requires Describe on every topic in the assignments, and returns the first error, if any."""
    names = {
        topic["topic_name"]
        for assignment in assignments
        for topic in assignment["topic_partitions"]
    }
    for name in names:
        if code := access.check(Operation.DESCRIBE, ResourceType.TOPIC, name):
            return code
    return ErrorCode.none


def share_session[Body, Response](
    call: Call[Body], access: Access, handler: Handler[Body, Response]
) -> Awaitable[Response]:
    """Requires Read on each topic of a share session.

    The handler applies the check, because a session includes partitions of earlier requests.
    """
    return handler(
        replace(
            call,
            allows_topic=lambda name: not access.check(Operation.READ, ResourceType.TOPIC, name),
        )
    )
