"""Replaces placeholders in Kafka's properties, as its three built-in config providers do (KIP-421)."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from aquifer_core.config.property_mistakes import find_value_mistake
from aquifer_core.config.text import decode_edited_text
from aquifer_core.formats.log_dir.properties import iter_properties
from aquifer_core.properties import refused
from aquifer_core.text.redaction import quotable

_PROVIDERS: Final = "config.providers"
_PACKAGE: Final = "org.apache.kafka.common.config.provider."
_ENV, _FILE, _DIRECTORY = (
    f"{_PACKAGE}{name}ConfigProvider" for name in ("EnvVar", "File", "Directory")
)
_USUAL_CLASSES: Final = {"env": _ENV, "file": _FILE, "dir": _DIRECTORY, "directory": _DIRECTORY}
_PLACEHOLDER: Final = re.compile(r"\$\{([\w.-]+):(?:([^}:]*):)?([^}]*)\}")


def is_provider_key(key: str) -> bool:
    """Whether a property declares or configures config providers."""
    return key == _PROVIDERS or key.startswith(f"{_PROVIDERS}.")


class ConfigProviders:
    """Resolves placeholders with the config providers that a set of properties declares.

    A placeholder is `${alias:name}` or `${alias:path:name}`, where `alias` names a provider. Kafka
    keeps a placeholder that has no value as text, but here that is an error.
    """

    def __init__(self, properties: Mapping[str, str]) -> None:
        self._aliases = {alias.strip() for alias in properties.get(_PROVIDERS, "").split(",")}
        self._properties = properties

    def resolve(self, key: str, value: str) -> str:
        """Returns the value of the property `key` with its placeholders replaced.

        The text that a provider supplies is not searched for further placeholders.

        Raises:
            InvalidConfigurationError: A placeholder has no value. The message names the
                placeholder, and never contains a value from a provider.
        """

        def provided(placeholder: re.Match[str]) -> str:
            """Returns the text that replaces one placeholder."""
            alias, path, name = placeholder.groups(default="")
            class_name = self._setting(alias, "class")
            if alias not in self._aliases or not class_name:
                # Only the alias is quoted, because the rest may be part of a password.
                raise refused(
                    key,
                    f"{key} has a placeholder ${{{alias}:...}}, but no such config provider is "
                    f"declared; add {alias} to {_PROVIDERS} and set "
                    f"{_PROVIDERS}.{alias}.class={_USUAL_CLASSES.get(alias, 'CLASS')}, or write "
                    "the value",
                )
            try:
                return self._look_up(key, alias, class_name, path, name).rstrip("\r\n")
            except (OSError, ValueError) as error:
                cause = str(error)
                if isinstance(error, OSError):
                    cause = f"the file cannot be read ({error.strerror}); correct the path or its permissions"
                text = f"{key} has the placeholder {quotable(placeholder[0])}, but {cause}"
                raise refused(key, text) from None

        resolved, count = _PLACEHOLDER.subn(provided, value)
        return resolved.strip() if count else value

    def _setting(self, alias: str, name: str) -> str:
        """Returns one of a provider's own properties, or "". Its key may also be in lower case."""
        key = f"{_PROVIDERS}.{alias}.{name}"
        return self._properties.get(key) or self._properties.get(key.lower(), "")

    def _look_up(self, key: str, alias: str, class_name: str, path: str, name: str) -> str:
        """Returns the value of one placeholder in the property `key`.

        `name` is an environment variable, a key in the properties file at `path`, or a file in the
        directory at `path`, depending on the provider's class. The text of a `ValueError` continues
        the sentence "KEY has the placeholder ..., but".
        """
        if class_name == _ENV:
            return self._variable(alias, path, name)
        if class_name not in (_FILE, _DIRECTORY):
            raise ValueError(
                f"its config provider {quotable(class_name)} is Java code, which cannot run here; use Kafka's"
                " EnvVarConfigProvider, FileConfigProvider or DirectoryConfigProvider, or write the value"
            )
        if not path:
            raise ValueError(f"its config provider needs a path; write ${{{alias}:PATH:KEY}}")
        location = self._allowed_path(alias, path)
        if class_name == _FILE:
            return _entry_of(location, name, key)
        # This is the directory provider, for which `name` must be a file directly in `location`.
        if Path(name).name != name:
            raise ValueError("its key is not the name of a file; put folders into the path")
        return decode_edited_text((location / name).read_bytes())

    def _variable(self, alias: str, path: str, name: str) -> str:
        """Returns the environment variable `name`, if the provider's allowlist permits it.

        Raises:
            ValueError: The placeholder has a path, or the variable is not allowed or not set.
        """
        if path:
            raise ValueError(
                f"its config provider takes no path or default; write ${{{alias}:NAME}}"
            )
        setting = f"{_PROVIDERS}.{alias}.param.allowlist.pattern"
        try:
            is_allowed = re.fullmatch(self._setting(alias, "param.allowlist.pattern") or ".*", name)
        except re.error as error:
            raise ValueError(f"{setting} is not valid ({error.msg}); correct it") from None
        if not is_allowed:
            raise ValueError(f"{setting} does not match the variable; extend it")
        if name not in os.environ:
            raise ValueError("the environment has no such variable; set it")
        return os.environ[name]

    def _allowed_path(self, alias: str, path: str) -> Path:
        """Returns the path, after checking that it is under the provider's `allowed.paths`, if any."""
        if not (allowed := self._setting(alias, "param.allowed.paths")):
            return Path(path)
        location = Path(os.path.normpath(path))
        roots = (Path(os.path.normpath(root.strip())) for root in allowed.split(","))
        if not any(root.is_absolute() and location.is_relative_to(root) for root in roots):
            raise ValueError(
                f"the path is outside {_PROVIDERS}.{alias}.param.allowed.paths; add it there as an absolute path"
            )
        return location


def _entry_of(file: Path, name: str, key: str) -> str:
    """Returns the value of `name` in a properties file. If the name is repeated, the last one wins.

    `key` is the Kafka property that will receive the value.

    Raises:
        ValueError: The file lacks `name`, or the value has a likely mistake, such as stray quotes.
    """
    text = decode_edited_text(file.read_bytes())
    entries = [(line, entry) for line, entry in iter_properties(text) if entry.key == name]
    if not entries:
        raise ValueError("the file has no such key; add it")
    line, entry = entries[-1]
    if mistake := find_value_mistake(key, entry):
        raise ValueError(f"in line {line} of the file, {mistake}")
    return entry.value
