"""Lists what runs have never executed of the code that deletes, rewrites or rebuilds records.

coverage.py watches that code through `sys.monitoring`, which stops reporting a branch once it has been taken.
"""

import ast
import importlib.util
import json
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

import coverage

from simulation.dangerous import FAILURES_ONLY, MODULES, UNREACHED


class Gap(NamedTuple):
    """What no run has executed of a function. `place` is `MODULE:FUNCTION`, and a branch is a pair of lines.

    It `is_failure` if all of that raises an error or handles one.
    """

    place: str
    is_called: bool
    lines: list[int]
    branches: list[list[int]]
    is_failure: bool

    @property
    def reason(self):
        """Says why the simulation does not get there, if that is known."""
        reasons = (why for why, places in UNREACHED.items() if _matches(self.place, places))
        return FAILURES_ONLY if self.is_failure else next(reasons, None)

    def __str__(self):
        # A branch to a line that never ran says nothing new. A negative line leaves the function.
        branches = [
            f"{start}->{end if end > 0 else 'exit'}"
            for start, end in self.branches
            if start not in self.lines and end not in self.lines
        ]
        parts = {"lines": list(map(str, self.lines)), "branches": branches}
        missing = "; ".join(f"{kind} {', '.join(some)}" for kind, some in parts.items() if some)
        return f"{self.place}: {missing if self.is_called else 'never called'}"


def _matches(place, patterns):
    return any(fnmatchcase(place, each) for each in patterns.split())


def files():
    """Returns the name of each measured module by its path, without importing any."""
    found = {}
    for name in MODULES.split():
        package, *parts = name.split(".")
        [root] = map(Path, importlib.util.find_spec(package).submodule_search_locations)
        place = root.joinpath(*parts)
        for path in sorted(place.rglob("*.py")) if place.is_dir() else [place.with_suffix(".py")]:
            found[str(path)] = ".".join(path.relative_to(root.parent).with_suffix("").parts)
    return found


def _coverage(file):
    measurement = coverage.Coverage(file, branch=True, config_file=False, include=list(files()))
    measurement.set_option("run:core", "sysmon")
    measurement.set_option("run:disable_warnings", ["no-data-collected"])
    return measurement


@contextmanager
def measuring(file):
    """Records in a file what the block executes."""
    measurement = _coverage(file)
    with measurement.collect():
        yield
    measurement.save()


def _failing_lines(source):
    """Returns the lines that handle an exception, raise one, or are in a branch that ends by raising one."""
    blocks = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ExceptHandler | ast.Raise):
            blocks.append([node])
        elif isinstance(node, ast.If):
            blocks += (e for e in (node.body, node.orelse) if e and isinstance(e[-1], ast.Raise))
    return {line for block in blocks for line in range(block[0].lineno, block[-1].end_lineno + 1)}


def gaps(folder):
    """Returns the gaps that the files of `measuring` in a folder have in common."""
    measurement, modules, report = _coverage(None), files(), folder / "report.json"
    measurement.combine([str(each) for each in sorted(folder.glob("*.branches"))], keep=True)
    measurement.json_report(list(modules), outfile=str(report))
    measurement.get_data().close(force=True)
    measured = json.loads(report.read_text())["files"]
    failing = {path: _failing_lines(Path(path).read_text()) for path in measured}
    return [
        Gap(
            f"{modules[str(Path(path).absolute())]}:{name}",
            bool(function["executed_lines"]),
            function["missing_lines"],
            function["missing_branches"],
            bool(function["executed_lines"])
            and failing[path].issuperset(
                [*function["missing_lines"], *(end for _, end in function["missing_branches"])]
            ),
        )
        for path, file in measured.items()
        for name, function in file["functions"].items()
        # The nameless one is the module's own code, which has run before the runs.
        if name and (function["missing_lines"] or function["missing_branches"])
    ]


def listing(found):
    """Yields the lines that show the gaps: those with a reason under it, and then the others."""
    for reason in (FAILURES_ONLY, *UNREACHED, None):
        if alike := [each for each in found if each.reason == reason]:
            yield reason or "No reason is known for these."
            yield from (f"  {each}" for each in alike)
    unexplained = [each for each in found if not each.reason]
    yield (
        f"{len(found)} functions have code that never ran. Of the {len(unexplained)} without a reason,"
        f" {sum(not each.is_called for each in unexplained)} were never called."
    )
