"""The simulation reports each planted bug, and nothing in the same scenarios without it."""

import pytest
from simulation.planted.bugs import BUGS
from simulation.report import needs_linux, simulate

pytestmark = [needs_linux, pytest.mark.timeout(3600)]


def test_each_planted_bug_is_reported_under_its_rule(tmp_path):
    report = simulate(tmp_path, "--plant=all")
    assert not [each.name for each in BUGS if not each.is_reported_in(report.runs)]


def test_the_scenarios_break_no_rule_without_the_bugs(tmp_path):
    scenarios = sorted({each.scenario for each in BUGS})
    report = simulate(tmp_path, *scenarios)
    # Even a known fault fails this test, because it could pass for the report of a bug.
    found = {run["name"]: run["violations"] for run in report.runs}
    assert found == {each: [] for each in scenarios}
