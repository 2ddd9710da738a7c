"""Loads plugin classes by their dotted path."""

import importlib
from typing import Any

from aquifer_core.errors import InvalidConfigurationError

__all__ = ["create_plugin", "load_plugin_class"]


def load_plugin_class(path: str | None, interface: type[Any], key: str) -> type[Any]:
    """Import `package.module.Class`, the value of the setting `key`.

    Raises:
        InvalidConfigurationError: the path is missing, cannot be imported, or does not name
            a subclass of `interface`.
    """
    name = interface.__name__
    if not path:
        raise _invalid(key, "", f"is missing; set it to the dotted path of a {name}")
    module_name, _, class_name = path.rpartition(".")
    try:
        if not module_name:
            raise ImportError("expected a dotted path, module.Class")
        found = getattr(importlib.import_module(module_name), class_name)
    except Exception as error:  # importing runs the plugin's code, which may raise anything
        cause = " ".join(f"{type(error).__name__}: {error}".split())
        problem = f"cannot be imported ({cause}); install its package or correct the path"
        raise _invalid(key, path, problem) from error
    if not (isinstance(found, type) and issubclass(found, interface)):
        raise _invalid(
            key, path, f"is not a {name}; use a subclass of {interface.__module__}.{name}"
        )
    return found


def create_plugin(path: str, interface: type[Any], key: str) -> Any:
    """Load a class with `load_plugin_class` and instantiate it without arguments."""
    found = load_plugin_class(path, interface, key)
    try:
        return found()
    except TypeError as error:
        raise _invalid(key, path, f"cannot be instantiated without arguments: {error}") from error


def _invalid(key: str, path: str, problem: str) -> InvalidConfigurationError:
    setting = f"{key}={path!r}" if path else key
    return InvalidConfigurationError(f"{setting} {problem}", metadata={"key": key, "value": path})
