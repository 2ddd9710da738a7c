"""The source writes a condition as an `if`, and not as an empty loop or a factor."""

import ast

import pytest
from fixtures.deployment.members import ROOT, tracked_files


def is_empty(node):
    return isinstance(node, ast.Tuple | ast.List) and not node.elts


def is_truth(node):
    name = ast.unparse(node).rpartition(".")[2]
    return isinstance(node, ast.Compare) or name.startswith(("bool(", "not ", "is_", "has_"))


def hidden_conditions(source):
    """Yields their line numbers."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.For(iter=ast.IfExp() as choice) | ast.comprehension(iter=ast.IfExp() as choice)
            ):
                if is_empty(choice.body) or is_empty(choice.orelse):
                    yield choice.lineno
            case ast.BinOp(op=ast.Mult()) if is_truth(node.left) or is_truth(node.right):
                yield node.lineno


@pytest.mark.parametrize(
    "source",
    [
        "for x in xs if a else (): pass",
        "[x for x in ([] if a else xs)]",
        "[x] * bool(a)",
        "'s' * (n > 1)",
        "2 * log.is_live",
    ],
)
def test_the_forms_are_recognised(source):
    assert list(hidden_conditions(source)) == [1]


def test_the_source_has_none():
    paths = [path for path in tracked_files() if path.suffix == ".py" and "src" in path.parts]
    assert len(paths) > 1000
    found = [
        f"{path}:{line}" for path in paths for line in hidden_conditions((ROOT / path).read_text())
    ]
    assert found == []
