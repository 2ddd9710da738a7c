"""More seeds of the replication simulation."""

import pytest
from fixtures.broker.replication_simulation import run_faults


@pytest.mark.parametrize("seed", range(100, 300))
def test_no_committed_record_is_lost_duplicated_or_reordered(tmp_path, seed):
    assert run_faults(tmp_path, seed)
