"""Replaces unsupported values of Kafka's keys, so that an existing `server.properties` still starts."""

from collections.abc import Mapping
from typing import Any, Final

from aquifer_core.config.definitions import parse_all, refusal
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.config.keys.broker_keys import DEFINITIONS_BY_NAME
from aquifer_broker.config.keys.replication_keys import REPLICATION_DEFINITIONS
from aquifer_broker.config.listeners import parse_listeners

# Release 0.1.0 ignored these keys, and Kafka accepts more values for them than this broker.
_LENIENT_KEYS: Final = (
    *(definition.name for definition in REPLICATION_DEFINITIONS),
    *(name for name in DEFINITIONS_BY_NAME if name.startswith("log.cleaner.")),
    "replica.alter.log.dirs.io.max.bytes.per.second",
    "group.consumer.assignors",
)


def with_fallbacks(properties: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """The properties to use, and a warning for each key whose value was replaced."""
    usable = dict(properties)
    warnings: dict[str, str] = {}

    def value(name: str) -> Any:
        return parse_all([DEFINITIONS_BY_NAME[name]], usable)[name]

    def use_default(name: str, error: InvalidConfigurationError) -> None:
        del usable[name]
        warnings[name] = f"{error.message}; using the default"

    for key in _LENIENT_KEYS:
        try:
            value(key)
        except InvalidConfigurationError as error:
            use_default(key, error)

    key = "inter.broker.listener.name"
    names = {listener.name for listener in parse_listeners("listeners", value("listeners"))}
    names -= {name.upper() for name in value("controller.listener.names")}
    if value(key) and value(key).upper() not in names:
        use_default(key, refusal(key, value(key), f"must be one of {', '.join(sorted(names))}"))

    key = "replica.fetch.wait.max.ms"
    lag_ms, timeout_ms = value("replica.lag.time.max.ms"), value("replica.socket.timeout.ms")
    if value(key) > lag_ms or value(key) >= timeout_ms:
        usable[key] = str(max(1, min(lag_ms, timeout_ms) // 2))
        warnings[key] = (
            f"{key} must be below replica.lag.time.max.ms ({lag_ms}) and"
            f" replica.socket.timeout.ms ({timeout_ms}); using {usable[key]}"
        )
    return usable, warnings
