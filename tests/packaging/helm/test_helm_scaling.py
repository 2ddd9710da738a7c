"""The chart beside `kubectl scale` and autoscalers. tests/soak/test_kubernetes.py repeats this on a real API server."""

import copy

import pytest
from fixtures.deployment.helm import helm, of_kind, pods, render
from fixtures.deployment.kubernetes_api import installed

BROKERS = {"enabled": True}
DEPLOYMENT = ("Deployment", "aquifer-stateless")


def values(**own):
    return {"broker": BROKERS, "statelessBroker": {"enabled": True, "namedReplicas": 1} | own}


def counts(manifests):
    workloads = of_kind(manifests, "Deployment", "StatefulSet")
    return {name.removeprefix("aquifer-"): each.get("replicas") for name, each in workloads.items()}


def scaled(manifests, count):
    changed = copy.deepcopy(manifests)
    for spec in of_kind(changed, "Deployment", "StatefulSet").values():
        spec["replicas"] = count
    return changed


def upgraded(manifests, folder, **own):
    with installed(manifests, folder) as options:
        return render("aquifer", *options, **values(**own))


@pytest.fixture(scope="module")
def release():
    return render(**values())


@pytest.mark.parametrize("count", [1, 9])
def test_a_count_set_outside_helm_stays_until_the_value_changes(release, tmp_path, count):
    kept = upgraded(scaled(release, count), tmp_path)
    assert counts(kept) == dict.fromkeys(counts(release), count) | {"manager": 2, "console": 1}
    assert counts(upgraded(kept, tmp_path, replicas=5)) == counts(kept) | {"stateless": 5}


def test_an_upgrade_starts_what_was_scaled_to_zero(release, tmp_path):
    assert counts(upgraded(scaled(release, 0), tmp_path)) == counts(release)


def test_null_leaves_the_count_out_unless_that_would_reset_it(release, tmp_path):
    fresh = render(**values(replicas=None), storage={"replicas": None})
    assert counts(fresh) == counts(release) | {"stateless": None, "storage": None}
    assert counts(upgraded(scaled(fresh, 9), tmp_path, replicas=None))["stateless"] is None
    for _ in range(2):
        release = upgraded(scaled(release, 9), tmp_path, replicas=None)
        assert counts(release)["stateless"] == 9


@pytest.mark.parametrize("section", ["broker", "manager"])
def test_a_count_that_settings_depend_on_cannot_be_left_out(section):
    result = helm("template", "aquifer", f"--set={section}.replicas=null", broker=BROKERS)
    assert f"set {section}.replicas" in result.stderr


def test_no_scratch_volume_keeps_the_cluster_autoscaler_from_removing_a_node():
    key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    manifests = render(
        **values(), zones={"names": ["a"]}, metadata={"podAnnotations": {key: "own"}}
    )
    for pod in pods(manifests):
        listed = set(pod.workload["template"]["metadata"]["annotations"][key].split(","))
        scratch = {each["name"] for each in pod.spec["volumes"] if "emptyDir" in each}
        assert listed == ({"own"} if pod.container["name"] == "metadata" else scratch)
