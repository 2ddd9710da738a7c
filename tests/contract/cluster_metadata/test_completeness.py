"""The suite calls every method of `ClusterMetadata` and of the stores that it offers."""

import ast
import inspect
from pathlib import Path
from typing import get_type_hints

from aquifer_broker.cluster.ports import ClusterMetadata

_HERE = Path(__file__).parent
# A call that only fails says nothing about what the method does.
_SUITE = {*_HERE.glob("test_*.py"), _HERE.parent / "test_group_state_store.py"} - {
    _HERE / "test_outage.py"
}


def _methods(port, path):
    for name, member in inspect.getmembers(port):
        if isinstance(member, property):
            yield from _methods(get_type_hints(member.fget)["return"], f"{path}.{name}")
        elif not name.startswith("_"):
            yield f"{path}.{name}"


def _calls(test):
    """What a test calls, with aliases such as `log = metadata.transactions` resolved."""
    aliases = {}
    for node in ast.walk(test):
        if isinstance(node, ast.Assign):
            names, values = (
                getattr(each, "elts", [each]) for each in (node.targets[0], node.value)
            )
            aliases.update(zip(map(ast.unparse, names), map(ast.unparse, values), strict=False))
    for node in ast.walk(test):
        if isinstance(node, ast.Call):
            owner, _, method = ast.unparse(node.func).rpartition(".")
            yield f"{aliases.get(owner, owner)}.{method}"


def test_every_method_is_called_by_a_test():
    tests = [
        node
        for path in _SUITE
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.AsyncFunctionDef) and node.name.startswith("test_")
    ]
    methods = set(_methods(ClusterMetadata, "metadata"))
    assert {"metadata.list_groups", "metadata.access.sync"} <= methods
    assert methods - {call for test in tests for call in _calls(test)} == set()
