"""`summary.py FOLDER` reads the JUnit files there, and prints the time of each folder of tests,
the slowest modules and tests, and every failed test.
"""

import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree


def folder_of(module: str) -> str:
    """The folder of a dotted test module, such as `unit` or `integration/broker`."""
    folders = module.removeprefix("tests.").split(".test_")[0].split(".")
    return "/".join(folders[: 2 if folders[0] in ("integration", "e2e") else 1])


def summary(folder: Path) -> list[str]:
    """Times include set-up and teardown, so the first test of a shared cluster has its start."""
    folders_ms: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    modules_ms: Counter[str] = Counter()
    tests_ms: Counter[str] = Counter()
    failed = set()
    for file in folder.glob("*.xml"):
        for case in ElementTree.parse(file).iter("testcase"):
            module = case.get("classname", "")
            name = f"{module}::{case.get('name')}"
            time_ms = round(float(case.get("time", 0)) * 1000)
            folders_ms[folder_of(module)] += time_ms
            counts[folder_of(module)] += 1
            modules_ms[module] += time_ms
            tests_ms[name] += time_ms
            if any(child.tag in ("failure", "error") for child in case):
                failed.add(name)
    lines = ["", "Time by folder, summed over the workers"]
    for name, ms in folders_ms.most_common():
        lines.append(f"{ms / 1000:6.0f} s  {counts[name]:5} tests  {name}")
    for title, times in (("Slowest modules", modules_ms), ("Slowest tests", tests_ms)):
        lines += ["", title, *(f"{ms / 1000:6.0f} s  {name}" for name, ms in times.most_common(10))]
    return [*lines, "", f"{len(failed)} of {len(tests_ms)} tests failed", *sorted(failed)]


if __name__ == "__main__":
    print("\n".join(summary(Path(sys.argv[1]))))  # noqa: T201
