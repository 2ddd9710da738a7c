"""Resource types of configuration requests."""

from enum import IntEnum
from typing import Any

from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError

from aquifer_broker.handlers.config_entries import Dynamic
from aquifer_broker.handlers.services import BrokerServices


class ResourceType(IntEnum):
    """Kafka's `ConfigResource.Type`, as far as there are settings here."""

    TOPIC = 2
    BROKER = 4
    GROUP = 32


def resource_type(resource: Any) -> ResourceType:
    """The type of a resource of a request.

    Raises:
        InvalidRequestError: there are no settings of it.
    """
    if resource.resource_type == ResourceType.GROUP and not resource.resource_name:
        raise InvalidRequestError("the group id must not be empty")
    try:
        return ResourceType(resource.resource_type)
    except ValueError:
        raise InvalidRequestError(
            f"unsupported resource type {resource.resource_type}: use topic (2), broker (4) or group (32)"
        ) from None


def dynamic_of(services: BrokerServices) -> Dynamic:
    """This broker's dynamic settings."""
    view = services.view
    return Dynamic(
        own=view.dynamic_configs(str(services.config.node_id)),
        cluster_wide=view.dynamic_configs(""),
    )


def no_topic(name: str) -> RemoteResourceNotFoundError:
    """The rejection of a topic that is not there."""
    return RemoteResourceNotFoundError(
        f"topic {name!r} does not exist", reason=ErrorReason.TOPIC_NOT_FOUND
    )
