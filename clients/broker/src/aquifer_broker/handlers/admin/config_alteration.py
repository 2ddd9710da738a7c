"""Validates and applies configuration changes."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from aquifer_core.bounds.stored import CONFIG_CHANGES, CONFIG_KEY, CONFIG_VALUE, size_of
from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation
from aquifer_core.config.declared import configs_to_store, operator_configs
from aquifer_core.config.definitions import ConfigType
from aquifer_core.config.sizes import check_config_sizes
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import (
    InvalidConfigurationError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from aquifer_core.text.escaping import shortened

from aquifer_broker.cluster.ports import ConfigResource
from aquifer_broker.config.config_text import config_text
from aquifer_broker.config.keys.broker_keys import DEFINITIONS_BY_NAME, definition_of
from aquifer_broker.config.keys.group_keys import check_group_configs
from aquifer_broker.config.topic_config import check_not_internal, validate_topic_configs
from aquifer_broker.coordination.group_configs import config_name
from aquifer_broker.handlers.admin.config_resources import no_topic, resource_type
from aquifer_broker.handlers.admin.config_sync import SYNC_REMEDY, check_sync, is_sync
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.config_resource import AlteredResource, ResourceType

_VIEW_WAIT_S: Final = 2.0


class ConfigAlteration:
    """Logic shared by AlterConfigs and IncrementalAlterConfigs."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services

    def current(self, resource: AlteredResource) -> Mapping[str, str]:
        """Returns the configs that are stored for a group, a broker or a topic.

        Raises:
            RemoteResourceNotFoundError: no such topic.
        """
        if resource_type(resource) is ResourceType.GROUP:
            return self._services.groups.configs.stored(resource.resource_name)
        if resource_type(resource) is ResourceType.BROKER:
            return self._services.view.dynamic_configs(resource.resource_name)
        topic = self._services.view.topic(resource.resource_name)
        if topic is None:
            raise no_topic(shortened(resource.resource_name))
        return topic.configs

    async def alter(
        self, resource: AlteredResource, changes: Sequence[ConfigChange], *, validate_only: bool
    ) -> None:
        """Validates the resulting configs, writes them, and waits briefly for this broker to see them."""
        name = resource.resource_name
        before = self.current(resource)
        _check_input(changes, before)
        after = self._configs_after(before, changes)
        timeout_s = self._services.config.request_timeout_ms / 1000
        if resource_type(resource) is ResourceType.TOPIC:
            # The cluster adds configs of its own, such as those that a diskless topic implies.
            after = configs_to_store(after, before, {change.key for change in changes})
            self._check_topic(changes, before, after)
            kind = ConfigResource.TOPIC
        elif resource_type(resource) is ResourceType.GROUP:
            check_config_sizes(after, before)
            check_group_configs(after, self._services.config.values)
            # A group's configs are stored as broker configs under a name of their own.
            kind, name = ConfigResource.BROKER, config_name(name)
        else:
            check_config_sizes(after, before)
            # Deletions are not checked, so that a key stored by another version can be removed.
            _check_dynamic(
                [change for change in changes if change.operation is not ConfigOperation.DELETE]
            )
            self._check_broker(resource.resource_name, after)
            kind = ConfigResource.BROKER
        async with asyncio.timeout(timeout_s):
            await self._services.metadata.alter_configs(
                kind,
                name,
                [_with_list_resolved(change, before, after) for change in changes],
                validate_only=validate_only,
            )
        if not validate_only:
            # Wait until the view shows the change, ignoring the configs that the cluster has added.
            # If the topic is deleted during the wait, the request has still succeeded.
            with suppress(RemoteResourceNotFoundError):
                await self._services.view.wait_until(
                    lambda: operator_configs(self.current(resource)) == operator_configs(after),
                    _VIEW_WAIT_S,
                )

    def _check_topic(
        self, changes: Sequence[ConfigChange], before: Mapping[str, str], after: Mapping[str, str]
    ) -> None:
        """Validates a topic's new configs, and raises if they are refused.

        MirrorMaker 2 copies all configs from a topic in another cluster. A request that looks like
        such a *sync* must not change how the topic is stored, and its errors say how to configure
        MirrorMaker 2.
        """
        config = self._services.config
        is_config_sync = is_sync(changes, before)
        check_not_internal(
            {
                change.key: change.value
                for change in changes
                if change.operation is ConfigOperation.SET
            }
        )
        try:
            if is_config_sync:
                check_sync(before, after)
            validate_topic_configs(
                after,
                defaults=config.log_defaults,
                wal_available=bool(self._services.wal_writers),
                remote_storage_available=config.remote_storage_enabled,
                before=before,
            )
        except InvalidConfigurationError as error:
            if not is_config_sync:
                raise
            text = f"{error.message}. {SYNC_REMEDY}"
            raise InvalidConfigurationError(text, metadata=error.metadata) from error

    def _check_broker(self, name: str, after: Mapping[str, str]) -> None:
        """Validates the dynamic configs `after` as a broker would. An empty `name` means all brokers."""
        view = self._services.view
        if name and name not in map(str, view.brokers):
            raise InvalidRequestError(
                f"broker {shortened(name)} does not exist; use a broker id, or an empty name for all brokers"
            )
        cluster_wide = view.dynamic_configs("") if name else {}
        self._services.config.with_dynamic({**cluster_wide, **after})  # Raises if it is invalid.

    def _configs_after(
        self, before: Mapping[str, str], changes: Sequence[ConfigChange]
    ) -> dict[str, str]:
        """Returns the configs that result from applying `changes` to `before`."""
        after = dict(before)
        for change in changes:
            if change.operation is ConfigOperation.DELETE:
                after.pop(change.key, None)
            elif change.value is None:
                raise InvalidConfigurationError(
                    f"{change.key} has no value: provide one, or DELETE it",
                    metadata={"key": change.key, "value": ""},
                )
            elif change.operation is ConfigOperation.SET:
                after[change.key] = change.value
            else:  # APPEND or SUBTRACT.
                after[change.key] = _changed_list(self._list_defaults() | after, change)
        return after

    def _list_defaults(self) -> dict[str, str]:
        """Returns the cluster's defaults from which APPEND and SUBTRACT start for an unset list.

        For example, a cluster's default cleanup policy may be `compact`. If APPEND started from the
        built-in default `delete` instead, it would switch on retention for a compacted topic.
        """
        policy = config_text(self._services.config.log_defaults.cleanup_policy) or ""
        return {"cleanup.policy": policy, "log.cleanup.policy": policy}


