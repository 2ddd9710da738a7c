"""One fixed run through five faults that bring back old state."""

import pytest
from fixtures.programs import require_program
from history import failovers, misconfigurations, stale_disks
from history.faults import Injection
from history.run import run_history
from history.workloads import standard_workloads


@pytest.mark.timeout(1200)
async def test_stale_state_costs_no_more_than_the_stated_bound(tmp_path):
    require_program("faketime")
    rounds = [
        [
            Injection(misconfigurations.duplicate_node_id, 1, 2),
            Injection(stale_disks.restore_one_disk, 2, 1),
        ],
        [Injection(stale_disks.elect_unclean, 1)],
        [Injection(misconfigurations.skew_broker_clock, 2)],
        [Injection(failovers.fail_over_to_lagging_standby, 1)],
    ]
    assert await run_history(tmp_path, standard_workloads(), rounds, lease_s=8) == {}
