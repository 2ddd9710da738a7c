"""Three zones have brokers with disks and topics of every kind. The services use TLS, and each hop takes 1 ms."""

import pytest
from fixtures.polling import eventually_sync

from hosts.cluster import running_cluster
from hosts.traffic import COORDINATED, LEADER_BASED, History, Load
from hosts.trial import Trial

FAULTS = {
    "storage-vanishes": (lambda cluster, net: cluster.vanish("storage-a"), "service_down"),
    "manager-vanishes": (lambda cluster, net: cluster.vanish("manager-a"), "service_down"),
    "metadata-vanishes": (lambda cluster, net: cluster.vanish("metadata-a"), "service_down"),
    "manager-loses-storage": (
        lambda cluster, net: net.cut(["manager-a"], net.of("storage")),
        "peer_unreachable",
    ),
    "a-fifth-of-packets-is-lost": (
        lambda cluster, net: net.cut(["storage-b", "metadata-b"], percent=20),
        None,
    ),
    "brokers-lose-each-other": (
        lambda cluster, net: net.cut(["broker-b"], ["broker-c"]),
        "peer_unreachable",
    ),
    "zone-is-cut-off": (lambda cluster, net: net.cut(net.zone("c")), "broker_down"),
    "broker-vanishes": (lambda cluster, net: cluster.vanish("broker-b"), "broker_down"),
}


@pytest.fixture(scope="module")
def trial(tmp_path_factory):
    root = tmp_path_factory.mktemp("three-zones")
    with (
        running_cluster(root, "abc", has_disks=True, has_tls=True, delay_s=0.001) as cluster,
        Load(cluster, "classic", {}, replicas=3) as classic,
        Load(cluster, "leader-based", LEADER_BASED, replicas=3) as leader_based,
        Load(cluster, "transactions", COORDINATED, role="transactional") as transactions,
        History(cluster.bootstrap, root / "broker-a", 0) as history,
    ):
        yield Trial(cluster, [classic, leader_based, transactions, history])


def test_tiered_bytes_stay_in_their_zone(trial):
    net = trial.cluster.net
    near = net.meter(net.zone("a"), ["storage-a"])
    far = net.meter(net.zone("a"), ["storage-b", "storage-c", "manager-b", "manager-c"])
    eventually_sync(lambda: near() > 10 << 20, interval_s=1)
    assert 0 < far() < near() / 50


@pytest.mark.parametrize("event", FAULTS)
def test_clients_are_served_during_a_fault(trial, event):
    trial.withstand(f"three zones, {event}", *FAULTS[event])
