"""What a configuration request can name."""

from enum import IntEnum

from aquifer_broker.protocol.messages.requests import (
    AlterConfigsResource,
    DescribeConfigsResource,
    IncrementalAlterConfigsResource,
)


class ResourceType(IntEnum):
    """The supported values of Kafka's `ConfigResource.Type`."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    GROUP = 32


type AlteredResource = AlterConfigsResource | IncrementalAlterConfigsResource
type RequestedResource = AlteredResource | DescribeConfigsResource
"""A resource in a request that describes or alters configs."""
