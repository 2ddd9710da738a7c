"""What each worker of a unit derives from the one configuration."""

import socket
from pathlib import Path

import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.unit.addresses import worker_configs
from aquifer_broker.unit.workers import unit_name
from aquifer_core.errors import InvalidConfigurationError

WORKERS = "aquifer.broker.workers"
ADVERTISED = "advertised.listeners"
LOG_LISTENER = "aquifer.broker.log.service.listener"
LOG_ADVERTISED = "aquifer.broker.log.service.advertised"
UNIT = {
    WORKERS: "3",
    "broker.stateless": "true",
    "aquifer.metadata.endpoints": "metadata:7200",
    "aquifer.manager.endpoints": "manager:7300",
    "remote.log.storage.enable": "true",
    "listener.security.protocol.map": "A:PLAINTEXT,B:PLAINTEXT",
}


def workers(changes):
    return worker_configs(BrokerConfig.parse(UNIT | changes))


def test_a_worker_adds_its_number_to_every_port_of_its_own():
    *_, last = workers(
        {
            "listeners": "A://:9092, B://[::1]:9095, CONTROLLER://:9093",
            "controller.listener.names": "CONTROLLER",
            ADVERTISED: "A://kafka.example.com:443",
            LOG_LISTENER: "[::]:7400",
            LOG_ADVERTISED: "[2001:db8::1]:17400",
        }
    )
    assert list(map(str, last.listeners)) == ["A://:9094", "B://[::1]:9097"]
    assert list(map(str, last.advertised_listeners)) == [
        "A://kafka.example.com:445",
        "B://[::1]:9097",
    ]
    assert last.values[LOG_LISTENER] == "[::]:7402"
    assert last.values[LOG_ADVERTISED] == "[2001:db8::1]:17402"
    assert last.metadata_endpoints == ("metadata:7200",)


def test_the_default_listener_moves_and_free_ports_stay_free():
    assert [config.listeners[0].port for config in workers({})] == [9092, 9093, 9094]
    for config in workers({"listeners": "A://:0,B://:0"}):
        assert [listener.port for listener in config.advertised_listeners] == [0, 0]
        assert config.values[LOG_LISTENER] == "127.0.0.1:0"


def test_a_dynamic_setting_leaves_a_worker_its_addresses_and_scratch_space():
    started = workers({"listeners": "A://:65533"})[2].started_as(7, (Path("/scratch"),))
    changed = started.with_dynamic({"diskless.wal.puts.per.second": "2"})
    assert changed.values["diskless.wal.puts.per.second"] == 2
    assert (changed.listeners[0].port, changed.log_dirs) == (65535, (Path("/scratch"),))


def test_a_read_replica_can_be_a_unit():
    replica = {"aquifer.read.replica.of": "auto", "remote.log.metadata.endpoints": "source:7200"}
    properties = {key: value for key, value in UNIT.items() if key != "broker.stateless"}
    configs = worker_configs(BrokerConfig.parse(properties | replica))
    assert [config.read_replica_of for config in configs] == ["auto"] * 3


@pytest.mark.parametrize(
    "changes",
    [
        {"listeners": "A://192.0.2.1:9092,B://192.0.2.2:9093"},
        {"listeners": "A://:9092,B://:9192", ADVERTISED: "A://a:9092,B://b:9093"},
        {"listeners": "A://:9092,B://:9192", ADVERTISED: "A://a:9092,B://a:9092"},
    ],
)
def test_ports_that_cannot_meet_may_be_close(changes):
    assert len(workers(changes)) == 3


@pytest.mark.parametrize(
    ("changes", "key", "remedy"),
    [
        ({WORKERS: "0"}, WORKERS, "between 1 and 64"),
        ({WORKERS: "65"}, WORKERS, "between 1 and 64"),
        ({WORKERS: "many"}, WORKERS, "integer"),
        ({"broker.stateless": "false", "node.id": "1"}, WORKERS, "broker.stateless=true"),
        ({"listeners": "A://:9094,B://:9092"}, "listeners", "B://:9092 takes the ports up to 9094"),
        ({"listeners": "A://:9092,B://localhost:9093"}, "listeners", "at least 3 apart"),
        ({LOG_LISTENER: "127.0.0.1:9094"}, LOG_LISTENER, "at least 3 apart"),
        (
            {"listeners": "A://:9092,B://:9192", ADVERTISED: "A://a:443,B://a:444"},
            ADVERTISED,
            "at least 3 apart",
        ),
        ({"listeners": "A://:65534"}, "listeners", "65533 or lower"),
        ({ADVERTISED: "PLAINTEXT://a:65535"}, ADVERTISED, "65533 or lower"),
        ({LOG_ADVERTISED: "a:65535"}, LOG_ADVERTISED, "65533 or lower"),
        ({LOG_ADVERTISED: "a"}, LOG_ADVERTISED, "host:port"),
    ],
)
def test_a_unit_that_cannot_work_is_refused(changes, key, remedy):
    with pytest.raises(InvalidConfigurationError, match=remedy) as refused:
        workers(changes)
    assert refused.value.metadata["key"] == key


def test_a_unit_is_named_after_its_address_or_by_the_operator(monkeypatch):
    def name(changes):
        return unit_name(BrokerConfig.parse(UNIT | changes))

    monkeypatch.delenv("OTEL_RESOURCE_ATTRIBUTES", raising=False)
    assert name({"listeners": "A://:9092"}) == f"{socket.gethostname()}:9092"
    assert name({ADVERTISED: "PLAINTEXT://a:443"}) == "a:443"
    assert not name({"listeners": "A://:0"}).endswith(":0")
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "service.instance.id=rack-7")
    assert name({}) == "rack-7"
