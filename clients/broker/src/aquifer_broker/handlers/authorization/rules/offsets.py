"""Authorization rules for groups' committed offsets, and for share groups' start offsets.

A rule checks a request against the ACLs, passes the allowed parts to the API's `handler`, and adds
errors for the denied parts. Capitalised words such as Describe and Read are Kafka's ACL operations.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.access import Operation
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import (
    ElementRule,
    Failure,
    on_group,
    on_topic,
    split,
)
from aquifer_broker.protocol.dispatch import Call, Handler, with_body
from aquifer_broker.protocol.entities import NamesTopic
from aquifer_broker.protocol.messages.requests import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsRequestTopic,
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsRequestTopic,
    DescribeShareGroupOffsetsRequest,
    OffsetCommitRequest,
    OffsetCommitRequestTopic,
    OffsetDeleteRequest,
    OffsetDeleteRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestTopic,
)
from aquifer_broker.protocol.messages.responses import (
    AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponseTopic,
    DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic,
    DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup,
    OffsetCommitResponse,
    OffsetCommitResponseTopic,
    OffsetDeleteResponse,
    OffsetDeleteResponseTopic,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponseTopic,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponseTopic,
)

_BATCHED_GROUPS_SINCE: Final = 8
_DESCRIBE_GROUP: Final = on_group(Operation.DESCRIBE)
_DESCRIBE_TOPIC: Final = on_topic(Operation.DESCRIBE)
_READ_TOPIC: Final = on_topic(Operation.READ)

COMMIT: Final = ElementRule[
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitRequestTopic, OffsetCommitResponseTopic
](
    check=_READ_TOPIC,
    failure=denials.committed_offsets,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)

TRANSACTIONAL_COMMIT: Final = ElementRule[
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponseTopic,
](
    check=_READ_TOPIC,
    failure=denials.transactional_offsets,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)

DELETE: Final = ElementRule[
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteRequestTopic, OffsetDeleteResponseTopic
](
    check=_READ_TOPIC,
    failure=denials.deleted_offsets,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"error_code": ErrorCode.none, "topics": results},
    always_handle=True,
)

ALTER_SHARE_OFFSETS: Final = ElementRule[
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsRequestTopic,
    AlterShareGroupOffsetsResponseTopic,
](
    check=_READ_TOPIC,
    failure=denials.altered_share_offsets,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["responses"],
    response=lambda results: {"error_code": ErrorCode.none, "responses": results},
)

DELETE_SHARE_OFFSETS: Final = ElementRule[
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsRequestTopic,
    DeleteShareGroupOffsetsResponseTopic,
](
    check=_READ_TOPIC,
    failure=denials.deleted_share_offsets,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["responses"],
    response=lambda results: {"error_code": ErrorCode.none, "responses": results},
    always_handle=True,
)

_FETCH_NAMED_TOPICS: Final = ElementRule[
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchRequestTopic, OffsetFetchResponseTopic
](
    check=_DESCRIBE_TOPIC,
    failure=denials.fetched_offsets,
    elements=lambda body: body.topics or (),
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)


async def fetch(
    call: Call[OffsetFetchRequest],
    access: Access,
    handler: Handler[OffsetFetchRequest, OffsetFetchResponse],
) -> OffsetFetchResponse:
    """Requires Describe on each group and topic of an OffsetFetch request.

    If the request asks for all topics, those that the client may not describe are left out.
    """
    if call.version >= _BATCHED_GROUPS_SINCE:
        return await _fetch_for_groups(call, access, handler)
    if code := _DESCRIBE_GROUP(access, call.body):
        # v1 has no error code for the whole request.
        if call.version == 1:
            return _FETCH_NAMED_TOPICS.fail_all(call.body, code)
        return {"error_code": code, "topics": ()}
    if call.body.topics is not None:
        return await _FETCH_NAMED_TOPICS(call, access, handler)
    response = await handler(call)
    response["topics"] = [
        topic for topic in response["topics"] if access.can_describe(topic["name"])
    ]
    return response


async def _fetch_for_groups(
    call: Call[OffsetFetchRequest],
    access: Access,
    handler: Handler[OffsetFetchRequest, OffsetFetchResponse],
) -> OffsetFetchResponse:
    """Requires Describe on each group and topic of an OffsetFetch that lists groups (v8 and later).

    The handler gets all allowed groups in one call, so that it can merge repeated ones.
    """
    groups, denied = await split(
        call, access, call.body.groups, _DESCRIBE_GROUP, denials.fetched_group
    )
    if not groups:
        return {"groups": denied}
    topic_checks = _TopicsOfGroups(
        call, access, denials.fetched_offsets_in_group, lambda topic: topic.get("name", "")
    )
    allowed_groups = [
        replace(group, topics=await topic_checks.allowed(group.group_id, group.topics))
        for group in groups
    ]

    def filtered(result: OffsetFetchResponseGroup) -> OffsetFetchResponseGroup:
        """Removes the topics that the client may not see, and adds errors for the denied ones."""
        return {**result, "topics": topic_checks.shown(result["group_id"], result["topics"])}

    response = await handler(with_body(call, replace(call.body, groups=tuple(allowed_groups))))
    return {"groups": [*await call.pace.map(filtered, response["groups"]), *denied]}


async def describe_share_offsets(
    call: Call[DescribeShareGroupOffsetsRequest],
    access: Access,
    handler: Handler[DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse],
) -> DescribeShareGroupOffsetsResponse:
    """Requires Describe on each group and topic of a DescribeShareGroupOffsets request."""
    groups, denied = await split(
        call, access, call.body.groups, _DESCRIBE_GROUP, denials.share_offsets_group
    )
    if not groups:
        return {"groups": denied}
    topic_checks = _TopicsOfGroups(
        call, access, denials.described_share_offsets, lambda topic: topic["topic_name"]
    )
    allowed_groups = [
        replace(group, topics=await topic_checks.allowed(group.group_id, group.topics))
        for group in groups
    ]

    def filtered(
        result: DescribeShareGroupOffsetsResponseGroup,
    ) -> DescribeShareGroupOffsetsResponseGroup:
        """Removes the topics that the client may not see, and adds errors for the denied ones."""
        return {**result, "topics": topic_checks.shown(result["group_id"], result["topics"])}

    response = await handler(with_body(call, replace(call.body, groups=tuple(allowed_groups))))
    return {"groups": [*await call.pace.map(filtered, response["groups"]), *denied]}


class _TopicsOfGroups[Topic: NamesTopic, Result]:
    """Requires Describe on the topics of each group in one request.

    Named topics are checked before the handler runs. If no allowed topic is named for a group, the
    handler may answer for all of the group's topics, so these are checked in its response.
    """

    def __init__(
        self,
        call: Call,
        access: Access,
        failure: Failure[Topic, Result],
        name_of: Callable[[Result], str],
    ) -> None:
        self._call = call
        self._access = access
        self._failure = failure
        self._name_of = name_of
        # Group id -> the error results of its denied topics.
        self._failed: dict[str, list[Result]] = defaultdict(list)
        # The groups whose topics must be checked in the handler's response.
        self._unchecked: set[str] = set()

    async def allowed(
        self, group_id: str, topics: Iterable[Topic] | None
    ) -> tuple[Topic, ...] | None:
        """Returns those of a group's requested `topics` that the client may describe.

        None, as the argument and as the result, stands for all topics. The errors of the denied
        topics are kept for `shown`.
        """
        allowed = None
        if topics is not None:
            allowed, failed = await split(
                self._call, self._access, topics, _DESCRIBE_TOPIC, self._failure
            )
            self._failed[group_id] += failed
        if not allowed:
            self._unchecked.add(group_id)
        await self._call.pace.pause()
        return allowed

    def shown(self, group_id: str, results: Iterable[Result]) -> list[Result]:
        """Returns a group's topic results that the client may see, then the denied topics' errors."""
        is_checked = group_id not in self._unchecked
        visible = [
            result
            for result in results
            if is_checked or self._access.can_describe(self._name_of(result))
        ]
        return visible + self._failed.pop(group_id, [])
