"""A short fault run on real processes. Its diskless topic covers DL-19, DL-30, DL-38 and DL-53."""

import pytest
from history import coordinators, faults
from history.coordinated import CoordinatedTransactions
from history.faults import Injection
from history.run import run_history
from history.workloads import Workload, standard_workloads

# Its load is paced by the clock. Beside other tests it falls behind and takes three times as long.
pytestmark = [pytest.mark.wide, pytest.mark.alone]


@pytest.mark.timeout(600)
async def test_only_the_topic_with_a_broken_election_rule_loses_records(tmp_path):
    # Lets an empty replica lead ahead of complete ones: the checker has to notice.
    broken = Workload("broken", unclean_leader_election_enable="true")
    # The leases outlast the stalls of a busy machine, so the faults end them explicitly.
    rounds = [
        [
            Injection(faults.isolate, 1, 4),
            Injection(faults.fence, 1, delay_s=1),
            Injection(faults.cut_from_storage, 3, 6),
            Injection(coordinators.split_coordinators, 1, 1),
        ],
        [
            Injection(faults.pause, 2, 4),
            Injection(faults.fence, 2, delay_s=1),
            Injection(faults.kill, 3),
            Injection(coordinators.kill_coordinator, 1, 0),
        ],
        [Injection(faults.kill_all_and_wipe_one, 1)],
    ]
    coordinated = CoordinatedTransactions("coordinated-transactions", coordinator=2)
    workloads = [*standard_workloads(), coordinated, broken]
    violations = await run_history(tmp_path, workloads, rounds, lease_s=15)
    caught = violations.pop("broken", {})
    assert violations == {}
    assert caught.keys() >= {(0, "lost"), (1, "lost"), (2, "lost")}
