"""Builds the properties passed to a plugin's `configure`."""

from collections.abc import Mapping
from typing import Final

# Keys under the prefixes that are the broker's own.
_OWN: Final = frozenset(
    {
        "enable",
        "system.enable",
        "manager.class.name",
        "manager.class.path",
        "manager.impl.prefix",
        "custom.metadata.max.bytes",
    }
)


def plugin_properties(configs: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Strips the prefix, as Kafka does. Values and unprefixed keys (`broker.id`) are unchanged."""
    stripped = {key.removeprefix(prefix): value for key, value in configs.items()}
    return {key: value for key, value in stripped.items() if key not in _OWN}
