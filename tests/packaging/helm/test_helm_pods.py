"""How the chart's pods are probed, stopped and tested."""

import pytest
from fixtures.deployment.helm import of_kind, pods, render, without_init

EVERYTHING = {
    "broker": {"enabled": True},
    "statelessBroker": {"enabled": True, "namedReplicas": 1},
    "zones": {"names": ["a"]},
}


def containers(manifests):
    return [
        container
        for pod in pods(manifests)
        for container in (*pod.spec["containers"], *pod.spec.get("initContainers", ()))
    ]


def test_no_probe_starts_python_and_no_command_is_process_one():
    """The kubelet cannot reach the console on its pod's loopback."""
    manifests = render(**EVERYTHING)
    probes = {pod.container["name"]: pod.container["readinessProbe"] for pod in pods(manifests)}
    assert probes.pop("console")["exec"]["command"] == ["aquifer-ready", "127.0.0.1:7900"]
    assert all("httpGet" in probe for probe in probes.values())
    commands = [each["command"] for each in containers(manifests) if "command" in each]
    assert {without_init(command)[0] for command in commands} == {"bash", "python", "sleep"}


def test_generated_secrets_outlive_the_release():
    secrets = [each["metadata"] for (kind, _), each in render().items() if kind == "Secret"]
    assert [each["annotations"] for each in secrets] == [{"helm.sh/resource-policy": "keep"}] * 3


@pytest.mark.parametrize(
    ("values", "first_argument"),
    [({}, "store"), (EVERYTHING, "aquifer-bootstrap.aquifer.svc.cluster.local:9092")],
)
def test_the_test_pod_is_a_hook_that_no_service_selects(values, first_argument):
    manifests = render(**values)
    pod = manifests["Pod", "aquifer-test"]
    assert pod["metadata"]["annotations"]["helm.sh/hook"] == "test"
    assert pod["spec"]["containers"][0]["args"][0] == first_argument
    for service in of_kind(manifests, "Service").values():
        assert not service["selector"].items() <= pod["metadata"]["labels"].items()
