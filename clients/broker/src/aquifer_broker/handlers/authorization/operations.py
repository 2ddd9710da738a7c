"""Adds the sender's authorized operations to the responses that carry them (KIP-430)."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, OPERATIONS, Operation, ResourceType

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.protocol.dispatch import Api, Call
from aquifer_broker.protocol.messages import apis
from aquifer_broker.protocol.messages.requests import (
    ConsumerGroupDescribeRequest,
    DescribeClusterRequest,
    DescribeGroupsRequest,
    MetadataRequest,
    ShareGroupDescribeRequest,
)
from aquifer_broker.protocol.messages.responses import (
    ConsumerGroupDescribeResponse,
    DescribeClusterResponse,
    DescribeGroupsResponse,
    DescribeTopicPartitionsResponse,
    MetadataResponse,
    ShareGroupDescribeResponse,
)
from aquifer_broker.protocol.versions import ApiKey

type _Addition[Body, Response] = Callable[[Call[Body], Access, Response], Awaitable[None]]
"""Fills in the bit fields that a request has asked for."""


def _bits(access: Access, resource: ResourceType, name: str) -> int:
    return sum(
        1 << operation
        for operation in OPERATIONS[resource]
        if access.allows(operation, resource, name)
    )


async def _add_to_metadata(
    call: Call[MetadataRequest], access: Access, response: MetadataResponse
) -> None:
    if call.body.include_cluster_authorized_operations:
        response["cluster_authorized_operations"] = _cluster_bits(access)
    if call.body.include_topic_authorized_operations:
        await _add_to_topics(call, access, response)


async def _add_to_cluster(
    call: Call[DescribeClusterRequest], access: Access, response: DescribeClusterResponse
) -> None:
    if call.body.include_cluster_authorized_operations:
        response["cluster_authorized_operations"] = _cluster_bits(access)


def _cluster_bits(access: Access) -> int:
    is_visible = access.allows(Operation.DESCRIBE, ResourceType.CLUSTER)
    return _bits(access, ResourceType.CLUSTER, CLUSTER_NAME) if is_visible else 0


async def _add_to_topics(
    call: Call, access: Access, response: MetadataResponse | DescribeTopicPartitionsResponse
) -> None:
    for topic in response["topics"]:
        if (name := topic["name"]) and access.can_describe(name):
            topic["topic_authorized_operations"] = _bits(access, ResourceType.TOPIC, name)
        await call.pace.pause()


async def _add_to_groups(
    call: Call[DescribeGroupsRequest | ConsumerGroupDescribeRequest | ShareGroupDescribeRequest],
    access: Access,
    response: DescribeGroupsResponse | ConsumerGroupDescribeResponse | ShareGroupDescribeResponse,
) -> None:
    """Adds the authorized operations to each group without an error, if the request asks for them."""
    if not call.body.include_authorized_operations:
        return
    for group in response["groups"]:
        if not group["error_code"]:
            group["authorized_operations"] = _bits(access, ResourceType.GROUP, group["group_id"])
        await call.pace.pause()


def _entry[Body, Response](
    api: Api[Body, Response], add: _Addition[Body, Response]
) -> tuple[ApiKey, _Addition[Any, Any]]:
    return api.key, add


ADD_OPERATIONS: Final = dict(
    [
        _entry(apis.METADATA, _add_to_metadata),
        _entry(apis.DESCRIBE_CLUSTER, _add_to_cluster),
        _entry(apis.DESCRIBE_TOPIC_PARTITIONS, _add_to_topics),
        _entry(apis.DESCRIBE_GROUPS, _add_to_groups),
        _entry(apis.CONSUMER_GROUP_DESCRIBE, _add_to_groups),
        _entry(apis.SHARE_GROUP_DESCRIBE, _add_to_groups),
    ]
)
