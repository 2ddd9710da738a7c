"""DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Final

import structlog
from aquifer_core.bounds.requests import DESCRIBED_CONFIG_BYTES
from aquifer_core.bounds.stored import CONFIG_VALUE, size_of
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation
from aquifer_core.errors import InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.admin.config_alteration import ConfigAlteration
from aquifer_broker.handlers.admin.config_entries import (
    Dynamic,
    broker_entries,
    group_entries,
    topic_entries,
)
from aquifer_broker.handlers.admin.config_resources import dynamic_of, no_topic, resource_type
from aquifer_broker.handlers.admin.loggers import alter_loggers, logger_entries
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.codec import encode_array
from aquifer_broker.protocol.config_resource import AlteredResource, RequestedResource, ResourceType
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.requests import (
    AlterConfigsRequest,
    AlterConfigsResource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    IncrementalAlterConfigsAlterableConfig,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource,
)
from aquifer_broker.protocol.messages.responses import (
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
    IncrementalAlterConfigsResponse,
)
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.protocol.writer import Encoded

logger = structlog.get_logger(__name__)

_ENTRIES: Final = ("results", "configs")


def _outcome(
    resource: RequestedResource, error: Exception | None = None
) -> AlterConfigsResourceResponse:
    """Returns the keys that name a resource in a response, and report its error if it has one."""
    code = ErrorCode.none if error is None else error_code_of(error)
    if code is ErrorCode.unknown_server_error:
        logger.exception("configs_failed", resource=resource.resource_name)
    return {
        "error_code": code,
        # A message may quote the input. One that is too long to encode would fail the whole
        # response, after other resources were changed.
        "error_message": None if error is None else str(error)[:4_000],
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
    }


async def _alter_each[Resource: AlteredResource](
    call: Call, resources: Sequence[Resource], alter: Callable[[Resource], Awaitable[None]]
) -> list[AlterConfigsResourceResponse]:
    """Calls `alter` for each resource in turn, and returns each resource's outcome.

    A resource that appears twice, or names a config twice, is rejected as ambiguous.
    """
    counts = Counter((resource.resource_type, resource.resource_name) for resource in resources)
    outcomes = []
    for resource in resources:
        try:
            is_repeated = counts[resource.resource_type, resource.resource_name] > 1
            repeated_name = (
                f"{resource.resource_name!r}" if is_repeated else _config_named_twice(resource)
            )
            if repeated_name is not None:
                raise InvalidRequestError(f"{repeated_name} appears twice in the request")
            await alter(resource)
            outcomes.append(_outcome(resource))
        except Exception as error:
            outcomes.append(_outcome(resource, error))
        await call.pace.pause()
    return outcomes


def _config_named_twice(resource: AlteredResource) -> str | None:
    counts = Counter(config.name for config in resource.configs)
    return next((name for name, count in counts.items() if count > 1), None)


class DescribeConfigsHandler(ApiHandler):
    """Handles DescribeConfigs v1 to v4."""

    async def __call__(self, call: Call[DescribeConfigsRequest]) -> DescribeConfigsResponse:
        """Describes the configs of each resource.

        Once the response has reached its size limit, the remaining resources get the limit's error.
        """
        # Equal entries are encoded only once: most topics have the same configs, and a tool may ask
        # for tens of thousands of topics.
        encoded_by_content: dict[Hashable, Encoded] = {}
        size_bytes = 0
        results: list[DescribeConfigsResult] = []
        for resource in call.body.resources:
            try:
                DESCRIBED_CONFIG_BYTES.check(size_bytes)
                content_key = self._content_key(resource)
                if content_key not in encoded_by_content:
                    entries = self._entries(call, resource)
                    encoded_by_content[content_key] = encode_array(
                        ApiKey.DESCRIBE_CONFIGS, call.version, _ENTRIES, entries
                    )
                size_bytes += len(encoded_by_content[content_key])
                results.append({**_outcome(resource), "configs": encoded_by_content[content_key]})
            except Exception as error:
                results.append({**_outcome(resource, error), "configs": ()})
            await call.pace.pause()
        return {"results": results}

    def _content_key(self, resource: DescribeConfigsResource) -> Hashable:
        """Returns a cache key that two resources share only if they have the same config entries."""
        kind, name = resource_type(resource), resource.resource_name
        if kind is ResourceType.GROUP:
            configs = self._services.groups.configs.stored(name)
        elif kind is ResourceType.TOPIC and (topic := self._services.view.topic(name)) is not None:
            configs = topic.configs
        else:
            return kind, name
        return kind, frozenset(configs.items()), resource.configuration_keys

    def _entries(
        self, call: Call[DescribeConfigsRequest], resource: DescribeConfigsResource
    ) -> list[DescribeConfigsResourceResult]:
        """Returns a resource's entries, with synonyms and documentation only if requested."""
        entries = self._all_entries(resource)
        for entry in entries:
            if not call.body.include_synonyms:
                entry["synonyms"] = ()
            if not call.body.include_documentation:
                entry["documentation"] = None
            settings: list[DescribeConfigsResourceResult | DescribeConfigsSynonym]
            settings = [entry, *entry["synonyms"]]
            for setting in settings:
                # Stored by 0.2.0: a value may be too long for the strings of DescribeConfigs v0 to
                # v3. It is then sent as null.
                if call.version < 4 and size_of(setting["value"] or "") > CONFIG_VALUE.most:
                    setting["value"] = None
        return entries

    def _all_entries(
        self, resource: DescribeConfigsResource
    ) -> list[DescribeConfigsResourceResult]:
        """Returns the requested configs of a resource, with their synonyms and documentation.

        A broker resource with an empty name stands for the cluster-wide dynamic configs.
        """
        wanted = frozenset(resource.configuration_keys or ()) or None  # None means all configs.
        config = self._services.config
        if resource_type(resource) is ResourceType.GROUP:
            stored = self._services.groups.configs.stored(resource.resource_name)
            return group_entries(config, stored, wanted)
        if resource_type(resource) is ResourceType.TOPIC:
            topic = self._services.view.topic(resource.resource_name)
            if topic is None:
                raise no_topic(resource.resource_name)
            return topic_entries(config, dynamic_of(self._services), topic.configs, wanted)
        if resource_type(resource) is ResourceType.BROKER_LOGGER:
            _check_is_this_broker(self._services, resource.resource_name)
            return logger_entries(wanted)
        view = self._services.view
        if resource.resource_name == "":
            cluster_wide = view.dynamic_configs("")
            # Only the configs that are set cluster-wide are listed.
            names = cluster_wide.keys() & wanted if wanted else set(cluster_wide)
            dynamic = Dynamic(own={}, cluster_wide=cluster_wide)
            return broker_entries(config, dynamic, names, as_given=True)
        _check_is_this_broker(self._services, resource.resource_name)
        return broker_entries(config, dynamic_of(self._services), wanted)


