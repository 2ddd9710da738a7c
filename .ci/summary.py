"""`summary.py FOLDER` prints the slowest modules and tests of the JUnit files there, and every failed test."""

import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree


def summary(folder: Path) -> list[str]:
    """Times include set-up and teardown, so the first test of a shared cluster has its start."""
    modules_ms: Counter[str] = Counter()
    tests_ms: Counter[str] = Counter()
    failed = set()
    for file in folder.glob("*.xml"):
        for case in ElementTree.parse(file).iter("testcase"):
            module = case.get("classname", "")
            name = f"{module}::{case.get('name')}"
            time_ms = round(float(case.get("time", 0)) * 1000)
            modules_ms[module] += time_ms
            tests_ms[name] += time_ms
            if any(each.tag in ("failure", "error") for each in case):
                failed.add(name)
    lines = []
    for title, times in (("Slowest modules", modules_ms), ("Slowest tests", tests_ms)):
        lines += ["", title, *(f"{ms / 1000:6.0f} s  {name}" for name, ms in times.most_common(10))]
    return [*lines, "", f"{len(failed)} of {len(tests_ms)} tests failed", *sorted(failed)]


if __name__ == "__main__":
    print("\n".join(summary(Path(sys.argv[1]))))  # noqa: T201
