"""Applies the size limits to the configs of a topic, broker or group.

Stored by 0.2.0: configs beyond these limits. A limit refuses only growth, so those can be kept and shrunk.
"""

from collections.abc import Mapping
from typing import Final

from aquifer_core.bounds.stored import CONFIG_COUNT, CONFIG_KEY, CONFIG_SIZE, CONFIG_VALUE, size_of
from aquifer_core.config.declared import INTERNAL_KEYS
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import TOPIC_DEFINITIONS

_PLAIN_KEYS: Final = frozenset({*TOPIC_DEFINITIONS, *INTERNAL_KEYS})
_PLAIN_VALUE_CHARACTERS: Final = 32


def check_config_sizes(configs: Mapping[str, str], before: Mapping[str, str] | None = None) -> None:
    """Checks the configs that a resource would have after a change; `before` is None for a new one.

    A count or a size is checked only if the change increases it. Stored configs that exceed a limit
    can thus be kept or shrunk.

    Raises:
        InvalidConfigurationError: The change grows something past its limit, or contains NUL.
    """
    before = before or {}
    if (count := len(_counted(configs))) > len(_counted(before)):
        CONFIG_COUNT.check(count)
    for key, value in configs.items():
        if value != before.get(key):
            if key not in before:
                CONFIG_KEY.check(size_of(key))
            check_value_size(value, before.get(key, ""))
            if "\0" in key or "\0" in value:
                raise refusal(key, value, "remove the NUL character")
    if (size_bytes := counted_bytes(configs)) > counted_bytes(before):
        CONFIG_SIZE.check(size_bytes)


def check_value_size(value: str, before: str) -> None:
    """Raises `InvalidConfigurationError` if a value grows past its limit."""
    if (size_bytes := size_of(value)) > size_of(before):
        CONFIG_VALUE.check(size_bytes)


def counted_bytes(configs: Mapping[str, str]) -> int:
    """The size of the names and values that count toward the limits."""
    return sum(size_of(key) + size_of(value) for key, value in _counted(configs))


def _counted(configs: Mapping[str, str]) -> list[tuple[str, str]]:
    """Returns the configs that count toward the limits.

    Short values of known topic configs and internal keys do not count, so that retention can still
    be changed on a topic whose configs are at the limit.
    """
    return [
        (key, value)
        for key, value in configs.items()
        if key not in _PLAIN_KEYS or len(value) > _PLAIN_VALUE_CHARACTERS
    ]
