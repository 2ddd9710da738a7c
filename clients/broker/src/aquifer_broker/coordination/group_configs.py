"""The configs in force for a group."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

from aquifer_core.cluster_metadata.groups import GROUP_CONFIG_PREFIX
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.keys.group_keys import group_value
from aquifer_broker.coordination.assigned.values import GroupType, MembershipSettings
from aquifer_broker.coordination.limits import MAX_STORED_ID_LENGTH


def config_name(group_id: str) -> str:
    """The name under which a group's configs are stored."""
    return GROUP_CONFIG_PREFIX + quote(group_id, safe="")


class GroupConfigs:
    """Group configs from the cluster view, over the broker's defaults."""

    def __init__(self, view: ClusterView, broker: Mapping[str, Any]) -> None:
        self._view = view
        self._broker = broker

    def group_ids(self) -> list[str]:
        """The groups that have configs."""
        return [
            unquote(name.removeprefix(GROUP_CONFIG_PREFIX))
            for name in self._view.configured_resources()
            if name.startswith(GROUP_CONFIG_PREFIX)
        ]

    def stored(self, group_id: str) -> Mapping[str, str]:
        """The configs set on a group."""
        if len(group_id) > MAX_STORED_ID_LENGTH:
            return {}
        return self._view.dynamic_configs(config_name(group_id))

    def value(self, group_id: str, name: str) -> Any:
        """The value of a group's config. A stored value that this version cannot parse counts as unset."""
        try:
            return group_value(name, self.stored(group_id), self._broker)
        except InvalidConfigurationError:
            return group_value(name, {}, self._broker)

    def membership(self, group_id: str, kind: GroupType) -> MembershipSettings:
        """The settings for heartbeats."""
        is_share = kind is GroupType.SHARE
        return MembershipSettings(
            session_timeout_ms=self.value(group_id, f"{kind}.session.timeout.ms"),
            heartbeat_interval_ms=self.value(group_id, f"{kind}.heartbeat.interval.ms"),
            max_size=self._broker[f"group.{kind}.max.size"],
            assignors=("simple",) if is_share else self._broker["group.consumer.assignors"],
        )
