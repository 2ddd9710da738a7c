"""The simulation's enumeration, and random histories.

`AQUIFER_SOAK_SEED` chooses other states for the pairs, and other histories.
"""

import os

import pytest
from simulation import scope
from simulation.known_faults import KNOWN_FAULTS
from simulation.report import needs_linux, simulate

SEED = f"--seed={os.environ.get('AQUIFER_SOAK_SEED', '1')}"

pytestmark = [needs_linux, pytest.mark.timeout(3 * 3600)]


def test_the_rules_hold_in_the_whole_enumeration(tmp_path, capfd):
    """DL-58, DL-60, DL-64, DL-66"""
    with capfd.disabled():
        report = simulate(tmp_path, "enumeration", SEED)
    assert not report.violations(), "\n".join(report.violations())
    used = [
        f"{each.partition(' ')[2]} "
        for each in report.reached
        if each.startswith(("command", "request"))
    ]
    assert not [
        e for e in scope.names_in(scope.SIMULATED) if not any(u.startswith(f"{e} ") for u in used)
    ]
    assert not report.never_reached
    assert not [each.description for each in KNOWN_FAULTS if not report.count_of(each)]


def test_the_rules_hold_in_random_histories(tmp_path, capfd):
    with capfd.disabled():
        report = simulate(tmp_path, "random", SEED)
    assert not report.violations(), "\n".join(report.violations())
    assert report.reached["operations"] >= 300
