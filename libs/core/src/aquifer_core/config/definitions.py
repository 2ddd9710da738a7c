"""Definitions of configuration keys: type, default, range and description (Kafka's ConfigDef)."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass
from enum import StrEnum
from typing import Any, Final

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.escaping import shortened
from aquifer_core.text.redaction import quotable

__all__ = [
    "INT_MAX",
    "LONG_MAX",
    "ConfigType",
    "Definition",
    "at_least",
    "between",
    "define",
    "each_of",
    "not_empty",
    "one_of",
    "parse_all",
    "refusal",
]

INT_MAX: Final = 2**31 - 1
LONG_MAX: Final = 2**63 - 1

Validator = Callable[[Any], str | None]
"""Returns the remedy for an invalid value, or None."""


class ConfigType(StrEnum):
    """Kafka's `ConfigDef.Type`."""

    BOOLEAN = "BOOLEAN"
    STRING = "STRING"
    INT = "INT"
    LONG = "LONG"
    DOUBLE = "DOUBLE"
    LIST = "LIST"
    CLASS = "CLASS"


@dataclass(frozen=True, slots=True)
class Definition:
    """One configuration key.

    Attributes:
        default: Parsed default; None if unset.
        doc: Description for DescribeConfigs and the reference. It starts with "No effect" if the
            key is accepted only for compatibility.
        aliases: Other accepted names; conflicting values are rejected.
        synonyms: Broker properties that supply a topic config's default, in order of precedence.
        dynamic: Whether IncrementalAlterConfigs can change it.
        counts_elsewhere: The setting of another service that replaces this Kafka key.
    """

    name: str
    type: ConfigType
    default: Any
    doc: str
    _: KW_ONLY
    validator: Validator | None = None
    aliases: tuple[str, ...] = ()
    synonyms: tuple[str, ...] = ()
    dynamic: bool = False
    sensitive: bool = False
    counts_elsewhere: str | None = None

    def __post_init__(self) -> None:
        if self.counts_elsewhere:
            doc = f"{self.doc} No effect on the broker: set {self.counts_elsewhere} instead."
            object.__setattr__(self, "doc", doc)

    def parse(self, text: str, name: str | None = None) -> Any:
        """Parses and validates a value. Errors use `name` if it is given, for example for an alias.

        Raises:
            InvalidConfigurationError: The value is invalid. The message names the key, the value
                and the remedy.
        """
        name = name or self.name
        try:
            value = _PARSERS[self.type](text.strip())
        except ValueError:
            raise refusal(name, text, f"expected a value of type {_REMEDIES[self.type]}") from None
        remedy = self.validator(value) if self.validator is not None else None
        if remedy is not None:
            raise refusal(name, text, remedy)
        return value


define: Final = Definition
"""Short name for use in tables."""


def refusal(key: str, value: str, remedy: str) -> InvalidConfigurationError:
    """The error for an invalid value."""
    key, value = shortened(key), quotable(value)
    return InvalidConfigurationError(
        f"{key}={value!r} is not valid: {remedy}", metadata={"key": key, "value": value}
    )


def at_least(low: int) -> Validator:
    """Returns a validator that accepts numbers from `low` up."""
    return lambda value: None if value >= low else f"must be at least {low}"


def between(low: float, high: float) -> Validator:
    """Returns a validator that accepts numbers in an inclusive range."""
    return lambda value: None if low <= value <= high else f"must be between {low} and {high}"


def one_of(*allowed: str) -> Validator:
    """Returns a validator that accepts one of the given strings."""
    return lambda value: None if value in allowed else f"must be one of {', '.join(allowed)}"


def each_of(*allowed: str) -> Validator:
    """Returns a validator that accepts a list of the given strings."""
    return lambda items: None if set(items) <= set(allowed) else f"give any of {', '.join(allowed)}"


def not_empty(value: Any) -> str | None:
    """A validator that accepts any value that is not empty."""
    return None if value else "must not be empty; set a value or remove the key"


def parse_all(definitions: Iterable[Definition], properties: Mapping[str, str]) -> dict[str, Any]:
    """Parsed value of every defined key, defaults included.

    Raises:
        InvalidConfigurationError: a value is invalid, or a key and its alias contradict each other.
    """
    return {definition.name: _value(definition, properties) for definition in definitions}


def _value(definition: Definition, properties: Mapping[str, str]) -> Any:
    """Returns a key's parsed value from its name or any alias, or the default if none of them is set."""
    given = [name for name in (definition.name, *definition.aliases) if name in properties]
    if not given:
        return definition.default
    values = [definition.parse(properties[name], name) for name in given]
    # If the key is set under several names, all of them must have the same value.
    for name, value in zip(given[1:], values[1:], strict=True):
        if value != values[0]:
            raise InvalidConfigurationError(
                f"{given[0]}={quotable(properties[given[0]])!r} and "
                f"{name}={quotable(properties[name])!r} contradict each other: they mean the same "
                "setting; keep one of them",
                metadata={"key": given[0], "value": properties[given[0]]},
            )
    return values[0]


def _boolean(text: str) -> bool:
    lowered = text.lower()
    if lowered not in ("true", "false"):
        raise ValueError(text)
    return lowered == "true"


def _bounded(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        number = int(text)
        if not low <= number <= high:
            raise ValueError(text)
        return number

    return parse


def _list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


_PARSERS: Final[Mapping[ConfigType, Callable[[str], Any]]] = {
    ConfigType.BOOLEAN: _boolean,
    ConfigType.STRING: str,
    ConfigType.CLASS: str,
    ConfigType.INT: _bounded(-INT_MAX - 1, INT_MAX),
    ConfigType.LONG: _bounded(-LONG_MAX - 1, LONG_MAX),
    ConfigType.DOUBLE: float,
    ConfigType.LIST: _list,
}
_REMEDIES: Final[Mapping[ConfigType, str]] = {
    ConfigType.BOOLEAN: "boolean: true or false",
    ConfigType.STRING: "text",
    ConfigType.CLASS: "dotted Python path",
    ConfigType.INT: "32-bit integer",
    ConfigType.LONG: "64-bit integer",
    ConfigType.DOUBLE: "number",
    ConfigType.LIST: "comma-separated list",
}
