"""Longer runs of one schedule of the simulation."""

import pytest
from simulation.report import needs_linux, simulate

pytestmark = [needs_linux, pytest.mark.timeout(3600)]

SCHEDULE = "schedules/producer_alternating_brokers_is_never_rejected"


@pytest.mark.parametrize("seed", range(10))
def test_producer_alternating_brokers_keeps_its_order(tmp_path, monkeypatch, seed):
    """DL-14."""
    monkeypatch.setenv("AQUIFER_SOAK_BATCHES", "10000")
    report = simulate(tmp_path, SCHEDULE, f"--seed={seed}")
    assert not report.violations(), "\n".join(report.violations())
