"""Reachability checks of advertised broker addresses."""

import asyncio

from aquifer_admin.health.processes import connect_error, kafka_address
from aquifer_core.cluster_metadata.topology import BrokerInfo, Endpoint
from aquifer_standalone.ports import hold_port


async def test_connect_timeout_is_reported_with_its_duration() -> None:
    """TimeoutError is an OSError, without a text."""
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        error = await connect_error("127.0.0.1", port, timeout_s=0)
        assert error == f"127.0.0.1:{port}: no connection in 0 s"
        assert await connect_error("127.0.0.1", port, timeout_s=60) is None


async def test_a_stopped_broker_is_named_by_its_first_listener() -> None:
    with hold_port() as clients, hold_port() as brokers:
        endpoints = [
            Endpoint(listener="", host="127.0.0.1", port=each.number) for each in (clients, brokers)
        ]
        address, error = await kafka_address(
            BrokerInfo(broker_id=1, incarnation="", endpoints=endpoints), timeout_s=60
        )
    assert address == f"127.0.0.1:{clients.number}"
    assert error.startswith(address)
