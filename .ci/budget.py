"""`budget.py FOLDER` fails if the tests in the JUnit files there started more than budget.toml allows."""

import sys
import tomllib
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

_LIMITS = Path(__file__).with_name("budget.toml")


def starts_by_module(folder: Path, report: str) -> defaultdict[str, Counter[str]]:
    """For each kind of start, the count of each test module."""
    found: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for file in folder.glob(f"{report}.xml"):
        for case in ElementTree.parse(file).iter("testcase"):
            for each in case.iter("property"):
                found[each.attrib["name"]][case.attrib["classname"]] += int(each.attrib["value"])
    return found


def verdicts(folder: Path) -> Iterator[tuple[bool, str]]:
    """For each limit, whether it holds and the text to print."""
    for report, limits in tomllib.loads(_LIMITS.read_text()).items():
        starts = starts_by_module(folder, report)
        for kind, limit in limits.items():
            total = starts[kind].total()
            line = f"{report} tests started {total} of at most {limit} {kind}"
            if total > limit:
                largest = (f"\n{count:6}  {name}" for name, count in starts[kind].most_common(10))
                yield False, f"{line}: make room, as .ci/budget.toml says{''.join(largest)}"
            elif limit and not total:
                yield False, f"{line}: the tests did not run, or their starts were not counted"
            else:
                yield True, line


if __name__ == "__main__":
    holds, lines = zip(*verdicts(Path(sys.argv[1])), strict=True)
    print("\n".join(lines))  # noqa: T201
    sys.exit(not all(holds))
