"""The measurement of branches lists what has not run, and its lists still fit the product."""

import ast
import subprocess
import sys
from fnmatch import filter as matching
from pathlib import Path

from simulation import branches
from simulation.dangerous import UNREACHED

_MODULE = "aquifer_metadata.domain.kept_start"
_MEASURE = f"""
import sys
from simulation import branches
from {_MODULE} import KeptStart
with branches.measuring(sys.argv[1]):
    KeptStart(5).raised_to(int(sys.argv[2]))
"""


def _functions(node, prefix=""):
    for each in ast.iter_child_nodes(node):
        is_named = isinstance(each, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
        if is_named:
            yield prefix + each.name
        yield from _functions(each, f"{prefix}{each.name}." if is_named else prefix)


def test_every_measured_module_and_every_place_with_a_reason_exists():
    places = [
        f"{module}:{name}"
        for path, module in branches.files().items()
        for name in _functions(ast.parse(Path(path).read_text()))
    ]
    patterns = [pattern for some in UNREACHED.values() for pattern in some.split()]
    assert f"{_MODULE}:KeptStart.at" in places
    assert [each for each in patterns if not matching(places, each)] == []


def test_only_lines_that_raise_or_handle_an_error_count_as_failing():
    source = """\
if refused:
    log()
    raise Refusal
else:
    try:
        work()
    except Outage:
        retry()
"""
    assert branches._failing_lines(source) == {2, 3, 7, 8}


def test_a_gap_is_what_none_of_the_runs_has_executed(tmp_path, monkeypatch):
    def missing_after(offset):
        command = sys.executable, "-c", _MEASURE, tmp_path / f"{offset}.branches", str(offset)
        subprocess.run(command, check=True, cwd=Path(branches.__file__).parents[1])
        return {gap.place.rpartition(".")[2]: gap for gap in branches.gaps(tmp_path)}

    monkeypatch.setattr(branches, "MODULES", _MODULE)
    assert len(missing_after(3)["raised_to"].lines) == 4
    gaps = missing_after(7)
    assert len(gaps["raised_to"].lines) == 1
    assert str(gaps["at"]) == f"{_MODULE}:KeptStart.at: never called"
