"""Rules for the configs of topics, groups and brokers."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import Check, ElementRule
from aquifer_broker.protocol import config_resource
from aquifer_broker.protocol.messages.requests import (
    AlterConfigsRequest,
    AlterConfigsResource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource,
)
from aquifer_broker.protocol.messages.responses import (
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    IncrementalAlterConfigsResourceResponse,
    IncrementalAlterConfigsResponse,
)

_NAMED_RESOURCES: Final[Mapping[int, ResourceType]] = {
    config_resource.ResourceType.TOPIC: ResourceType.TOPIC,
    config_resource.ResourceType.GROUP: ResourceType.GROUP,
}


def _on_resource(operation: Operation) -> Check[config_resource.RequestedResource]:
    """Requires an operation on a topic or a group, and on the cluster for any other resource."""

    def check(access: Access, resource: config_resource.RequestedResource) -> ErrorCode:
        if kind := _NAMED_RESOURCES.get(resource.resource_type):
            return access.check(operation, kind, resource.resource_name)
        return access.check(operation, ResourceType.CLUSTER)

    return check


DESCRIBE_CONFIGS: Final = ElementRule[
    DescribeConfigsRequest, DescribeConfigsResponse, DescribeConfigsResource, DescribeConfigsResult
](
    check=_on_resource(Operation.DESCRIBE_CONFIGS),
    failure=denials.described_configs,
    elements=lambda body: body.resources,
    with_elements=lambda body, allowed: replace(body, resources=allowed),
    results=lambda response: response["results"],
    response=lambda results: {"results": results},
)

ALTER_CONFIGS: Final = ElementRule[
    AlterConfigsRequest, AlterConfigsResponse, AlterConfigsResource, AlterConfigsResourceResponse
](
    check=_on_resource(Operation.ALTER_CONFIGS),
    failure=denials.altered_configs,
    elements=lambda body: body.resources,
    with_elements=lambda body, allowed: replace(body, resources=allowed),
    results=lambda response: response["responses"],
    response=lambda results: {"responses": results},
)

INCREMENTAL_ALTER_CONFIGS: Final = ElementRule[
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResourceResponse,
](
    check=_on_resource(Operation.ALTER_CONFIGS),
    failure=denials.altered_configs,
    elements=lambda body: body.resources,
    with_elements=lambda body, allowed: replace(body, resources=allowed),
    results=lambda response: response["responses"],
    response=lambda results: {"responses": results},
)
