"""Validates topic configs together with the defaults that each broker would apply."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation
from aquifer_core.config.sizes import check_config_sizes
from aquifer_core.config.topic import (
    DEFAULT_PROPERTIES,
    TOPIC_DEFINITIONS,
    check_topic_configs,
    parse_topic_defaults,
)
from aquifer_core.errors import InvalidConfigurationError

from aquifer_metadata.domain.topic_config import LIST_OPERATIONS

_BUILT_IN = {key: definition.default for key, definition in TOPIC_DEFINITIONS.items()}
_POLICY = "cleanup.policy"


class BrokerDefaults:
    """The topic defaults of all registered brokers, stopped ones too, since they come back."""

    def __init__(
        self,
        static: Mapping[int, Mapping[str, str] | None],
        dynamic: Mapping[str, Mapping[str, str]],
    ) -> None:
        """Combines each broker's file with the dynamic configs.

        Args:
            static: Properties from each broker's file; None for a release that does not send them.
            dynamic: Dynamic properties by decimal broker id; the empty key applies to all.
        """
        self._static = static
        shared = dynamic.get("", {})
        self.stated = {
            broker_id: _parsed(None, properties, shared, dynamic.get(str(broker_id), {}))
            for broker_id, properties in sorted(static.items())
            if properties is not None
        }
        """The topic defaults that each broker sets explicitly, for the brokers that report their file."""
        self.shared = _parsed(None, shared)
        """The topic defaults that the cluster-wide dynamic config sets."""
        # The first broker stands for all that have the same defaults.
        self._defaults = {} if static else {"all brokers": _parsed(None, shared)}
        for broker_id, properties in sorted(static.items()):
            defaults = _parsed(properties, shared, dynamic.get(str(broker_id), {}))
            if defaults not in self._defaults.values():
                self._defaults[f"broker {broker_id}"] = defaults

    def count_of(self, broker_id: int, key: str) -> int | None:
        """A number that a broker has registered, such as `num.partitions`; None if it sent no valid one."""
        text = (self._static.get(broker_id) or {}).get(key, "")
        return int(text) if text.isdecimal() else None

    def check(self, configs: Mapping[str, str], before: Mapping[str, str] | None = None) -> None:
        """Checks the sizes, and runs `check_topic_configs` as each broker would.

        A conflict that the topic already has, because a default changed, does not block other changes.

        Raises:
            InvalidConfigurationError: Names the broker if its defaults are the cause.
        """
        check_config_sizes(configs, before)
        check_topic_configs(configs, before=before)
        for owner, defaults in self._defaults.items():
            conflict = _conflict(configs, defaults)
            if conflict is None:
                continue
            known = None if before is None else _conflict(before, defaults)
            if known is None or known.message != conflict.message:
                raise InvalidConfigurationError(
                    f"{conflict.message} (with the defaults of {owner})", metadata=conflict.metadata
                )

    def made_explicit(
        self, changes: Sequence[ConfigChange], before: Mapping[str, str]
    ) -> list[ConfigChange]:
        """Prepends the default `cleanup.policy` to the changes, if they APPEND to or SUBTRACT from an unset one.

        Raises:
            InvalidConfigurationError: The brokers have different defaults.
        """
        first = next((change for change in changes if change.key == _POLICY), None)
        if _POLICY in before or first is None or first.operation not in LIST_OPERATIONS:
            return list(changes)
        policies = {
            ",".join(sorted(default[_POLICY]))
            for default in self._defaults.values()
            if _POLICY in default
        }
        if len(policies) > 1:
            raise InvalidConfigurationError(
                f"the brokers have different defaults for {_POLICY}"
                f" ({' and '.join(sorted(policies))}); set the whole list instead",
                metadata={"key": _POLICY},
            )
        start = [replace(first, operation=ConfigOperation.SET, value=policy) for policy in policies]
        return [*start, *changes]


def _parsed(static: Mapping[str, str] | None, *dynamic: Mapping[str, str]) -> dict[str, Any]:
    """Parses a broker's topic defaults.

    Without its file, a default that is not set dynamically is unknown and left out.
    """
    properties: dict[str, str] = {}
    for source in (static or {}, *dynamic):
        for name in source.keys() & DEFAULT_PROPERTIES:
            # Brokers ignore an invalid dynamic value too.
            with suppress(InvalidConfigurationError):
                parse_topic_defaults({name: source[name]})
                properties[name] = source[name]
    return ({} if static is None else _BUILT_IN) | parse_topic_defaults(properties)


def _conflict(
    configs: Mapping[str, str], defaults: Mapping[str, Any]
) -> InvalidConfigurationError | None:
    try:
        check_topic_configs(configs, defaults=defaults)
    except InvalidConfigurationError as error:
        return error
    return None
