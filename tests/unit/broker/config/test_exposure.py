"""A broker without security listens on loopback, unless the network is stated to be private."""

import subprocess
import sys

import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.exposure import check_exposure
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import format_properties
from fixtures.clients.kafka_security import secure_properties

MINIMAL = {"node.id": "1", "aquifer.metadata.endpoints": "127.0.0.1:1"}
AUTHORIZER = {"authorizer.class.name": secure_properties()["authorizer.class.name"]}
LOG_SERVICE = {
    "remote.log.storage.enable": "true",
    "aquifer.manager.endpoints": "127.0.0.1:1",
    "aquifer.broker.log.service.listener": "broker-1:7400",
}
MUTUAL_TLS = {f"aquifer.tls.{name}.file": "file" for name in ("ca", "certificate", "key")}
IDENTITIES = MUTUAL_TLS | {"aquifer.auth.identities.file": "file"}


def sasl(protocol):
    return secure_properties("a") | {
        "listeners": "A://:9092",
        "listener.security.protocol.map": f"A:{protocol}",
    }


def oauth(url):
    return sasl("SASL_SSL") | {
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": url,
        "sasl.oauthbearer.expected.issuer": "issuer",
        "sasl.oauthbearer.expected.audience": "kafka",
    }


def check(properties):
    check_exposure(BrokerConfig.parse(MINIMAL | properties))


def test_the_default_listener_is_on_loopback_and_is_advertised_there():
    config = BrokerConfig.parse(MINIMAL)
    addresses = map(str, (*config.listeners, *config.advertised_listeners))
    assert list(addresses) == ["PLAINTEXT://127.0.0.1:9092"] * 2


@pytest.mark.parametrize(
    "properties",
    [
        {},
        {"advertised.listeners": "PLAINTEXT://localhost:9092"},
        {"listeners": "PLAINTEXT://[::1]:9092", "aquifer.metadata.endpoints": "metadata:7200"},
        {"listeners": "PLAINTEXT://localhost:1,C://:2", "controller.listener.names": "C"},
        {"listeners": "SSL://:9092", "ssl.client.auth": "required"},
        sasl("SASL_SSL"),
        oauth("https://login.example.com/keys"),
        oauth("http://localhost/keys"),
        LOG_SERVICE | IDENTITIES,
    ],
)
def test_what_is_local_or_secure_needs_no_statement(properties):
    check(properties)


@pytest.mark.parametrize(
    ("properties", "problem"),
    [
        ({"listeners": "PLAINTEXT://:9092"}, "PLAINTEXT://:9092 .* without a login"),
        ({"listeners": "PLAINTEXT://broker-1:9092"} | AUTHORIZER, "without a login"),
        ({"listeners": "SSL://:9092"}, "without a login"),
        ({"listeners": "SSL://:9092", "ssl.client.auth": "requested"}, "without a login"),
        (sasl("SASL_PLAINTEXT"), "without TLS"),
        (sasl("SASL_SSL") | {"listeners": "A://:9092,PLAINTEXT://:9093"}, "PLAINTEXT://:9093"),
        (oauth("http://login.example.com/keys"), "use https"),
        (LOG_SERVICE, "set aquifer.auth.identities.file"),
        (LOG_SERVICE | MUTUAL_TLS, "set aquifer.auth.identities.file"),
        (LOG_SERVICE | IDENTITIES | {"aquifer.auth.enforce": "false"}, "remove aquifer.auth.enf"),
    ],
)
def test_anything_else_needs_the_statement(monkeypatch, properties, problem):
    with pytest.raises(InvalidConfigurationError, match=f"{problem}.*AQUIFER_PRIVATE_NETWORK=true"):
        check(properties)
    monkeypatch.setenv("AQUIFER_PRIVATE_NETWORK", "true")
    check(properties)


@pytest.mark.parametrize(
    "properties",
    [
        {"advertised.listeners": "PLAINTEXT://broker-1:9092"},
        {"advertised.listeners": "PLAINTEXT://:9092"},
        {"aquifer.metadata.endpoints": "127.0.0.1:7200,metadata:7200"},
    ],
)
def test_a_file_for_several_hosts_must_name_its_listeners(monkeypatch, properties):
    monkeypatch.setenv("AQUIFER_PRIVATE_NETWORK", "true")
    with pytest.raises(InvalidConfigurationError, match="set listeners=PLAINTEXT://:9092"):
        check(properties)


def test_the_program_refuses_before_it_touches_its_disk(tmp_path):
    file, logs = tmp_path / "server.properties", tmp_path / "logs"
    exposed = {"listeners": "PLAINTEXT://192.0.2.1:9092", "log.dirs": str(logs)}
    file.write_bytes(format_properties(MINIMAL | exposed))
    command = [sys.executable, "-m", "aquifer_broker", file]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    [line] = done.stderr.splitlines()
    assert (done.returncode, logs.exists()) == (2, False)
    assert "AQUIFER_PRIVATE_NETWORK=true" in line
