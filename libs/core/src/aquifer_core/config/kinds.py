"""The types and ranges that most keys have. `options` are those of `Definition`."""

from collections.abc import Sequence
from typing import Any

from aquifer_core.config.definitions import ConfigType, Definition, at_least


def positive_int(name: str, default: int | None, doc: str, **options: Any) -> Definition:
    """Defines a key of type `int` that is at least 1."""
    return Definition(name, ConfigType.INT, default, doc, validator=at_least(1), **options)


def positive_long(name: str, default: int | None, doc: str, **options: Any) -> Definition:
    """Defines a key of type `long` that is at least 1."""
    return Definition(name, ConfigType.LONG, default, doc, validator=at_least(1), **options)


def non_negative_int(name: str, default: int | None, doc: str, **options: Any) -> Definition:
    """Defines a key of type `int` that is at least 0."""
    return Definition(name, ConfigType.INT, default, doc, validator=at_least(0), **options)


def non_negative_long(name: str, default: int | None, doc: str, **options: Any) -> Definition:
    """Defines a key of type `long` that is at least 0."""
    return Definition(name, ConfigType.LONG, default, doc, validator=at_least(0), **options)


def boolean(name: str, default: bool, doc: str, **options: Any) -> Definition:
    """Defines a key of type `boolean`."""
    return Definition(name, ConfigType.BOOLEAN, default, doc, **options)


def string(name: str, default: str, doc: str, **options: Any) -> Definition:
    """Defines a key of type `string` that has a default."""
    return Definition(name, ConfigType.STRING, default, doc, **options)


def optional_string(name: str, doc: str, **options: Any) -> Definition:
    """Defines a key of type `string` that is unset by default."""
    return Definition(name, ConfigType.STRING, None, doc, **options)


def string_list(name: str, default: Sequence[str] | None, doc: str, **options: Any) -> Definition:
    """Defines a key of type `list`."""
    return Definition(name, ConfigType.LIST, default, doc, **options)
