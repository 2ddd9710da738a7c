"""The table in docs/reference/limits.md has every limit, with the value that the code enforces."""

import importlib
import pkgutil
import re

import pytest
from aquifer_broker.config.keys.broker_keys import BROKER_DEFINITIONS
from aquifer_core import bounds
from aquifer_core.bounds.bound import Bound
from fixtures.deployment.members import ROOT

_TABLE = (ROOT / "docs/reference/limits.md").read_text().partition("\n## ")[0]
_ROWS = {
    cells[0]: cells[1:]
    for line in _TABLE.splitlines()
    if line.startswith("| ") and (cells := [each.strip() for each in line.split("|")[1:-1]])
}
_UNITS = {"KiB": 2**10, "MiB": 2**20, "GiB": 2**30}
_DEFINITIONS = {each.name: each for each in BROKER_DEFINITIONS}


def _bounds():
    for module in pkgutil.iter_modules(bounds.__path__, f"{bounds.__name__}."):
        values = vars(importlib.import_module(module.name)).values()
        yield from (each for each in values if isinstance(each, Bound))


def _number(cell):
    """The number that a cell starts with, and the word after it."""
    found = re.match(r"(\d+(?:,\d{3})*) ?(\w*)", cell)
    return found and (int(found[1].replace(",", "")) * _UNITS.get(found[2], 1), found[2])


@pytest.mark.parametrize("bound", list(_bounds()), ids=lambda bound: bound.name)
def test_a_fixed_limit_has_its_row(bound):
    default, _, error = _ROWS[bound.name]
    assert _number(default)[0] == bound.most
    assert error


def test_the_defaults_of_broker_settings_are_true():
    checked = 0
    for default, setting, _ in _ROWS.values():
        key = re.match(r"`([a-z.]+)`", setting)
        if key and (number := _number(default)):
            value, unit = number
            assert int(_DEFINITIONS[key[1]].default) == value * (1000 if unit == "s" else 1), key[1]
            checked += 1
    assert checked >= 10
