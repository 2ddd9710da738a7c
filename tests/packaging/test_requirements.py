"""Each requirement in tests/requirements.csv that is said to be met has a test that cites it."""

import csv
import re

from fixtures.deployment.members import ROOT


def test_every_met_requirement_is_cited():
    with (ROOT / "tests/requirements.csv").open(newline="") as file:
        states = {row["id"]: row["state"] for row in csv.DictReader(file)}
    assert "done" in states.values()
    assert set(states.values()) <= {"done", "partly", "later"}
    cited = {
        name
        for path in (ROOT / "tests").rglob("*.py")
        for name in re.findall(r"\b(?:SR|DL)-\d+\b", path.read_text())
    }
    assert {name for name, state in states.items() if state != "later"} - cited == set()
