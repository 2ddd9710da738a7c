"""Findings that the tests on a cluster do not provoke."""

from aquifer.manager.v1.remote_log_manager_service_pb2 import PartitionState
from aquifer_admin.cluster.managed import ManagedPartition
from aquifer_admin.health.replicas import (
    PartitionCondition,
    UnhealthyPartition,
    move_findings,
    replica_findings,
)
from aquifer_admin.health.tiering import tiering_findings, wal_findings
from aquifer_admin.moves.progress import MoveInProgress
from aquifer_admin.terminal.findings import finding_documents
from aquifer_admin.wal.pins import Pin
from aquifer_core.health.findings import errors_first

ROW = {"topic": "t", "partition": 3}


def test_errors_come_first_and_every_finding_has_a_remedy_and_its_partitions():
    troubled = ManagedPartition(
        PartitionState(
            topic_id_partition=ROW,
            tasks=[{"last_error_reason": "X", "last_error": "the store is down"}],
            paused=True,
            copy_lag_ms=7_200_000,
        ),
        "m:1",
    )
    move = MoveInProgress(
        **ROW,
        original_replicas=[1],
        target_replicas=[2],
        waiting_for=[2],
        remaining_bytes=None,
        blocked_by="broker 2 is down",
    )
    offline = UnhealthyPartition(**ROW, state=PartitionCondition.OFFLINE, waiting_for=[2])

    found = errors_first(
        [*tiering_findings([troubled]), *move_findings([move]), *replica_findings([offline])]
    )

    assert [(each.code, each.is_error) for each in found] == [
        ("partition_offline", True),
        ("tiering_failing", False),
        ("tiering_paused", False),
        ("tiering_overdue", False),
        ("move_blocked", False),
    ]
    assert all(each["remedy"] and each["partitions"] == [ROW] for each in finding_documents(found))


def test_wal_files_need_attention_only_when_overdue_or_stuck():
    def count(reason, age_ms):
        pin = Pin(
            **ROW,
            topic_id="id",
            diskless_mode="leader",
            reason=reason,
            oldest_age_ms=age_ms,
            waiting_for="a leader",
            files=1,
        )
        return len(list(wal_findings([pin])))

    assert count("not_released", 60_000) == count("not_released", 12_000_000) == 0
    assert count("not_released", 15_000_000) == count("no_leader", 0) == 1


def test_the_remedy_of_a_pause_resumes_what_was_paused():
    for pause, target in (({"topic": "t"}, "t"), ({"partition": ROW}, "t 3")):
        state = PartitionState(topic_id_partition=ROW, paused=True, pauses=[pause])
        [finding] = tiering_findings([ManagedPartition(state, "m:1")])
        assert finding.remedy.endswith(f"`aquifer partitions resume {target}`")
