"""CI's sample of the simulation; tests/soak has the whole enumeration."""

import pytest
from fixtures.runner.starts import count_start
from simulation.report import needs_linux, simulate

pytestmark = [needs_linux, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    count_start("clusters", "simulation")
    return simulate(tmp_path_factory.mktemp("simulation"), "sample")


def test_the_rules_hold_in_500_operations(sample):
    assert not sample.violations(), "\n".join(sample.violations())
    assert sample.reached["operations"] >= 500


def test_a_seed_repeats_to_the_byte(sample, tmp_path):
    """That run has every event. With a log, and without the other runs, its objects get other addresses."""
    count_start("clusters", "repeated simulation")
    [again] = simulate(tmp_path, "sample-1", "--output", tmp_path).runs
    assert [each["name"] for each in sample.runs if each["digest"] == again["digest"]] == [
        "sample-1"
    ]
