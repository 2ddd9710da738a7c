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
        # `None` as the first argument of `_parse_defaults` leaves out the built-in defaults.
        self.stated = {
            broker_id: _parse_defaults(None, properties, shared, dynamic.get(str(broker_id), {}))
            for broker_id, properties in sorted(static.items())
            if properties is not None
        }
        """The topic defaults that each broker sets explicitly, for the brokers that report their file."""
        self.shared = _parse_defaults(None, shared)
        """The topic defaults that the cluster-wide dynamic config sets."""
        # Maps a label for error messages, such as "broker 1", to that broker's complete defaults.
        # Brokers with equal defaults share the entry of the first. If no broker is registered, the
        # only entry has the cluster-wide dynamic defaults.
        self._defaults_by_owner = {} if static else {"all brokers": _parse_defaults(None, shared)}
        for broker_id, properties in sorted(static.items()):
            defaults = _parse_defaults(properties, shared, dynamic.get(str(broker_id), {}))
            if defaults not in self._defaults_by_owner.values():
                self._defaults_by_owner[f"broker {broker_id}"] = defaults

    def count_of(self, broker_id: int, key: str) -> int | None:
        """A number that a broker has registered, such as `num.partitions`; None if it sent no valid one."""
        text = (self._static.get(broker_id) or {}).get(key, "")
        return int(text) if text.isdecimal() else None

    def check(self, configs: Mapping[str, str], before: Mapping[str, str] | None = None) -> None:
        """Checks the sizes of a topic's configs, and validates them with each broker's defaults.

        `before` holds the topic's configs before the change, if it exists. A conflict that the
        topic already has, because a default changed, does not block other changes.

        Raises:
            InvalidConfigurationError: The configs are invalid. The message names the broker if its
                defaults are the cause.
        """
        check_config_sizes(configs, before)
        check_topic_configs(configs, before=before)
        for owner, defaults in self._defaults_by_owner.items():
            conflict = _find_conflict(configs, defaults)
            if conflict is None:
                continue
            existing_conflict = None if before is None else _find_conflict(before, defaults)
            if existing_conflict is None or existing_conflict.message != conflict.message:
                raise InvalidConfigurationError(
                    f"{conflict.message} (with the defaults of {owner})", metadata=conflict.metadata
                )

    def made_explicit(
        self, changes: Sequence[ConfigChange], before: Mapping[str, str]
    ) -> list[ConfigChange]:
        """Returns the changes, preceded by a SET of the default `cleanup.policy` if they need one.

        An APPEND or a SUBTRACT needs a list to start from. If the topic's present configs
        (`before`) do not set `cleanup.policy`, that list is the brokers' default. For example,
        "APPEND compact" becomes "SET delete, APPEND compact".

        Raises:
            InvalidConfigurationError: The SET is needed, but the brokers have different defaults.
        """
        first_policy_change = next((change for change in changes if change.key == _POLICY), None)
        if (
            _POLICY in before
            or first_policy_change is None
            or first_policy_change.operation not in LIST_OPERATIONS
        ):
            return list(changes)
        default_policies = {
            ",".join(sorted(default[_POLICY]))
            for default in self._defaults_by_owner.values()
            if _POLICY in default
        }
        if len(default_policies) > 1:
            raise InvalidConfigurationError(
                f"the brokers have different defaults for {_POLICY}"
                f" ({' and '.join(sorted(default_policies))}); set the whole list instead",
                metadata={"key": _POLICY},
            )
        # This has one change, or none if the brokers' default is unknown.
        set_to_default = [
            replace(first_policy_change, operation=ConfigOperation.SET, value=policy)
            for policy in default_policies
        ]
        return [*set_to_default, *changes]


def _parse_defaults(
    static: Mapping[str, str] | None, *dynamic: Mapping[str, str]
) -> dict[str, Any]:
    """Returns a broker's topic defaults, parsed from its file (`static`) and its dynamic configs.

    A later source overrides an earlier one. If `static` is None, the result has no built-in
    defaults, because the unknown file could override them.
    """
    properties: dict[str, str] = {}
    for source in (static or {}, *dynamic):
        for name in source.keys() & DEFAULT_PROPERTIES:
            # Brokers ignore an invalid dynamic value too.
            with suppress(InvalidConfigurationError):
                parse_topic_defaults({name: source[name]})
                properties[name] = source[name]
    return ({} if static is None else _BUILT_IN) | parse_topic_defaults(properties)


def _find_conflict(
    configs: Mapping[str, str], defaults: Mapping[str, Any]
) -> InvalidConfigurationError | None:
    """Returns the error that a topic's configs cause together with these defaults, if any."""
    try:
        check_topic_configs(configs, defaults=defaults)
    except InvalidConfigurationError as error:
        return error
    return None
