"""Two zones each have a stateless broker and one replica of every service. PostgreSQL has a synchronous standby."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from fixtures.polling import eventually_sync

from hosts.cluster import running_cluster
from hosts.network import zone_of
from hosts.traffic import COORDINATED, Load
from hosts.trial import Trial


def cut_off_zone(cluster, net, *spared):
    zone = net.zone(zone_of(cluster.owner()))
    net.cut(zone, [host for host in net.addresses if host not in (*zone, *spared)])


def forget_connections(cluster, net):
    net.forget(net.of("broker") + net.of("coordinator"), 7100, 7200, 7800)


FAULTS = {
    "owner-vanishes": (
        lambda cluster, net: cluster.vanish(cluster.owner()),
        "coordinator_impaired",
    ),
    "metadata-vanishes": (lambda cluster, net: cluster.vanish("metadata-a"), "service_down"),
    "storage-vanishes": (lambda cluster, net: cluster.vanish("storage-b"), "service_down"),
    "metadata-loses-database": (
        lambda cluster, net: net.cut(["metadata-b"], ["db"]),
        "service_down",
    ),
    "storage-loses-store": (lambda cluster, net: net.cut(["storage-a"], ["store"]), "service_down"),
    "brokers-lose-owner": (
        lambda cluster, net: net.cut(net.of("broker"), [cluster.owner()]),
        "peer_unreachable",
    ),
    "no-answers-from-storage": (
        lambda cluster, net: net.drop(net.of("storage"), ["broker-a"]),
        "peer_unreachable",
    ),
    "no-answers-from-metadata": (
        lambda cluster, net: net.drop(net.of("metadata"), ["broker-b"]),
        None,
    ),
    "firewall-forgets-services": (forget_connections, None),
    "firewall-forgets-store": (lambda cluster, net: net.forget(net.of("storage"), 9000), None),
    "firewall-forgets-database": (lambda cluster, net: net.forget(net.of("metadata"), 5432), None),
    "zone-is-cut-off": (cut_off_zone, "service_down"),
    "zone-keeps-its-clients": (
        lambda cluster, net: cut_off_zone(cluster, net, "client"),
        "service_down",
    ),
    "broker-vanishes": (lambda cluster, net: cluster.vanish("broker-a"), None),
}


@pytest.fixture(scope="module")
def trial(tmp_path_factory):
    with (
        running_cluster(tmp_path_factory.mktemp("two-zones"), has_standby=True) as cluster,
        Load(cluster, "librdkafka", COORDINATED) as first,
        Load(cluster, "java", COORDINATED, library="java") as second,
    ):
        yield Trial(cluster, [first, second])


def test_saturated_cores_change_no_owner_and_avoid_no_replica_for_good(trial):
    cluster = trial.cluster

    def owners():
        return [(shard.address, shard.term) for shard in cluster.shards()]

    def saturate(cluster, net):
        with ExitStack() as hogs:
            for _ in range(4 * os.cpu_count()):
                hog = hogs.enter_context(
                    subprocess.Popen(
                        [sys.executable, "-c", "while True: pass"], start_new_session=True
                    )
                )
                hogs.callback(hog.kill)
            time.sleep(300)

    def uses_every_replica(host):
        events = [
            line
            for line in cluster.log(host).splitlines()
            if "replica_avoided" in line or "replica_used_again" in line
        ]
        last = {line.partition("address=")[2].split()[0]: line for line in events}
        return all("replica_used_again" in line for line in last.values())

    before = owners()
    assert before
    trial.withstand("saturated-cores", saturate)
    assert owners() == before
    eventually_sync(lambda: all(map(uses_every_replica, cluster.processes)), interval_s=1)


@pytest.mark.parametrize("event", FAULTS)
def test_clients_are_served_during_a_fault(trial, event):
    trial.withstand(event, *FAULTS[event])


def test_one_zone_returns_as_the_other_is_cut_off(trial):
    def swap(cluster, net):
        cut_off_zone(cluster, net)
        trial.until_served(15)
        zone = net.zone(zone_of(cluster.owner()))
        net.heal()
        net.cut(zone, [host for host in net.addresses if host not in (*zone, "client")])

    trial.withstand("zones-swap", swap, "service_down")


def test_a_promoted_standby_takes_over_from_a_database_that_vanished(trial):
    def promote(cluster, net):
        cluster.vanish("db")
        assert cluster.sql("standby", "SELECT pg_promote()") == [(True,)]

    trial.withstand("database-vanishes", promote)
