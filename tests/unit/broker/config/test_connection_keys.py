"""The settings that limit connections."""

import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.protocol.listener.admission import ConnectionLimits
from aquifer_core.errors import InvalidConfigurationError

REQUIRED = {"node.id": "1", "aquifer.metadata.endpoints": "127.0.0.1:1"}


def test_kafkas_keys_are_read() -> None:
    given = {
        "max.connections": "9",
        "max.connections.per.ip": "0",
        "max.connections.per.ip.overrides": "app-1.example.com:3, 10.0.0.1 : 0,2001:db8::1:5,",
        "max.connection.creation.rate": "7",
        "listener.name.plaintext.max.connections": "2",
        "listener.name.plaintext.max.connection.creation.rate": "1",
    }
    config = BrokerConfig.parse(REQUIRED | given)
    assert config.unknown_keys == ()
    assert config.connection_limits == ConnectionLimits(
        connections=9,
        per_address=0,
        overrides={"app-1.example.com": 3, "10.0.0.1": 0, "2001:db8::1": 5},
        rate=7,
        listener_connections={"PLAINTEXT": 2},
        listener_rates={"PLAINTEXT": 1},
    )


def test_a_limit_for_a_missing_listener_is_reported() -> None:
    key = "listener.name.other.max.connections"
    assert BrokerConfig.parse(REQUIRED | {key: "1"}).unknown_keys == (key,)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("max.connections.per.ip", "0"),
        ("max.connections.per.ip", "-1"),
        ("max.connection.creation.rate", "-1"),
        ("listener.name.plaintext.max.connections", "many"),
        *(
            ("max.connections.per.ip.overrides", text)
            for text in ("host", "host:", ":1", "host:x", "host#:1", "[::1]:1", "host:2147483648")
        ),
    ],
)
def test_an_invalid_value_is_refused(key: str, value: str) -> None:
    with pytest.raises(InvalidConfigurationError) as raised:
        BrokerConfig.parse(REQUIRED | {key: value})
    assert raised.value.metadata == {"key": key, "value": value}
