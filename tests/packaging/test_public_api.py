"""The API in docs/reference/python-api.md stays compatible. Run this file to refresh the pinned list."""

import importlib
import inspect
import pkgutil
import re
from enum import Enum
from pathlib import Path

import pytest

PINNED = Path(__file__).with_name("public_api.txt")
PAGE = Path(__file__).parents[2] / "docs/reference/python-api.md"


def documented_modules():
    return map(importlib.import_module, re.findall(r"`(aquifer_[\w.]+)`", PAGE.read_text()))


def signature_of(value):
    if isinstance(value, type) and issubclass(value, Enum):
        return None  # differs between Python versions
    try:
        return inspect.signature(value)
    except TypeError, ValueError:
        return None


def parameters(value):
    """Parameter names; a leading * marks keyword-only, a trailing = optional."""
    signature = signature_of(value)
    return [
        "*" * (each.kind is each.KEYWORD_ONLY) + each.name + "=" * (each.default is not each.empty)
        for each in (signature.parameters.values() if signature else ())
        if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD) and each.name[0] != "_"
    ]


def public_names(module):
    own = [n for n, v in vars(module).items() if getattr(v, "__module__", None) == module.__name__]
    for name in getattr(module, "__all__", own):
        if name[0] != "_":
            yield name
            if inspect.isclass(value := getattr(module, name)):
                for member, found in vars(value).items():
                    if member[0] != "_" and not inspect.ismemberdescriptor(found):
                        yield f"{name}.{member}"


def is_compatible(old, new):
    def positional(names):
        return [name.rstrip("=") for name in names if name[0] != "*"]

    def required(names):
        return {name.lstrip("*") for name in names if name[-1] != "="}

    return (
        positional(new)[: len(positional(old))] == positional(old)
        and {name.strip("*=") for name in old} <= {name.strip("*=") for name in new}
        and required(new) <= required(old)
    )


def test_released_names_and_parameters_still_work():
    broken = []
    for name, *old in map(str.split, PINNED.read_text().splitlines()):
        try:
            if not is_compatible(old, parameters(pkgutil.resolve_name(name))):
                broken.append(f"{name} changed its parameters")
        except ImportError, AttributeError:
            broken.append(f"{name} is missing")
    assert not broken, "\n".join(broken)


def test_pinned_modules_are_documented():
    paths = {line.partition(":")[0] for line in PINNED.read_text().splitlines()}
    pinned = {importlib.import_module(path).__name__ for path in paths}
    assert pinned <= {module.__name__ for module in documented_modules()}


@pytest.mark.parametrize("new", ["a", "b= a", "a b", "a *b=", "a b= *c"])
def test_breaking_changes_are_detected(new):
    assert not is_compatible(["a", "b="], new.split())


if __name__ == "__main__":
    paths = sorted(f"{m.__name__}:{name}" for m in documented_modules() for name in public_names(m))
    lines = [" ".join([path, *parameters(pkgutil.resolve_name(path))]) for path in paths]
    PINNED.write_text("\n".join(lines) + "\n")
