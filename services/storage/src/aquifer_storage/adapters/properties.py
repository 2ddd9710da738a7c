"""Parses plugin properties and rejects unknown keys."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.errors import InvalidConfigurationError

# The broker adds these to every plugin's properties.
_PASSED_ALONG: Final = frozenset({"broker.id", "cluster.id", "log.dir"})


class Properties:
    """String properties by key.

    Every reading method raises `InvalidConfigurationError` that names key and remedy.
    """

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = values
        self._read: set[str] = set(_PASSED_ALONG)

    def text(self, key: str, default: str | None = None) -> str:
        """A string; required and non-empty unless there is a default."""
        self._read.add(key)
        value = self._values.get(key, default)
        if value is None or (not value and default is None):
            raise refused(key, f"{key} is missing; set a value")
        return value

    def positive(self, key: str, default: int) -> int:
        """An integer above zero."""
        text = self.text(key, str(default)).strip()
        if not text.isdecimal() or int(text) < 1:
            raise refused(key, f"{key} is {text!r}; it must be a whole number above zero")
        return int(text)

    def boolean(self, key: str, default: bool) -> bool:
        """`true` or `false`."""
        text = self.text(key, str(default)).strip().lower()
        if text not in ("true", "false"):
            raise refused(key, f"{key} is {text!r}; it must be true or false")
        return text == "true"

    def refuse_the_rest(self) -> None:
        """Reject any properties that were not read."""
        for key in self._values:
            if key not in self._read:
                raise refused(key, f"unknown property {key}; remove it")


def refused(key: str, message: str) -> InvalidConfigurationError:
    """Return the error for a property."""
    return InvalidConfigurationError(message, metadata={"key": key})
