"""CI's sample of the simulation; tests/soak has the whole enumeration."""

import pytest
from fixtures.runner.starts import count_start
from simulation.known_faults import KNOWN_FAULTS
from simulation.report import needs_linux, simulate

pytestmark = [needs_linux, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    count_start("clusters", "simulation")
    return simulate(tmp_path_factory.mktemp("simulation"), "sample")


def test_the_rules_hold_in_500_operations(sample):
    assert not sample.violations(), "\n".join(sample.violations())
    assert sample.reached["operations"] >= 500


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="the fault is not fixed yet")
@pytest.mark.parametrize("fault", KNOWN_FAULTS)
def test_a_known_fault_is_gone(sample, fault):
    assert not sample.violations(fault)


def test_a_seed_repeats_to_the_byte(tmp_path):
    """The second command runs it after another, so at other addresses and in another folder."""
    count_start("clusters", "repeated simulation")
    run = "mixed/tiered+in_transaction/cut_power,crash_services,delete_topic,lose_database,restore"
    [first] = simulate(tmp_path, run).runs
    again = {
        each["name"]: each["digest"] for each in simulate(tmp_path, "disks/classic/", run).runs
    }
    assert first["reached"]["accepted restore"]
    assert first["digest"] == again[run] != again["disks/classic/"]
