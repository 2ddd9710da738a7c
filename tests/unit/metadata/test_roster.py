"""Which replicas count as replaced, and which findings their reports give."""

from unittest.mock import patch

import pytest
from aquifer_core.health.roster import (
    NOT_SERVING,
    RUNNING,
    SILENT,
    STOPPED,
    Callee,
    Replica,
    replica_at,
)
from aquifer_metadata.domain.roster import succession
from aquifer_metadata.domain.roster.attendance import Process, Roster
from aquifer_metadata.domain.roster.findings import down_findings, path_findings
from aquifer_metadata.domain.roster.succession import replicas_of

NAMES = {"name:1": {"a:1"}, "vanished:1": set()}


def run(host, state=RUNNING, *, began_s=9000, ended_s=0, service="storage", lost=(), port=1):
    """A process that began and last reported so many seconds ago."""
    address = f"{host}:{port}"
    callees = tuple(Callee(*callee.split(), "no answer") for callee in lost)
    name = f"{service} at {address}"
    replica = Replica(service, name, host, (address,), "", state, callees, 1000 * ended_s)
    return Process(replica, 1000 * began_s)


def broker(*lost, host="k", **more):
    return run(host, service="broker", lost=lost, **more)


def findings(*processes, **facts):
    roster, replicas = Roster(dict(enumerate(processes)), **facts), replicas_of(processes)
    resolved = {peer.address: {peer.address} for row in replicas for peer in row.unreachable}
    paths = path_findings(roster, replicas, replicas, resolved | NAMES)
    return [*down_findings(roster, replicas), *paths]


DEAD = run("a", SILENT, ended_s=100)


@pytest.mark.parametrize(
    ("others", "down"),
    [
        pytest.param([run("b")], "a", id="its sibling does not replace it"),
        pytest.param([run("a", began_s=50)], "", id="restarted"),
        pytest.param([run("a", began_s=50, port=2)], "", id="restarted on another port"),
        pytest.param([run("c", began_s=50)], "", id="replaced"),
        pytest.param([run("c", began_s=110)], "", id="replaced ahead in a rollout"),
        pytest.param([run("c", began_s=500)], "a", id="added well before"),
        pytest.param([run("c", began_s=50, service="manager")], "a", id="another service"),
        pytest.param([run("a")], "", id="another worker runs"),
        pytest.param([run("a", STOPPED, began_s=50, ended_s=9)], "", id="restarted and stopped"),
        pytest.param([run("c", SILENT, began_s=50, ended_s=20)], "c", id="its successor died"),
        pytest.param([run("b", SILENT, ended_s=90), run("c", began_s=9)], "a", id="one of two"),
        pytest.param([run("b", STOPPED, ended_s=20), run("b", began_s=9)], "a", id="b restarted"),
        pytest.param([run("b", STOPPED, ended_s=20), run("c", began_s=9)], "a", id="b moved"),
        pytest.param([run("b", STOPPED, ended_s=900), run("c", began_s=9)], "", id="b long gone"),
    ],
)
def test_a_dead_replica_is_named_until_another_takes_its_place(others, down):
    subjects = [finding.subject for finding in findings(DEAD, *others)]
    assert subjects == [f"storage at {host}:1" for host in down]


def test_replicas_that_started_together_do_not_replace_each_other():
    assert findings(run("a", SILENT, began_s=40, ended_s=20), run("b", began_s=38))


@pytest.mark.parametrize(
    ("service", "state", "has_nodes", "codes"),
    [
        ("metadata", SILENT, False, ["service_down"]),
        ("manager", SILENT, True, ["service_down"]),
        ("manager", SILENT, False, []),
        ("coordinator", SILENT, True, ["coordinator_impaired"]),
        ("broker", SILENT, True, []),
        ("storage", NOT_SERVING, True, ["service_down"]),
        ("storage", STOPPED, True, []),
    ],
)
def test_the_code_depends_on_the_service(service, state, has_nodes, codes):
    found = findings(run("a", state, service=service), has_nodes=has_nodes)
    assert [finding.code for finding in found] == codes


def test_a_loopback_address_means_the_replica_on_the_caller_s_host():
    local = "127.0.0.1:1"
    replicas = [run(host).replica._replace(addresses=(local,)) for host in "ab"]
    assert replica_at(replicas, "storage", local, {local}, "b").host == "b"
    assert replica_at(replicas, "storage", local, {local}, "laptop") is None


def test_a_vanished_stateless_broker_is_a_warning_until_another_starts():
    gone = broker(state=SILENT, ended_s=60)
    gone = gone._replace(replica=gone.replica._replace(name="broker 1000000007"))
    assert [(each.code, each.severity) for each in findings(gone)] == [("broker_down", "warning")]
    assert not findings(gone, broker(host="new", began_s=5))


def test_thirty_callers_give_one_finding_under_any_of_its_names():
    callers = [broker(f"storage {'name' if n % 2 else 'a'}:1", host=f"k{n}") for n in range(30)]
    [finding] = findings(run("a"), run("b"), *callers)
    assert (finding.code, finding.severity) == ("peer_unreachable", "warning")
    assert "broker at k0:1, " in finding.cause
    assert "and 25 more cannot reach storage at a:1" in finding.cause


@pytest.mark.parametrize(
    ("processes", "severities"),
    [
        ([run("a"), run("b"), broker("storage a:1", "storage b:1")], ["error", "error"]),
        ([run("a"), run("b", STOPPED), broker("storage a:1")], ["error"]),
        ([broker("coordinator owner:1")], ["error"]),
        ([broker("coordinator standby:1")], ["warning"]),
        ([broker("storage older:1")], ["warning"]),
        ([run("a", STOPPED), run("b"), broker("storage name:1")], []),
        ([run("a", STOPPED), run("b"), broker("storage vanished:1")], []),
        ([run("a", began_s=1), broker("storage a:1")], []),
        ([run("a"), broker("storage a:1", state=SILENT)], []),
        ([run("a"), broker("storage a:1", ended_s=5), broker(began_s=1)], []),
    ],
)
def test_a_cut_is_an_error_only_if_it_stops_work(processes, severities):
    assert [found.severity for found in findings(*processes, owners=["owner:1"])] == severities


def test_a_full_roster_is_not_compared_pair_by_pair():
    gone = [run(f"old-{n}", SILENT, began_s=9000 + n, ended_s=1000) for n in range(600)]
    new = [run(f"new-{n}", began_s=n) for n in range(550)]
    with patch.object(succession, "_may_replace", wraps=succession._may_replace) as compare:
        assert sum(replica.is_replaced for replica in replicas_of(gone + new)) == len(new)
    assert 0 < compare.call_count <= 11 * len(gone)
