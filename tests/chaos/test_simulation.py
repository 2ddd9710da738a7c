"""CI's sample of the simulation, and its schedules; tests/soak has the whole enumeration."""

import pytest
from fixtures.runner.starts import count_start
from simulation.report import Report, needs_linux, simulate

pytestmark = [needs_linux, pytest.mark.timeout(1500)]

UNNOTICED_CUT = "stateless+zones/cuts/client.and.broker"


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    count_start("clusters", "simulation")
    return simulate(tmp_path_factory.mktemp("simulation"), "sample")


@pytest.fixture(scope="module")
def further_runs(tmp_path_factory):
    count_start("clusters", "repeated simulation")
    folder = tmp_path_factory.mktemp("simulation")
    report = simulate(folder, "sample-1", UNNOTICED_CUT, "schedules", "--output", folder)
    return {each["name"]: each for each in report.runs}


def test_the_rules_hold_in_500_operations(sample):
    assert not sample.violations(), "\n".join(sample.violations())
    assert sample.reached["operations"] >= 500


def test_a_seed_repeats_to_the_byte(sample, further_runs):
    """That run has every event. With a log, and without the other runs, its objects get other addresses."""
    again = further_runs["sample-1"]
    assert [each["name"] for each in sample.runs if each["digest"] == again["digest"]] == [
        "sample-1"
    ]


def test_a_stall_and_a_missing_finding_are_reported(further_runs):
    """Another broker could serve the clients, but no process can know that they miss this one."""
    assert [each[:2] for each in further_runs[UNNOTICED_CUT]["violations"]] == [
        [6, "work stalls although a path exists"],
        [6, "status does not name the cut"],
    ]


def test_every_schedule_meets_its_expectations(further_runs):
    runs = [run for name, run in further_runs.items() if name.startswith("schedules/")]
    violations = Report(runs, []).violations()
    assert not violations, "\n".join(violations)
    assert len(runs) >= 50
