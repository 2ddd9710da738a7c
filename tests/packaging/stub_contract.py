"""A contract type for `.importlinter` that forbids gRPC stubs.

A built-in type cannot say this, because a generated module has both a service's stub and the base
class of its servicer.
"""

import ast
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from importlinter import Contract, ContractCheck, fields, output


class NoStubs(Contract):
    """No module of `source_modules`, which are top-level packages, imports or names a `...Stub`."""

    source_modules = fields.SetField(subfield=fields.StringField())

    def check(self, graph, verbose) -> ContractCheck:
        uses = [
            f"{file}:{line}: {name}"
            for package in sorted(self.source_modules)
            for file in sorted(Path(find_spec(package).origin).parent.rglob("*.py"))
            for line, name in _stubs_in(file.read_text(encoding="utf-8"))
        ]
        return ContractCheck(kept=not uses, metadata={"uses": uses})

    def render_broken_contract(self, check: ContractCheck) -> None:
        output.print_error("Call a client of aquifer_client.services instead of these stubs:")
        for use in check.metadata["uses"]:
            output.print_error(use, bold=False)


def _stubs_in(source: str) -> Iterator[tuple[int, str]]:
    if "Stub" not in source:
        return  # Parsing every file would take seconds.
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.alias(name=name) | ast.Attribute(attr=name) if name.endswith("Stub"):
                yield node.lineno, name
