"""Keeps modules importable under the paths that a release gave them."""

import importlib
import os
import sys
from collections.abc import Iterator, Mapping
from importlib.abc import Loader, PathEntryFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

_FINDERS: dict[str, "_MovedModules"] = {}


def keep_importable(package: str, moved: Mapping[str, str]) -> None:
    """Makes each key of `moved`, a path below `package`, another name of the module that is its value.

    Both names give the same module object, which is not loaded before one of them is imported.
    """
    path = sys.modules[package].__path__
    path.append(_path_entry(path[0], moved))


def _path_entry(parent: str, moved: Mapping[str, str]) -> str:
    """An entry for a package's `__path__`. Unlike a meta path finder, it lets `pkgutil` list the modules."""
    entry = os.path.join(parent, "<moved>")
    _FINDERS[entry] = _MovedModules(entry, moved)
    return entry


class _MovedModules(PathEntryFinder, Loader):
    def __init__(self, entry: str, moved: Mapping[str, str]) -> None:
        self._entry = entry
        self._moved = moved

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        for name in sorted({path.partition(".")[0] for path in self._moved}):
            yield prefix + name, name not in self._moved

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        name = fullname.rpartition(".")[2]
        if name in self._moved:
            return ModuleSpec(fullname, self, loader_state=self._moved[name])
        below = {
            path.partition(".")[2]: now
            for path, now in self._moved.items()
            if path.startswith(f"{name}.")
        }
        if not below:
            return None
        spec = ModuleSpec(fullname, self)
        spec.submodule_search_locations = [_path_entry(os.path.join(self._entry, name), below)]
        return spec

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        if (now := module.__spec__.loader_state) is None:
            return  # a package that has moved is left with its old members only
        real = sys.modules[module.__name__] = importlib.import_module(now)
        # Tools find a module's own names by their `__module__`, which is the new path, or else by `__all__`.
        vars(real).setdefault("__all__", [name for name in vars(real) if not name.startswith("_")])


def _finder(entry: str) -> _MovedModules:
    if entry not in _FINDERS:
        raise ImportError(entry)
    return _FINDERS[entry]


sys.path_hooks.insert(0, _finder)
