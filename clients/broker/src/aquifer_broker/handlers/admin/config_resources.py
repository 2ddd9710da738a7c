"""Resource types of configuration requests, and ListConfigResources."""

from typing import Final

from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.admin.config_entries import Dynamic
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.config_resource import RequestedResource, ResourceType
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.requests import ListConfigResourcesRequest
from aquifer_broker.protocol.messages.responses import ListConfigResourcesResponse

_CLIENT_METRICS: Final = 16


class ListConfigResourcesHandler(ApiHandler):
    """Serves ListConfigResources (KIP-1142). Version 0 lists only client metrics subscriptions."""

    async def __call__(self, call: Call[ListConfigResourcesRequest]) -> ListConfigResourcesResponse:
        """Lists the resources of the requested types, or of all types."""
        view = self._services.view
        broker_ids = [str(broker.broker_id) for broker in view.live_brokers()]
        names: dict[int, list[str]] = {
            ResourceType.GROUP: self._services.groups.configs.group_ids(),
            _CLIENT_METRICS: [],
            ResourceType.BROKER_LOGGER: broker_ids,
            ResourceType.BROKER: broker_ids,
            ResourceType.TOPIC: list(view.topics),
        }
        requested = (
            {_CLIENT_METRICS} if call.version == 0 else set(call.body.resource_types or names)
        )
        has_unknown_type = not requested <= names.keys()
        if has_unknown_type:
            return {"error_code": ErrorCode.unsupported_version, "config_resources": ()}
        return {
            "error_code": ErrorCode.none,
            "config_resources": [
                {"resource_type": int(kind), "resource_name": name}
                for kind in names
                if kind in requested
                for name in names[kind]
            ],
        }


def resource_type(resource: RequestedResource) -> ResourceType:
    """The type of a resource of a request.

    Raises:
        InvalidRequestError: the type is unsupported.
    """
    if resource.resource_type == ResourceType.GROUP and not resource.resource_name:
        raise InvalidRequestError("the group id must not be empty")
    if resource.resource_type == _CLIENT_METRICS:
        raise InvalidRequestError(
            "client metrics subscriptions (KIP-714) are not supported; collect the metrics from the clients themselves"
        )
    try:
        return ResourceType(resource.resource_type)
    except ValueError:
        raise InvalidRequestError(
            f"unsupported resource type {resource.resource_type}: use topic (2), broker (4), "
            "broker logger (8) or group (32)"
        ) from None


def dynamic_of(services: BrokerServices) -> Dynamic:
    """This broker's dynamic settings."""
    view = services.view
    return Dynamic(
        own=view.dynamic_configs(str(services.config.node_id)),
        cluster_wide=view.dynamic_configs(""),
    )


def no_topic(name: str) -> RemoteResourceNotFoundError:
    """The error for an unknown topic."""
    return RemoteResourceNotFoundError(
        f"topic {name!r} does not exist", reason=ErrorReason.TOPIC_NOT_FOUND
    )
