"""Parses the string properties of a plugin."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from aquifer_core.errors import InvalidConfigurationError

# The broker adds these to every plugin's properties (Kafka's RemoteLogManagerConfig).
_ADDED_BY_BROKER: Final = frozenset({"broker.id", "cluster.id", "log.dir"})


class Properties:
    """A plugin's properties. Every method raises an `InvalidConfigurationError` that names the key and the remedy."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = values
        self._read: set[str] = set()

    def text(self, key: str, default: str | None = None) -> str:
        """Reads a string, which must be present and not empty unless it has a default."""
        self._read.add(key)
        value = self._values.get(key, default)
        if value is None or (not value and default is None):
            raise refused(key, f"{key} is missing; set a value")
        return value

    def path(self, key: str) -> Path | None:
        """Reads an optional path."""
        return Path(self.text(key, "")) if key in self._values else None

    def positive(self, key: str, default: int, maximum: int | None = None) -> int:
        """Reads an integer above zero."""
        text = self.text(key, str(default)).strip()
        if not text.isdecimal() or int(text) < 1:
            raise refused(key, f"{key} is {text!r}; it must be a whole number above zero")
        if maximum is not None and int(text) > maximum:
            raise refused(key, f"{key} is {text!r}; it must be at most {maximum}")
        return int(text)

    def boolean(self, key: str, default: bool) -> bool:
        """Reads `true` or `false`."""
        text = self.text(key, str(default)).strip().lower()
        if text not in ("true", "false"):
            raise refused(key, f"{key} is {text!r}; it must be true or false")
        return text == "true"

    def refuse_unknown(self, also_known: Iterable[str] = ()) -> None:
        """Rejects a property that has not been read and is not among `also_known`."""
        known = self._read.union(also_known)
        for key in self._values:
            if key not in known and key not in _ADDED_BY_BROKER:
                valid = ", ".join(sorted(known))
                raise refused(key, f"unknown property {key}; remove it or use one of {valid}")


def refused(key: str, message: str) -> InvalidConfigurationError:
    """Returns the error for an invalid property."""
    return InvalidConfigurationError(message, metadata={"key": key})
