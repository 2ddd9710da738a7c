"""Zones in the rendered Helm chart. tests/soak/test_kubernetes.py runs the init container."""

import json
import subprocess

import pytest
from fixtures.deployment.helm import DOMAIN, config_of, helm, of_kind, pods, pods_of, render

ZONE = "topology.kubernetes.io/zone"
BROKERS = {"enabled": True}
ZONES = {"names": ["eu-1a", "EU-1B"]}
OWN_SECRETS = {
    "database": {"dsn": "postgresql://db/aquifer"},
    "s3": {"endpoint": "http://minio:9000", "accessKey": "a", "secretKey": "b"},
}
ALL_STORAGE = ",".join(f"aquifer-storage{zone}.{DOMAIN}:7100" for zone in ("", "-eu-1a", "-eu-1b"))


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
        **OWN_SECRETS,
    )


@pytest.mark.parametrize("workload", ["broker", "stateless"])
def test_a_broker_has_its_zone_as_rack_and_knows_the_storage_of_every_zone(
    zoned, tmp_path, workload
):
    for pod, zone in zip(pods_of(zoned, workload), ZONES["names"], strict=False):
        pod.zone = zone
        config = config_of(zoned, pod, tmp_path)
        assert (config.rack, config.unknown_keys) == (zone, ())
        assert not config.values["diskless.storage.endpoints"]
        properties = zoned["ConfigMap", f"aquifer-{workload}"]["data"]["server.properties"]
        assert f"remote.log.storage.endpoints={ALL_STORAGE}\n" in properties


@pytest.mark.parametrize("service", ["storage", "metadata", "manager", "coordinator"])
def test_a_service_has_the_zone_of_its_pod_and_can_fall_back(zoned, service):
    pod = pods_of(zoned, service)[0]
    pod.zone = "eu-1a"
    variables, prefix = pod.variables(zoned), f"AQUIFER_{service.upper()}"
    assert variables[f"{prefix}_ZONE"] == "eu-1a"
    if service in ("manager", "coordinator"):
        assert variables[f"{prefix}_STORAGE__ENDPOINTS"] == ALL_STORAGE


def test_apache_kafka_gets_storage_that_knows_its_zone_without_a_label_or_a_role():
    manifests = render(kubernetes="1.34.0", zones=ZONES, **OWN_SECRETS)
    for zone in ZONES["names"]:
        selector = manifests["Service", f"aquifer-storage-{zone.lower()}"]["spec"]["selector"]
        [pod] = (each for each in pods(manifests) if each.matches(selector))
        assert pod.spec["nodeSelector"] == {ZONE: zone}
        assert pod.variables(manifests)["AQUIFER_STORAGE_ZONE"] == zone
    assert not any(kind == "ClusterRole" for kind, _ in manifests)


def test_the_replicas_of_a_zone_are_configured_like_the_others_and_have_their_own_budget(zoned):
    shared, local = (pods_of(zoned, each)[0] for each in ("storage", "storage-eu-1a"))
    assert json.dumps(local.container) == json.dumps(shared.container).replace(
        "$(POD_ZONE)", "eu-1a"
    )
    assert local.spec["nodeSelector"] == {"pool": "a", ZONE: "eu-1a"}
    assert local.workload["replicas"] == 2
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
        ({"broker": BROKERS, "zones": {"names": ["a b"]}}, "names"),
        ({"broker": BROKERS, "zones": {"names": ["a" * 48]}}, "63 characters"),
    ],
)
def test_zones_that_cannot_work_are_rejected(values, named):
    result = helm("template", "aquifer", **values)
    assert result.returncode != 0
    assert named in result.stderr
