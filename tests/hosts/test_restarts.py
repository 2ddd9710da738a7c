"""Processes stop in good order and return at new addresses, as pods do, while the name server keeps
its answers for 30 s.
"""

import pytest

from hosts.cluster import running_cluster
from hosts.traffic import COORDINATED, Load
from hosts.trial import Trial

CACHED_S = 30


@pytest.fixture(scope="module")
def trial(tmp_path_factory):
    with (
        running_cluster(tmp_path_factory.mktemp("restarts"), has_disks=True) as cluster,
        Load(cluster, "coordinated", COORDINATED) as coordinated,
        Load(cluster, "classic", {}, replicas=2) as classic,
    ):
        cluster.net.cached_s = CACHED_S
        yield Trial(cluster, [coordinated, classic])


@pytest.mark.parametrize(
    "kinds",
    [("metadata", "storage", "manager", "coordinator"), ("broker",)],
    ids=["services", "brokers"],
)
def test_a_rollout_moves_every_process(trial, kinds, request):
    def roll(cluster, net):
        for zone in "ab":
            for host in (f"{kind}-{zone}" for kind in kinds):
                cluster.stop(host)
                net.cut([host])
                cluster.start(host, moved=True)
            trial.until_served(CACHED_S + 5)

    trial.withstand(f"rollout-of-{request.node.callspec.id}", roll)


def test_replicas_that_are_stopped_on_purpose_raise_nothing(trial):
    def scale_in(cluster, net):
        hosts = {"metadata-b", "storage-b", "manager-b", "coordinator-b"}
        cluster.stop(*sorted(hosts))
        net.unlisted |= hosts
        trial.until_served(15)
        assert cluster.findings() == []
        net.unlisted.clear()

    trial.withstand("scale-in", scale_in)
