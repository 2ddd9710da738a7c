"""Adds the sender's authorized operations to the responses that carry them (KIP-430)."""

from typing import Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, OPERATIONS, Operation, ResourceType

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.versions import ApiKey

REPORTING_APIS: Final = frozenset(
    {
        ApiKey.METADATA,
        ApiKey.DESCRIBE_CLUSTER,
        ApiKey.DESCRIBE_TOPIC_PARTITIONS,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        ApiKey.SHARE_GROUP_DESCRIBE,
    }
)


async def add_operations(call: Call, access: Access, response: Answer) -> None:
    """Fills in the bit fields that the request asked for."""

    def bits(resource: ResourceType, name: str) -> int:
        return sum(
            1 << operation
            for operation in OPERATIONS[resource]
            if access.allows(operation, resource, name)
        )

    body = call.body
    if getattr(body, "include_cluster_authorized_operations", False):
        is_visible = access.allows(Operation.DESCRIBE, ResourceType.CLUSTER)
        response["cluster_authorized_operations"] = (
            bits(ResourceType.CLUSTER, CLUSTER_NAME) if is_visible else 0
        )
    always = call.request.api_key is ApiKey.DESCRIBE_TOPIC_PARTITIONS
    if always or getattr(body, "include_topic_authorized_operations", False):
        for topic in response["topics"]:
            if topic["name"] and access.can_describe(topic["name"]):
                topic["topic_authorized_operations"] = bits(ResourceType.TOPIC, topic["name"])
            await call.pace.pause()
    if getattr(body, "include_authorized_operations", False):
        for group in response["groups"]:
            if not group["error_code"]:
                group["authorized_operations"] = bits(ResourceType.GROUP, group["group_id"])
            await call.pace.pause()
