"""Loads `server.properties` and command-line overrides."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from aquifer_core.config.property_mistakes import find_value_mistake
from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import KeyValue, iter_properties
from aquifer_core.text.redaction import HIDDEN, quotable
from aquifer_rpc.process.config_providers import ConfigProviders, is_provider_key

from aquifer_broker.config.broker_config import BrokerConfig, is_known_key

_PROPERTY_NAME: Final = re.compile(r"[a-z]+(\.[a-z0-9_-]+)+")
_SECRET_NAME: Final = re.compile(r"(password|secret\.key|secret|jaas\.config)(?=[^.])")


def load_broker_config(path: Path, overrides: Iterable[str] = ()) -> BrokerConfig:
    """Reads and validates a properties file.

    The `key=value` overrides are applied, and the placeholders of config providers are replaced
    with their values.

    Raises:
        InvalidConfigurationError: Names the cause, and the line if the value came from the file.
    """
    entries = [(line, _shown_key(line, key, value), value) for line, key, value in _read(path)]
    overridden = dict(map(parse_override, overrides))
    # `written` has the values as the user gave them, and `resolved` with placeholders replaced.
    written = {key: value for _, key, value in entries} | overridden
    providers, resolved = ConfigProviders(written), {}
    try:
        for key, value in written.items():
            if not is_provider_key(key):
                resolved[key] = providers.resolve(key, value) if is_known_key(key) else value
        return BrokerConfig.parse(resolved)
    except InvalidConfigurationError as error:
        key, message, metadata = error.metadata.get("key", ""), error.message, error.metadata
        if key in resolved and resolved[key] != written[key]:
            # A provider's value may be a secret, so the error shows the placeholder instead.
            message = message.replace(repr(quotable(resolved[key])), repr(quotable(written[key])))
            metadata = {"key": key}
        lines = {name: line for line, name, _ in entries if name not in overridden}
        where = f" ({path}: line {lines[key]})" if key in lines else ""
        raise InvalidConfigurationError(message + where, metadata=metadata) from None


def load_properties(path: Path) -> dict[str, str]:
    """Reads a file. As in Kafka, values are trimmed and the last value of a key wins.

    Raises:
        InvalidConfigurationError: The file is unreadable, or a line would be misread.
    """
    return {key: value for _, key, value in _read(path)}


def parse_override(text: str) -> tuple[str, str]:
    """Splits the `key=value` of a command line.

    Raises:
        InvalidConfigurationError: there is no `=`.
    """
    key, separator, value = text.partition("=")
    if not separator or not key.strip():
        shown = _up_to_secret(re.split(r"[\s:]", text.strip())[0])
        raise InvalidConfigurationError(f"override {shown!r} is not of the form key=value")
    return key.strip(), value.strip()


def _read(path: Path) -> Iterator[tuple[int, str, str]]:
    """Yields the line number, key and trimmed value of each entry, and refuses evident mistakes."""
    try:
        for line, entry in iter_properties(decode_edited_text(path.read_bytes())):
            if problem := _find_mistake(entry):
                raise InvalidConfigurationError(f"{path}: line {line}: {problem}")
            yield line, entry.key, entry.value.strip()
    except (OSError, ValueError) as error:
        raise InvalidConfigurationError(f"cannot read {path}: {error}") from error


def _shown_key(line: int, key: str, value: str) -> str:
    """Returns the key, with any part hidden that may be a secret.

    Unknown keys are logged, and a mistyped line can put a secret into its key. For example,
    `ssl.key.passwordS3cret` lacks its `=`, and is cut after `password`.
    """
    if is_provider_key(key) or (value and is_known_key(key)):
        return key
    if value or is_known_key(key) or _PROPERTY_NAME.fullmatch(key):
        return _up_to_secret(key)
    # A lone word that looks like no property name may be a secret on a line of its own.
    return f"{HIDDEN} in line {line}"


def _up_to_secret(key: str) -> str:
    match = _SECRET_NAME.search(key)
    return key[: match.end()] + HIDDEN if match else key


def _find_mistake(entry: KeyValue) -> str | None:
    """Returns a message if an entry is valid Java syntax but cannot mean what its author intended.

    Examples are a shell's `export key=value`, and a known key with quotes, capitals or invisible
    characters. The message never quotes a value.
    """
    key, value = entry.key, entry.value
    if not (is_known_key(key) or is_provider_key(key)):
        # `export name=value` parses as the key `export` with the value `name=value`.
        written = value.partition("=")[0] if key in ("export", "set") else key
        # This removes quotes, and all that is not visible ASCII.
        intended = re.sub(r"""[^!-~]|["']""", "", written).lower()
        if is_known_key(intended):
            return f"key {key!a} would be ignored; start the line with {intended}="
        return None
    return find_value_mistake(key, entry)
