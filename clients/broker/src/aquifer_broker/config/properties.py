"""Reads and writes the syntax of `java.util.Properties`."""

from pathlib import Path

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.properties import iter_properties

__all__ = ["load_properties", "parse_override"]


def load_properties(path: Path) -> dict[str, str]:
    """Reads a file; the last value of a key wins, as in Java.

    Raises:
        InvalidConfigurationError: the file cannot be read or has a malformed escape.
    """
    try:
        return {entry.key: entry.value for _, entry in iter_properties(path.read_text("utf-8"))}
    except (OSError, ValueError) as error:
        raise InvalidConfigurationError(f"cannot read {path}: {error}") from error


def parse_override(text: str) -> tuple[str, str]:
    """Splits the `key=value` of a command line.

    Raises:
        InvalidConfigurationError: there is no `=`.
    """
    key, separator, value = text.partition("=")
    if not separator or not key.strip():
        raise InvalidConfigurationError(f"override {text!r} is not of the form key=value")
    return key.strip(), value.strip()
