"""Findings that the tests on a cluster do not provoke."""

from aquifer_admin.connection import Role
from aquifer_admin.moves.progress import MoveInProgress
from aquifer_admin.web.attention import findings
from aquifer_admin.web.queries import Brokers, Health, Service, Wal

LISTS = (
    "services",
    "brokers",
    "coordinators",
    "down",
    "errors",
    "warnings",
    "unhealthy_partitions",
)
ROW = {"topic": "t", "partition": 3}


def health(failing=(), paused=(), **fields):
    status = dict.fromkeys(LISTS, ()) | {"partitions": None} | fields
    return Health(status=status, failing=failing, paused=paused)


def test_an_outage_is_reported_once_and_other_errors_keep_their_remedy():
    services = [Service(role=Role.MANAGER, address="m:1", problem="unreachable")]
    errors = ["partitions: manager at m:1: unreachable", "clock: it is off; synchronize the clocks"]
    outage, clock = findings(services, health(errors=errors), None, None)
    assert "manager service at m:1 is down" in outage.title
    assert (clock.title, clock.remedy) == ("Clock: it is off.", "Synchronize the clocks.")


def test_outages_come_first_and_every_finding_has_a_remedy():
    troubled = health(
        failing=[ROW | {"last_error": "the store is down"}],
        paused=[ROW],
        partitions={"copy_lag_ms": 7_200_000, "expiration_paused_topics": 1},
        warnings=["an old topic exists; delete it"],
        unhealthy_partitions=[ROW | {"state": "offline", "waiting_for": [2]}],
    )
    move = MoveInProgress(
        **ROW,
        original_replicas=[1],
        target_replicas=[2],
        waiting_for=[2],
        remaining_bytes=None,
        blocked_by="broker 2 is down",
    )
    found = findings([], troubled, Brokers(loads=[], moves=[move]), None)
    assert [each.is_outage for each in found] == [True] + [False] * 6
    assert (found[0].title, found[0].partitions) == ("1 partition is offline.", [("t", 3)])
    assert all(each.remedy for each in found)


def test_wal_files_need_attention_only_when_overdue_or_stuck():
    def count(reason, age_ms):
        pin = ROW | {"reason": reason, "oldest_age_ms": age_ms, "waiting_for": "a leader"}
        return len(findings([], None, None, Wal(pins=[pin], is_suspended=False)))

    assert count("not_released", 60_000) == 0
    assert count("not_released", 7_200_000) == count("no_leader", 0) == 1
