"""Random faults under traffic. `history.soak` describes the variables that change the schedule."""

import pytest
from history.schedule import KINDS
from history.soak import FAULTS, run_soak
from history.workloads import standard_workloads


@pytest.mark.timeout(600 + 60 * FAULTS)
async def test_no_acknowledged_record_is_lost_duplicated_or_reordered(tmp_path, capsys):
    with capsys.disabled():
        assert await run_soak("replicated", tmp_path, standard_workloads(), KINDS) == {}
