"""Checks of all partitions are rarer on a broker with many."""

import pytest
from aquifer_broker.diskless.sweeps import Sweeps


@pytest.mark.parametrize(("partitions", "runs"), [(0, 66), (499, 66), (1000, 22), (1_000_000, 6)])
def test_each_partition_is_checked_at_least_every_eleven_seconds(partitions, runs):
    sweeps = Sweeps()
    assert sum(sweeps.is_due(partitions) for _ in range(66)) == runs
