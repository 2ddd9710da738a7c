"""The broker's configuration with the cluster's dynamic settings over those of its file."""

from collections.abc import Callable

import structlog
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.config.broker_config import BrokerConfig

logger = structlog.get_logger(__name__)


class DynamicConfig:
    """The current configuration, which is recomputed when the cluster view's dynamic settings change.

    A dynamic setting that this version rejects does not block the others.
    """

    def __init__(self, static: BrokerConfig, view: ClusterView) -> None:
        self._static = static
        self._view = view
        self._current = self._resolve()
        self._listeners: list[Callable[[BrokerConfig], None]] = []
        view.on_change(self._changed)

    def current(self) -> BrokerConfig:
        return self._current

    def follow(self, apply: Callable[[BrokerConfig], None]) -> None:
        """Calls `apply` now and after every change."""
        self._listeners.append(apply)
        apply(self._current)

    def _changed(self, change: ClusterChange) -> None:
        if change.configs_changed:
            self._current = self._resolve()
            for apply in self._listeners:
                apply(self._current)

    def _resolve(self) -> BrokerConfig:
        """Returns the static configuration with each valid dynamic setting applied, and logs the invalid ones."""
        accepted: dict[str, str] = {}
        config = self._static
        remaining = dict(sorted(self._view.broker_configs(config.node_id).items()))
        # Stored by 0.7.0: values that the broker does not support, such as a throttled rate of 0.
        # The settings are therefore added one at a time. A setting may be valid only together with
        # a later one, so each rejected setting gets a second try.
        for is_last_try in (False, True):
            for key, value in tuple(remaining.items()):
                try:
                    config = self._static.with_dynamic({**accepted, key: value})
                    accepted[key] = remaining.pop(key)
                except InvalidConfigurationError as error:
                    if is_last_try:
                        logger.warning("dynamic_config_ignored", key=key, error=str(error))
        return config
