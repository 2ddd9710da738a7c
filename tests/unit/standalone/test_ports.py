"""`make up` works right after `make down`."""

import socket

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_standalone.ports import LOOPBACK, fixed_ports, hold_port


def test_a_fixed_port_is_free_as_soon_as_its_server_stops():
    with hold_port() as held:
        port = held.number
    with socket.create_server((LOOPBACK, port)) as server:
        with pytest.raises(InvalidConfigurationError, match=str(port)):
            fixed_ports(port, 1)
        with socket.create_connection((LOOPBACK, port)) as client:
            server.accept()[0].close()  # The side that closes first enters TIME_WAIT.
            client.recv(1)
    with fixed_ports(port, 1)[0] as again:
        assert again.number == port
