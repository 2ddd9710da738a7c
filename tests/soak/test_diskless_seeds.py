"""A longer run of the diskless simulation."""

import pytest
from fixtures.broker.diskless_simulation import alternate_brokers, simulate_diskless

pytestmark = pytest.mark.timeout(3600)


def test_producer_alternating_brokers_keeps_its_order(tmp_path):
    """DL-14."""
    simulate_diskless(tmp_path, lambda cluster: alternate_brokers(cluster, 100_000))
