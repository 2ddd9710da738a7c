"""Brokers learn the advertised address from the database, where a wrong one would only show as timeouts."""

import pytest
from aquifer_coordinator.settings import ENV_PREFIX, CoordinatorSettings
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.environment import load_settings


@pytest.fixture
def advertise(monkeypatch):
    def load(address):
        for name in ("METADATA", "STORAGE"):
            monkeypatch.setenv(f"{ENV_PREFIX}{name}__ENDPOINTS", "127.0.0.1:1")
        monkeypatch.setenv(f"{ENV_PREFIX}ADVERTISED", address)
        return load_settings(CoordinatorSettings, ENV_PREFIX).advertised

    return load


@pytest.mark.parametrize("address", ["host:7800", "[::1]:7800"])
def test_one_address_is_accepted(advertise, address):
    assert advertise(address) == address


@pytest.mark.parametrize("address", ["host", ":1", "0.0.0.0:1", "host:0", "host:65536", "a:1,b:1"])
def test_another_value_fails_the_start(advertise, address):
    with pytest.raises(InvalidConfigurationError, match=r"ADVERTISED.*one host:port"):
        advertise(address)
