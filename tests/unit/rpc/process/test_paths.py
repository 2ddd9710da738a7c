"""A disk that cannot tell is not taken for an empty one."""

import ast
import errno
import os

import pytest
from aquifer_broker.log.segments.transaction_index_file import TransactionIndexFile
from aquifer_rpc.process.paths import entries_like, exists, is_dir, is_file
from fixtures.deployment.members import members

QUESTIONS = (exists, is_dir, is_file, lambda path: entries_like(path, "*.log"))


@pytest.mark.parametrize(
    ("name", "answers"),
    [
        ("folder", [True, True, False, ["1.log"]]),
        ("folder/1.log", [True, False, True, []]),
        ("folder/1.log/below", [False, False, False, []]),
        ("absent", [False, False, False, []]),
    ],
)
def test_a_healthy_disk_is_described(tmp_path, name, answers):
    (tmp_path / "folder").mkdir()
    for file in ("1.log", "1.index"):
        (tmp_path / "folder" / file).touch()
    *kinds, entries = (ask(tmp_path / name) for ask in QUESTIONS)
    assert [*kinds, [path.name for path in entries]] == answers


@pytest.mark.parametrize("ask", [*QUESTIONS, TransactionIndexFile])
@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES, errno.ESTALE])
def test_a_failing_disk_raises(tmp_path, monkeypatch, ask, code):
    def fail(*_, **__):
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as failing:
        failing.setattr(os, "stat", fail)
        failing.setattr(os, "scandir", fail)
        with pytest.raises(OSError, match=os.strerror(code)):
            ask(tmp_path)


def test_no_source_asks_through_the_methods_of_path():
    names = ("exists", "is_dir", "is_file")
    files = [file for member in members().values() for file in member.sources.rglob("*.py")]
    assert files
    found = [
        f"{file}:{node.lineno}"
        for file, text in ((file, file.read_text()) for file in files)
        if any(f".{name}()" in text for name in names)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and getattr(node.func, "attr", None) in names
        # Cloud clients pass arguments, and SQLAlchemy's queries have a method of the same name.
        if not (node.args or node.keywords or ast.unparse(node).startswith("select("))
    ]
    assert not found, "use aquifer_rpc.process.paths"
