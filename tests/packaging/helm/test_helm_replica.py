"""A read replica, and its source's manager, in the rendered Helm chart."""

import pytest
from fixtures.deployment.helm import config_of, helm, of_kind, pods, pods_of, render

SOURCE = {"metadata": "source:7200", "storage": "source:7100", "manager": "source:7300"}
REPLICA = {"of": "auto", "existingSecret": "source-access", **SOURCE}
VALUES = {"s3": {}, "broker": {"enabled": True, "stateless": True}, "readReplica": REPLICA}


def test_a_replica_has_brokers_and_a_metadata_service_and_calls_the_source_with_its_token(tmp_path):
    manifests = render(**VALUES | {"readReplica": REPLICA | {"topics": r"a\.b|c-.*"}})
    assert {pod.container["name"] for pod in pods(manifests)} == {"broker", "metadata", "console"}
    config = config_of(manifests, pods_of(manifests, "stateless")[0], tmp_path)
    assert config.unknown_keys == ()
    assert config.properties["aquifer.read.replica.topics"] == r"a\.b|c-.*"
    assert config.properties["aquifer.manager.endpoints"] == SOURCE["manager"]
    for service in ("metadata", "storage"):
        assert config.properties[f"remote.log.{service}.endpoints"] == SOURCE[service]
        assert config.properties[f"remote.log.{service}.token.file"] == "/etc/aquifer/source/token"


def test_its_processes_report_under_names_of_their_own():
    manifests = render(**VALUES, otlpEndpoint="http://collector:4317")
    for pod in pods(manifests):
        if (name := pod.container["name"]) != "broker":
            variables = {entry["name"]: entry.get("value") for entry in pod.container["env"]}
            prefix = name.replace("console", "admin").upper()
            assert variables[f"AQUIFER_{prefix}_TELEMETRY__OTLP_ENDPOINT"].endswith(":4317")
            assert variables["OTEL_SERVICE_NAME"] == f"aquifer-replica-{name}"


def test_a_source_without_brokers_gets_a_manager_on_request():
    assert "aquifer-manager" not in of_kind(render(), "StatefulSet")
    assert "aquifer-manager" in of_kind(render(manager={"forReplicas": True}), "StatefulSet")


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"broker": {"enabled": True}}, "broker.stateless=true"),
        ({"readReplica": REPLICA | {"manager": ""}}, "readReplica.manager"),
        ({"readReplica": REPLICA | {"existingSecret": ""}}, "readReplica.existingSecret"),
        ({"s3": {"endpoint": "http://minio:9000"}}, "remove s3.endpoint"),
        (
            {"readReplica": SOURCE, "s3": {"endpoint": "http://minio:9000", "existingSecret": "s"}},
            "need readReplica.of",
        ),
    ],
)
def test_values_that_cannot_work_are_rejected_with_a_remedy(values, named):
    result = helm("template", "aquifer", **VALUES | values)
    assert result.returncode != 0
    assert named in result.stderr
