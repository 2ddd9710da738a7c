"""The chart on a real control plane: upgrades, scaling, rollouts, drains and zones."""

import subprocess
import sys
import time

import pytest
from aquifer_core import __version__
from aquifer_standalone.ports import LOOPBACK
from fixtures.deployment.control_plane import APPS, CORE
from fixtures.deployment.helm import CHART, without_init
from fixtures.deployment.members import ROOT
from fixtures.deployment.previous_release import PREVIOUS_COMMIT, PREVIOUS_VERSION
from fixtures.polling import eventually_sync

BROKERS = {"enabled": True, "minReadySeconds": 0}
STATELESS = BROKERS | {"stateless": True}
DEPLOYMENT = f"{APPS}/deployments/aquifer-stateless"
BUDGET = "/apis/policy/v1/namespaces/aquifer/poddisruptionbudgets/aquifer-broker"
QUIET_S = 5


def succeed(result):
    assert result.returncode == 0, result.stderr


def released_chart(folder):
    archive = subprocess.check_output(["git", "archive", PREVIOUS_COMMIT, "deploy/helm"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder / "deploy/helm"


def tag(pod_spec):
    return pod_spec["containers"][0]["image"].rpartition(":")[2]


def workload_tags(plane):
    workloads = plane.items(f"{APPS}/deployments") | plane.items(f"{APPS}/statefulsets")
    return {
        name.removeprefix("aquifer-"): tag(each["spec"]["template"]["spec"])
        for name, each in workloads.items()
    }


def broker_tags(plane):
    pods = plane.items(f"{CORE}/pods")
    return [tag(pods[f"aquifer-broker-{index}"]["spec"]) for index in range(3)]


def until_disruptions_allowed(plane, count):
    eventually_sync(lambda: plane.call("GET", BUDGET)["status"]["disruptionsAllowed"] == count)


@pytest.fixture
def ready_brokers(control_plane):
    succeed(control_plane.helm("install", CHART, broker=BROKERS))
    # All three exist before any is ready, as a cold start needs.
    eventually_sync(lambda: broker_tags(control_plane))
    control_plane.make_ready("aquifer-broker-")
    until_disruptions_allowed(control_plane, 1)
    return control_plane


def test_the_released_chart_upgrades_one_component_at_a_time(control_plane, tmp_path):
    plane = control_plane
    succeed(plane.helm("install", released_chart(tmp_path), broker=BROKERS))
    expected, before = workload_tags(plane), plane.items(f"{CORE}/secrets")
    assert set(expected.values()) == {PREVIOUS_VERSION}
    for component in ("metadata", "storage", "manager", "coordinator", "broker", "console"):
        step = f"--set-string={component}.imageTag={__version__}"
        succeed(plane.helm("upgrade", CHART, "--reuse-values", step))
        expected[component] = __version__
        assert workload_tags(plane) == expected
    after = plane.items(f"{CORE}/secrets")
    for name in ("aquifer-tls", "aquifer-credentials"):
        assert before[name]["data"].items() <= after[name]["data"].items()


def test_a_rollout_replaces_a_broker_only_when_the_last_one_is_ready(ready_brokers):
    plane = ready_brokers
    succeed(plane.helm("upgrade", CHART, broker=BROKERS | {"imageTag": "next"}))
    for left in (2, 1, 0):
        expected = [__version__] * left + ["next"] * (3 - left)
        eventually_sync(lambda expected=expected: broker_tags(plane) == expected)
        time.sleep(QUIET_S)
        assert broker_tags(plane) == expected
        plane.make_ready(f"aquifer-broker-{left}")


def test_a_drain_takes_a_broker_only_when_the_last_one_is_ready(ready_brokers):
    plane = ready_brokers
    assert plane.evict("aquifer-broker-0")
    eventually_sync(lambda: broker_tags(plane))
    time.sleep(QUIET_S)
    assert not plane.evict("aquifer-broker-1")
    plane.make_ready("aquifer-broker-0")
    eventually_sync(lambda: plane.evict("aquifer-broker-1"), 180, 0.5)


def test_a_new_volume_size_is_refused_with_a_remedy_that_keeps_the_pods(ready_brokers):
    plane = ready_brokers

    def upgrade(size):
        return plane.helm("upgrade", CHART, broker=BROKERS | {"persistence": {"size": size}})

    before = pod_ids(plane, "aquifer-broker-")
    assert "--cascade=orphan" in upgrade("204800Mi").stderr
    plane.call("DELETE", f"{APPS}/statefulsets/aquifer-broker?propagationPolicy=Orphan")
    eventually_sync(lambda: "aquifer-broker" not in plane.items(f"{APPS}/statefulsets"))
    succeed(upgrade("204800Mi"))
    succeed(upgrade("200Gi"))
    time.sleep(QUIET_S)
    assert pod_ids(plane, "aquifer-broker-") == before


def test_a_broker_reads_its_zone_with_the_rights_that_the_chart_gives_it(control_plane, tmp_path):
    plane = control_plane
    zones = {"names": ["a", "b"], "source": "node"}
    succeed(
        plane.helm("install", CHART, broker=BROKERS, statelessBroker={"enabled": True}, zones=zones)
    )
    for prefix in ("aquifer-storage-a-", "aquifer-storage-b-", "aquifer-stateless-"):
        eventually_sync(
            lambda prefix=prefix: any(
                name.startswith(prefix) for name in plane.items(f"{CORE}/pods")
            )
        )
    pod = eventually_sync(lambda: plane.items(f"{CORE}/pods")["aquifer-broker-0"])["spec"]
    for name, labels in (("zoned", {"topology.kubernetes.io/zone": "b"}), ("bare", {})):
        plane.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}})
    (tmp_path / "ca.crt").write_bytes(plane.certificate.read_bytes())
    [container] = pod["initContainers"]

    def run(node, account):
        issued = plane.call("POST", f"{CORE}/serviceaccounts/{account}/token", {"spec": {}})
        (tmp_path / "token").write_text(issued["status"]["token"])
        return subprocess.run(
            [
                sys.executable,
                *without_init(container["command"])[1:],
                node,
                tmp_path,
                tmp_path / "zone",
            ],
            env={"KUBERNETES_SERVICE_HOST": LOOPBACK, "KUBERNETES_SERVICE_PORT": str(plane.port)},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    assert "HTTP 403" in run("zoned", "default").stderr
    assert "has no label" in run("bare", pod["serviceAccountName"]).stderr
    succeed(run("zoned", pod["serviceAccountName"]))
    assert (tmp_path / "zone").read_text() == "b\n"


def scale(plane, count):
    plane.call("PATCH", f"{DEPLOYMENT}/scale?fieldManager=kubectl", {"spec": {"replicas": count}})


def replicas(plane):
    return plane.call("GET", DEPLOYMENT)["spec"]["replicas"]


def pod_ids(plane, prefix):
    pods = plane.items(f"{CORE}/pods")
    return {name: pod["metadata"]["uid"] for name, pod in pods.items() if name.startswith(prefix)}


@pytest.mark.parametrize("server_side", ["true", "false"])
def test_upgrades_keep_a_count_set_outside_helm(control_plane, tmp_path, server_side):
    plane, mode = control_plane, f"--server-side={server_side}"
    succeed(plane.helm("install", released_chart(tmp_path), mode, broker=STATELESS))

    def upgrade(*options, **own):
        result = plane.helm("upgrade", CHART, mode, *options, broker=STATELESS, statelessBroker=own)
        succeed(result)
        return result.stdout

    for count in (9, 4):
        scale(plane, count)
        notes = upgrade()
        assert replicas(plane) == count
        assert f"aquifer-stateless was scaled outside Helm and keeps its {count} replicas" in notes
    scale(plane, 5)
    assert "scaled outside" not in upgrade(replicas=5)
    upgrade(f"--force-conflicts={server_side}", replicas=6)
    assert replicas(plane) == 6
    upgrade(replicas=None)
    assert replicas(plane) == 6


def test_stateless_brokers_of_the_released_chart_move_to_names_without_a_gap(
    control_plane, tmp_path
):
    plane = control_plane
    unnamed = {"namedReplicas": 0}
    succeed(
        plane.helm("install", released_chart(tmp_path), broker=STATELESS, statelessBroker=unnamed)
    )

    def is_ready(path, prefix, count):
        plane.make_ready(prefix)
        return plane.call("GET", path)["status"].get("readyReplicas") == count

    def upgrade(*values):
        return plane.helm("upgrade", CHART, "--reuse-values", *(f"--set={each}" for each in values))

    eventually_sync(lambda: is_ready(DEPLOYMENT, "aquifer-stateless-", 3), 180, 0.5)
    old = pod_ids(plane, "aquifer-stateless-")
    with_names = "statelessBroker.namedReplicas=2"
    assert "only ready brokers" in upgrade(with_names, "statelessBroker.replicas=0").stderr

    # The number changes with the chart, and Helm still owns it.
    succeed(upgrade(with_names, "broker.replicas=4", "broker.minReadySeconds=1"))
    assert replicas(plane) == 4
    eventually_sync(lambda: len(pod_ids(plane, "aquifer-named-")) == 2)
    assert old.items() <= pod_ids(plane, "aquifer-stateless-").items()

    before = pod_ids(plane, "aquifer-named-")
    for name in before:
        plane.call("DELETE", f"{CORE}/pods/{name}")
    eventually_sync(lambda: pod_ids(plane, "aquifer-named-").keys() == before.keys())
    for name, uid in before.items():
        pod = plane.call("GET", f"{CORE}/pods/{name}")
        assert pod["metadata"]["uid"] != uid
        assert (pod["spec"]["hostname"], pod["spec"]["subdomain"]) == (name, "aquifer-broker")

    named = f"{APPS}/statefulsets/aquifer-named"
    eventually_sync(lambda: is_ready(named, "aquifer-named-", 2), 180, 0.5)
    external = "externalClients.domain=kafka.example.com,externalClients.tlsSecret=public"
    succeed(upgrade("statelessBroker.replicas=0", external))
    eventually_sync(lambda: not pod_ids(plane, "aquifer-stateless-"), 180, 0.5)
    selector = plane.call("GET", f"{CORE}/services/aquifer-named-0")["spec"]["selector"]
    query = ",".join(f"{key}={value}" for key, value in selector.items())
    assert plane.items(f"{CORE}/pods?labelSelector={query}").keys() == {"aquifer-named-0"}