class IncrementalAlterConfigsHandler:
    """Handles IncrementalAlterConfigs v0 and v1."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._alteration = ConfigAlteration(services)

    async def __call__(
        self, call: Call[IncrementalAlterConfigsRequest]
    ) -> IncrementalAlterConfigsResponse:
        """Alters each resource atomically."""
        return {
            "responses": await _alter_each(call, call.body.resources, partial(self._alter, call))
        }

    async def _alter(
        self, call: Call[IncrementalAlterConfigsRequest], resource: IncrementalAlterConfigsResource
    ) -> None:
        changes = await call.pace.map(_change, resource.configs)
        if resource_type(resource) is ResourceType.BROKER_LOGGER:
            _check_is_this_broker(self._services, resource.resource_name)
            alter_loggers(changes, validate_only=call.body.validate_only)
        else:
            await self._alteration.alter(resource, changes, validate_only=call.body.validate_only)


class AlterConfigsHandler:
    """Handles AlterConfigs v0 to v2; omitted configs are reset to their defaults."""

    def __init__(self, services: BrokerServices) -> None:
        self._alteration = ConfigAlteration(services)

    async def __call__(self, call: Call[AlterConfigsRequest]) -> AlterConfigsResponse:
        """Replaces each resource's configs atomically."""
        return {
            "responses": await _alter_each(call, call.body.resources, partial(self._replace, call))
        }

    async def _replace(
        self, call: Call[AlterConfigsRequest], resource: AlterConfigsResource
    ) -> None:
        """Sets the configs that the request lists for a resource, and deletes its other ones."""
        if resource_type(resource) is ResourceType.BROKER_LOGGER:
            raise InvalidRequestError("change loggers with IncrementalAlterConfigs")
        given = {config.name: config.value for config in resource.configs}
        omitted = self._alteration.current(resource).keys() - given.keys()
        # A recovery pauses expiration until an operator deletes this key. Omitting it is not enough.
        omitted.discard(EXPIRATION_PAUSED)
        changes = [ConfigChange(key=key, value=value) for key, value in given.items()]
        changes += [
            ConfigChange(key=key, value=None, operation=ConfigOperation.DELETE)
            for key in sorted(omitted)
        ]
        await self._alteration.alter(resource, changes, validate_only=call.body.validate_only)


def _change(requested: IncrementalAlterConfigsAlterableConfig) -> ConfigChange:
    try:
        operation = ConfigOperation(requested.config_operation)
    except ValueError:
        raise InvalidRequestError(
            f"unknown operation {requested.config_operation} on {requested.name}"
        ) from None
    if requested.value is None and operation is not ConfigOperation.DELETE:
        raise InvalidRequestError(f"{requested.name} has no value; set one or delete the config")
    return ConfigChange(key=requested.name, value=requested.value, operation=operation)


def _check_is_this_broker(services: BrokerServices, name: str) -> None:
    if not name:
        raise InvalidRequestError("the broker id must not be empty")
    if name != str(services.config.node_id):
        raise InvalidRequestError(
            f"this is broker {services.config.node_id}; send the request to broker {name}"
        )
