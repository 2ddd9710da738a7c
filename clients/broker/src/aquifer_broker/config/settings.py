"""Fills typed settings from parsed properties.

A component declares what it uses as a dataclass whose fields name their key: `lag_ms:
Annotated[int, "replica.lag.time.max.ms"]`.
"""

from collections.abc import Mapping
from functools import cache
from typing import Annotated, Any, get_origin, get_type_hints

from aquifer_core.errors import InvalidConfigurationError


def missing_setting(key: str, remedy: str) -> InvalidConfigurationError:
    """The error for a required key that is not set."""
    return InvalidConfigurationError(
        f"{key} is missing: {remedy}", metadata={"key": key, "value": ""}
    )


@cache
def keys_of(settings: type) -> dict[str, str]:
    """Maps each `Annotated` field of a settings dataclass to the property key that it names."""
    hints = get_type_hints(settings, include_extras=True).items()
    return {name: hint.__metadata__[0] for name, hint in hints if get_origin(hint) is Annotated}


def fields_from(settings: type, values: Mapping[str, Any]) -> dict[str, Any]:
    """Constructor arguments for the fields that name a key."""
    return {name: values[key] for name, key in keys_of(settings).items()}
