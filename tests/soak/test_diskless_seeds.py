"""Longer runs of the diskless simulation."""

import pytest
from fixtures.diskless_simulation import run_diskless_faults


@pytest.mark.parametrize("seed", range(100, 110))
def test_nothing_acknowledged_is_lost_and_the_wal_empties(tmp_path, seed):
    assert run_diskless_faults(tmp_path, seed, faults=200)
