"""Longer runs of the diskless simulation."""

import pytest
from fixtures.broker.diskless_simulation import (
    alternate_brokers,
    run_diskless_faults,
    simulate_diskless,
)

pytestmark = pytest.mark.timeout(3600)


@pytest.mark.parametrize("seed", range(100, 110))
def test_nothing_acknowledged_is_lost_and_the_wal_empties(tmp_path, seed):
    assert run_diskless_faults(tmp_path, seed, faults=200)


def test_producer_alternating_brokers_keeps_its_order(tmp_path):
    """DL-14."""
    simulate_diskless(tmp_path, lambda cluster: alternate_brokers(cluster, 100_000))
