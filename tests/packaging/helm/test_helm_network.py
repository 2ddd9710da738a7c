"""No port of the chart is open, and no token crosses a network in the clear, unless the operator
states that the network is private.
"""

import pytest
from aquifer_broker.config.exposure import check_exposure
from fixtures.deployment.helm import config_of, helm, pods, pods_of, render

STATEMENT = "AQUIFER_PRIVATE_NETWORK"
BROKERS = {"enabled": True}
PROTOCOLS = "listener.security.protocol.map"
OAUTH = {"jwksUrl": "http://login/keys", "issuer": "issuer", "audience": ["kafka"]}


def variables(pod):
    return {each["name"]: each.get("value") for each in pod.container["env"]}


def brokers(config):
    return {"broker": BROKERS | {"config": config}}


@pytest.mark.parametrize(
    "values",
    [
        {"broker": BROKERS, "statelessBroker": {"enabled": True, "workers": 2}},
        {"broker": BROKERS, "externalClients": {"domain": "kafka.test"}},
        brokers({PROTOCOLS: "CLIENT:SSL, REPLICATION:SASL_SSL", "ssl.client.auth": "required"}),
        brokers({"listeners": "CLIENT://:9092,REPLICATION://:9091,PLAINTEXT://localhost:1"}),
    ],
)
def test_secure_pods_start_without_the_statement(tmp_path, values):
    manifests = render(**values)
    assert STATEMENT not in str(manifests)
    for pod in (*pods_of(manifests, "broker"), *pods_of(manifests, "stateless")):
        check_exposure(config_of(manifests, pod, tmp_path))


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ({"security": {"enabled": False}}, "security.enabled=false"),
        ({"console": {"allowedHosts": ["console.example.com"]}}, "set console.tlsSecret"),
        ({"storage": {"env": {"AQUIFER_STORAGE_GRPC__AUTH__ENFORCE": False}}}, "ENFORCE=false"),
        (brokers({"aquifer.auth.enforce": False}), "aquifer.auth.enforce=false"),
        (brokers({PROTOCOLS: "CLIENT:SASL_PLAINTEXT,REPLICATION:SASL_SSL"}), "CLIENT://:9092"),
        (brokers({PROTOCOLS: "CLIENT:SSL,REPLICATION:SASL_SSL"}), "CLIENT://:9092"),
        (brokers({"listeners": "CLIENT://:9092,PLAINTEXT://$(POD_IP):1"}), "listener PLAINTEXT"),
        ({"broker": BROKERS, "security": {"oauth": OAUTH}}, "use https"),
    ],
)
def test_anything_else_fails_to_render_until_the_statement_is_made(values, problem):
    refused = helm("template", "aquifer", **values)
    assert refused.returncode
    assert problem in refused.stderr
    assert "privateNetwork=true" in refused.stderr
    stated = pods(render(privateNetwork=True, **values))
    assert {variables(pod).get(STATEMENT) for pod in stated} == {"true"}


@pytest.mark.parametrize(
    ("values", "host", "scheme"),
    [
        ({}, "127.0.0.1", None),
        ({"console": {"tlsSecret": "own"}}, "0.0.0.0", "HTTPS"),
        ({"privateNetwork": True}, "0.0.0.0", "HTTP"),
    ],
)
def test_other_pods_reach_the_console_only_with_https_or_the_statement(values, host, scheme):
    [pod] = pods_of(render(**values), "console")
    assert variables(pod)["AQUIFER_ADMIN_LISTEN"] == f"{host}:7900"
    assert pod.container["readinessProbe"].get("httpGet", {}).get("scheme") == scheme
    assert ("--https-key" in str(pod.container["args"])) == (scheme == "HTTPS")
