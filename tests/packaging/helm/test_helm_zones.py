"""Zones in the rendered Helm chart. tests/soak/test_kubernetes.py runs the init container."""

import subprocess

import pytest
from fixtures.deployment.helm import DOMAIN, config_of, helm, of_kind, pods, pods_of, render

ZONE = "topology.kubernetes.io/zone"
BROKERS = {"enabled": True}
ZONES = {"names": ["eu-1a", "EU-1B"]}


@pytest.fixture(scope="module", params=["1.34.0", "1.35.0"])
def kubernetes(request):
    return request.param


@pytest.fixture(scope="module")
def zoned(kubernetes):
    return render(
        kubernetes=kubernetes,
        broker=BROKERS,
        statelessBroker={"enabled": True},
        storage={"nodeSelector": {"pool": "a"}},
        zones=ZONES | {"storageReplicas": 2},
    )


@pytest.mark.parametrize("workload", ["broker", "stateless"])
def test_a_broker_has_its_zone_as_rack_and_prefers_the_storage_replicas_there(
    zoned, tmp_path, workload
):
    for pod, zone in zip(pods_of(zoned, workload), ZONES["names"], strict=False):
        pod.zone = zone
        config = config_of(zoned, pod, tmp_path)
        assert (config.rack, config.unknown_keys) == (zone, ())
        [endpoint] = config.values["diskless.storage.endpoints"]
        service = zoned["Service", endpoint.removesuffix(f".{DOMAIN}:7100").lower()]["spec"]
        replicas = [each for each in pods(zoned) if each.matches(service["selector"])]
        assert [each.spec["nodeSelector"] for each in replicas] == [{"pool": "a", ZONE: zone}] * 2


def test_the_replicas_of_a_zone_are_configured_like_the_others_and_have_their_own_budget(zoned):
    shared, local = (pods_of(zoned, each)[0] for each in ("storage", "storage-eu-1a"))
    assert local.container == shared.container
    for key in ("volumes", "serviceAccountName"):
        assert local.spec[key] == shared.spec[key]
    assert shared.spec["nodeSelector"] == {"pool": "a"}
    budgets = of_kind(zoned, "PodDisruptionBudget")
    own = [name for name, each in budgets.items() if local.is_selected(each["selector"])]
    assert own == ["aquifer-storage-eu-1a"]


def test_pods_are_spread_and_brokers_stay_in_the_named_zones(zoned):
    for pod in pods(zoned):
        name = pod.container["name"]
        if name != "console":
            assert ZONE in {each["topologyKey"] for each in pod.spec["topologySpreadConstraints"]}
        if name == "broker":
            [required] = pod.spec["affinity"]["nodeAffinity"].values()
            expression = {"key": ZONE, "operator": "In", "values": ZONES["names"]}
            assert required == {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}


def test_nodes_are_read_only_where_pods_lack_the_label(zoned, kubernetes):
    pod = pods_of(zoned, "broker")[0]
    is_old = kubernetes == "1.34.0"
    assert ("initContainers" in pod.spec) == is_old
    assert any(kind == "ClusterRole" for kind, _ in zoned) == is_old
    assert "kubernetes" not in {each["name"] for each in pod.container["volumeMounts"]}


def test_a_broker_does_not_start_without_its_zone(tmp_path):
    manifests = render(broker=BROKERS, zones=ZONES | {"source": "pod"})
    with pytest.raises(subprocess.CalledProcessError):
        config_of(manifests, pods_of(manifests, "broker")[0], tmp_path)


def test_any_property_can_use_the_pods_variables(tmp_path):
    manifests = render(broker=BROKERS | {"config": {"broker.rack": "r$(POD_INDEX)-$(POD_IP)"}})
    pod = pods_of(manifests, "broker")[2]
    assert config_of(manifests, pod, tmp_path).rack == f"r2-{pod.ip}"


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"zones": ZONES}, "broker.enabled=true"),
        ({"broker": BROKERS, "zones": {"names": ["a b"]}}, "names"),
        ({"broker": BROKERS, "zones": {"names": ["a" * 48]}}, "63 characters"),
    ],
)
def test_zones_that_cannot_work_are_rejected(values, named):
    result = helm("template", "aquifer", **values)
    assert result.returncode != 0
    assert named in result.stderr