def _check_input(changes: Sequence[ConfigChange], before: Mapping[str, str]) -> None:
    """Checks the number of changes, and the sizes of keys and values, against their limits.

    The limits bound the text that is later parsed, or quoted in error messages. A key that is
    already stored may exceed its limit. So may a value that is no longer than the stored value.
    """
    CONFIG_CHANGES.check(len(changes))
    for change in changes:
        if change.value is not None and size_of(change.value) > size_of(before.get(change.key, "")):
            CONFIG_VALUE.check(size_of(change.value))
        if change.key not in before:
            CONFIG_KEY.check(size_of(change.key))


def _with_list_resolved(
    change: ConfigChange, before: Mapping[str, str], after: Mapping[str, str]
) -> ConfigChange:
    """Turns an APPEND or SUBTRACT on an unset list into a SET; returns other changes as they are.

    A change to an unset list starts from the list's default. The metadata service does not know
    that default, so it is sent the resulting value from `after`.
    """
    is_list_change = change.operation in (ConfigOperation.APPEND, ConfigOperation.SUBTRACT)
    if not is_list_change or change.key in before:
        return change
    return ConfigChange(key=change.key, value=after[change.key])


def _changed_list(current: Mapping[str, str], change: ConfigChange) -> str:
    """Applies an APPEND or SUBTRACT to a comma-separated list, and returns the new list."""
    definition = TOPIC_DEFINITIONS.get(change.key) or DEFINITIONS_BY_NAME.get(change.key)
    if definition is None or definition.type is not ConfigType.LIST:
        raise InvalidConfigurationError(
            f"{change.operation.name} is not allowed on {change.key}: it is not a list; use SET",
            metadata={"key": change.key, "value": change.value or ""},
        )
    text = current.get(change.key, config_text(definition.default) or "")
    old_items = [part.strip() for part in text.split(",") if part.strip()]
    change_items = [part.strip() for part in (change.value or "").split(",") if part.strip()]
    if change.operation is ConfigOperation.APPEND:
        present = set(old_items)
        return ",".join(old_items + [part for part in change_items if part not in present])
    removed = set(change_items)
    return ",".join(part for part in old_items if part not in removed)


def _check_dynamic(changes: Sequence[ConfigChange]) -> None:
    """Raises unless each change sets a valid value of a config that running brokers can change."""
    for change in changes:
        definition = definition_of(change.key)
        # `counts_elsewhere` names what to set instead, if brokers ignore this config.
        if definition is not None and definition.counts_elsewhere is not None:
            raise InvalidConfigurationError(
                f"{change.key} has no effect in a broker: set {definition.counts_elsewhere}",
                metadata={"key": change.key, "value": change.value or ""},
            )
        if definition is None or not definition.dynamic:
            raise InvalidConfigurationError(
                f"{change.key} cannot be changed while brokers run: set it in server.properties and restart",
                metadata={"key": change.key, "value": change.value or ""},
            )
        if change.value is not None:
            definition.parse(change.value)
