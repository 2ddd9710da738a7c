"""The ranges that most numeric keys have. `options` are those of `Definition`."""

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
